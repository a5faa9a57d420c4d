# Starts the node of a pod. The pods of a StatefulSet have the same variables, but each has its own id
# and port on localhost, and with `combined` not all are controllers.
id=${POD##*-}

if grep -qw "$id" /etc/klamm/hold; then
  echo "node $id is not starting, because the chart's hold value lists it"
  while grep -qw "$id" /etc/klamm/hold; do sleep 1; done
fi

roles=
bound=
advertised=
if [ "$HAS_BROKER" = true ]; then
  roles=,broker
  bound=,PLAINTEXT://:9092,LOCAL://127.0.0.1:29092
  advertised=,PLAINTEXT://$HOST:9092,LOCAL://localhost:$((LOCAL_PORT_BASE + id))
fi
if [ "$id" -le "$CONTROLLERS" ]; then
  roles=$roles,controller
  bound=$bound,CONTROLLER://:9093
  advertised=$advertised,CONTROLLER://$HOST:9093
fi

export KAFKA_NODE_ID="$id"
export KAFKA_PROCESS_ROLES="${roles#,}"
export KAFKA_LISTENERS="${bound#,}"
export KAFKA_ADVERTISED_LISTENERS="${advertised#,}"
export KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,LOCAL:PLAINTEXT,CONTROLLER:PLAINTEXT
export KAFKA_INTER_BROKER_LISTENER_NAME=PLAINTEXT
export KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER
export KAFKA_LOG_DIRS=/var/lib/klamm/data
exec sh /opt/klamm/share/entrypoint.sh
