# As for Confluent's image with KRaft: a cluster id of Python's base64, and no listener for the controller.
services:
  kafka:
    image: klamm
    ports: ["19392:19392"]
    environment:
      CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ==
      KAFKA_NODE_ID: 0
      KAFKA_PROCESS_ROLES: controller,broker
      KAFKA_CONTROLLER_QUORUM_VOTERS: 0@kafka:29093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:19392
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
