# Three nodes with both roles, the most common layout in Compose files for apache/kafka.
# They publish the ports of deploy/docker-compose.yml, so that the tests of both share their clients.
x-environment: &environment
  CLUSTER_ID: 4L6g3nShT-eMCtK--X86sw
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
  KAFKA_LISTENERS: PLAINTEXT://:19092,CONTROLLER://:9093,HOST://:9092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_MIN_INSYNC_REPLICAS: 2
  # So that no test passes by this timeout.
  KAFKA_BROKER_SESSION_TIMEOUT_MS: 3600000

services:
  kafka-1:
    image: klamm
    hostname: kafka-1
    ports: ["19492:9092", "19193:9093"]
    environment:
      <<: *environment
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-1:19092,HOST://localhost:19492
  kafka-2:
    image: klamm
    hostname: kafka-2
    ports: ["19592:9092", "19293:9093"]
    environment:
      <<: *environment
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-2:19092,HOST://localhost:19592
  kafka-3:
    image: klamm
    hostname: kafka-3
    ports: ["19692:9092", "19393:9093"]
    environment:
      <<: *environment
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-3:19092,HOST://localhost:19692
