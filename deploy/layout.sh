#!/bin/sh
# Gives the image the scripts and directories that Compose files and Testcontainers call, write to and
# mount in the images of Apache, Confluent, Bitnami and wurstmeister, and in those of ZooKeeper.
set -eu
entrypoint=/opt/klamm/share/entrypoint.sh

link() { mkdir -p "${2%/*}/" && ln -s "$1" "$2"; }

# The image's own kafka-server-start also reads the variables of other images.
rm /opt/klamm/bin/kafka-server-start
for name in kafka-server-start zookeeper-server-start zookeeper-shell zkServer zkCli cub; do
  link $entrypoint /opt/klamm/bin/$name
done
for script in /etc/kafka/docker/run /etc/confluent/docker/launch /usr/bin/start-kafka.sh /entrypoint.sh \
  /run.sh /opt/bitnami/scripts/kafka/entrypoint.sh /opt/bitnami/scripts/kafka/run.sh; do
  link $entrypoint $script
done
for program in /opt/klamm/bin/kafka-* /opt/klamm/bin/z[ko]* /opt/klamm/bin/cub; do
  for directory in /usr/bin /opt/kafka/bin /opt/bitnami/kafka/bin /opt/bitnami/zookeeper/bin; do
    link "$program" "$directory/${program##*/}"
    link "$program" "$directory/${program##*/}.sh"
  done
done

# A new named volume gets the owner of the directory at which it is mounted.
data=$(/opt/klamm/bin/python -c 'from klamm_tools.container import ensemble, plan; print(*ensemble.VOLUMES, *plan.VOLUMES)')
mkdir -p $data /var/lib/klamm /etc/klamm /etc/kafka/secrets /mnt/shared/config /opt/kafka/config /opt/bitnami/kafka/config
cp /opt/klamm/share/server.properties /opt/kafka/config
# The group root is for `user: 1001`, as in Bitnami's images.
set -- $data /var/lib/klamm /etc/klamm /var/lib/kafka /var/lib/zookeeper /bitnami /kafka /etc/kafka /etc/confluent \
  /mnt/shared /opt/kafka /opt/bitnami
chown -R appuser:root "$@"
chmod -R g+w "$@"
