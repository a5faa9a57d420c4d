# Adds TLS, passwords and ACLs to all nodes of docker-compose.yml:
#
#   docker compose -f deploy/docker-compose.yml -f deploy/secure.yml up --build --wait
#   docker cp klamm-console:/etc/klamm/client/. credentials
#
# The first container to start creates the credentials, in the volume klamm-secure-credentials. It also sets
# the keys for TLS and ACLs: see klamm_tools/container/secured.py. Clients log in to brokers with a password, at
# the usual ports. Nodes, and callers of gRPC, show a certificate.

x-environment: &environment
  # Commands in the containers act as the administrator.
  KLAMM_COMMAND_CONFIG: /etc/klamm/client/client.properties
  # For the certificates.
  KLAMM_ADVERTISED_HOST: ${KLAMM_ADVERTISED_HOST:-127.0.0.1}
  # The health check reads this.
  KAFKA_KLAMM_HTTP_TLS: "true"
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:SSL,SSL:SSL,NETWORK:SASL_SSL,HOST:SASL_SSL

x-broker: &broker
  <<: *environment
  KAFKA_LISTENERS: SSL://:19091,NETWORK://:19092,HOST://:9092
  KAFKA_INTER_BROKER_LISTENER_NAME: ""

x-secured: &secured
  entrypoint: [python, -P, -m, klamm_tools.container.secured]
  volumes: ["credentials:/etc/klamm"]
  environment: *environment

services:
  controller-1: *secured
  controller-2: *secured
  controller-3: *secured
  controller-7: *secured
  controller-8: *secured
  console: *secured
  broker-4:
    <<: *secured
    environment:
      <<: *broker
      KAFKA_ADVERTISED_LISTENERS: SSL://broker-4:19091,NETWORK://broker-4:19092,HOST://${KLAMM_ADVERTISED_HOST:-127.0.0.1}:1${KLAMM_COPY:-9}492
  broker-5:
    <<: *secured
    environment:
      <<: *broker
      KAFKA_ADVERTISED_LISTENERS: SSL://broker-5:19091,NETWORK://broker-5:19092,HOST://${KLAMM_ADVERTISED_HOST:-127.0.0.1}:1${KLAMM_COPY:-9}592
  broker-6:
    <<: *secured
    environment:
      <<: *broker
      KAFKA_ADVERTISED_LISTENERS: SSL://broker-6:19091,NETWORK://broker-6:19092,HOST://${KLAMM_ADVERTISED_HOST:-127.0.0.1}:1${KLAMM_COPY:-9}692
  broker-9:
    <<: *secured
    environment:
      <<: *broker
      KAFKA_ADVERTISED_LISTENERS: SSL://broker-9:19091,NETWORK://broker-9:19092,HOST://${KLAMM_ADVERTISED_HOST:-127.0.0.1}:1${KLAMM_COPY:-9}992

# The nodes get other volumes, so that a start without this file never serves the secured data.
volumes:
  credentials: {name: "klamm${KLAMM_COPY:-}-secure-credentials"}
  controller-1: {name: "klamm${KLAMM_COPY:-}-secure-controller-1"}
  controller-2: {name: "klamm${KLAMM_COPY:-}-secure-controller-2"}
  controller-3: {name: "klamm${KLAMM_COPY:-}-secure-controller-3"}
  broker-4: {name: "klamm${KLAMM_COPY:-}-secure-broker-4"}
  broker-5: {name: "klamm${KLAMM_COPY:-}-secure-broker-5"}
  broker-6: {name: "klamm${KLAMM_COPY:-}-secure-broker-6"}
  controller-7: {name: "klamm${KLAMM_COPY:-}-secure-controller-7"}
  controller-8: {name: "klamm${KLAMM_COPY:-}-secure-controller-8"}
  broker-9: {name: "klamm${KLAMM_COPY:-}-secure-broker-9"}
