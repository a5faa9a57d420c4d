# Bitnami's variables, with a password for clients but none for brokers.
version: "2.4"
x-shared: &shared
  KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
  KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_CFG_INTER_BROKER_LISTENER_NAME: INSIDE
  KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
  KAFKA_CLIENT_USERS: alice
  KAFKA_CLIENT_PASSWORDS: secret
services:
  kafka:
    image: klamm
    environment:
      <<: *shared
      KAFKA_CFG_NODE_ID: 1
      KAFKA_CFG_PROCESS_ROLES: controller,broker
      KAFKA_CFG_LISTENERS: INSIDE://:9092,CONTROLLER://:9093
      KAFKA_CFG_ADVERTISED_LISTENERS: INSIDE://kafka:9092
  second:
    image: klamm
    profiles: [two]
    environment:
      <<: *shared
      KAFKA_CFG_NODE_ID: 2
      KAFKA_CFG_PROCESS_ROLES: broker
      KAFKA_CFG_LISTENERS: INSIDE://:9092
      KAFKA_CFG_ADVERTISED_LISTENERS: INSIDE://second:9092
