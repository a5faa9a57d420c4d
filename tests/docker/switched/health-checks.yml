# As for Bitnami's images, with their user and with SASL. The health checks have other images' paths.
services:
  zookeeper:
    image: klamm
    user: "1001"
    volumes: ["zookeeper:/bitnami"]
    environment: [ALLOW_ANONYMOUS_LOGIN=yes]
    healthcheck:
      test: zkServer.sh status && cub zk-ready localhost:2181 5 && nc -z localhost 2181
      interval: 2s
      retries: 30
  kafka:
    image: klamm
    user: "1001"
    depends_on:
      zookeeper: {condition: service_healthy}
    ports: ["19392:19392"]
    volumes: ["kafka:/bitnami"]
    environment:
      - KAFKA_CFG_ZOOKEEPER_CONNECT=zookeeper:2181
      - KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,SASL_PLAINTEXT://:19392
      - KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://kafka:9092,SASL_PLAINTEXT://localhost:19392
      - KAFKA_CLIENT_USERS=alice
      - KAFKA_CLIENT_PASSWORDS=secret
    healthcheck:
      test: [CMD, /usr/bin/kafka-broker-api-versions, --bootstrap-server, "localhost:9092"]
      interval: 2s
      retries: 30
volumes:
  zookeeper:
  kafka:
