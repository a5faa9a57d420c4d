# As for Confluent's images: three ZooKeepers, and a broker that has only advertised listeners.
x-zookeeper: &zookeeper
  image: klamm
  healthcheck:
    test: echo ruok | nc -w 2 localhost $$ZOOKEEPER_CLIENT_PORT | grep imok
    interval: 2s
    retries: 60

x-servers: &servers
  ZOOKEEPER_SERVERS: zoo1:2888:3888;zoo2:2888:3888;zoo3:2888:3888

services:
  zoo1:
    <<: *zookeeper
    environment: {<<: *servers, ZOOKEEPER_SERVER_ID: 1, ZOOKEEPER_CLIENT_PORT: 2181}
  zoo2:
    <<: *zookeeper
    depends_on:
      zoo1: {condition: service_healthy}
    environment: {<<: *servers, ZOOKEEPER_SERVER_ID: 2, ZOOKEEPER_CLIENT_PORT: 2182}
  zoo3:
    <<: *zookeeper
    environment: {<<: *servers, ZOOKEEPER_SERVER_ID: 3, ZOOKEEPER_CLIENT_PORT: 2183}
  kafka:
    image: klamm
    depends_on:
      zoo2: {condition: service_healthy}
    ports: ["19392:19392"]
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_ZOOKEEPER_CONNECT: zoo2:2182,zoo1:2181,zoo3:2183
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:29092,OUTSIDE://localhost:19392
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_NUM_PARTITIONS: 6
