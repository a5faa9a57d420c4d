# As for wurstmeister's images: ZooKeeper has no variables, and the broker has no id and no listeners.
services:
  zookeeper:
    image: klamm
    volumes: ["zookeeper:/opt/zookeeper-3.4.13/data"]
  kafka:
    image: klamm
    ports: ["19392:9092"]
    volumes: ["kafka:/kafka"]
    environment:
      KAFKA_ZOOKEEPER_CONNECT: zookeeper:2181/kafka
      KAFKA_ADVERTISED_HOST_NAME: localhost
      KAFKA_ADVERTISED_PORT: 19392
volumes:
  zookeeper:
  kafka:
