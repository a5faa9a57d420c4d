// Writes a label for each order, and commits the order afterwards.
const { Consumer, Producer, stringDeserializers, stringSerializers } = require("@platformatic/kafka");

const client = { clientId: "labeler", bootstrapBrokers: process.env.KAFKA_BOOTSTRAP_SERVERS.split(",") };
const producer = new Producer({ ...client, serializers: stringSerializers });
const consumer = new Consumer({
  ...client,
  groupId: "labeler",
  deserializers: stringDeserializers,
  sessionTimeout: 6000,
  rebalanceTimeout: 6000,
  heartbeatInterval: 200,
  maxWaitTime: 200,
});

async function main() {
  const orders = await consumer.consume({
    topics: ["orders"],
    mode: "committed",
    fallbackMode: "earliest",
    autocommit: false,
  });
  for await (const order of orders) {
    if (order.value) {
      const label = { topic: "labels", key: order.key, value: order.value.toUpperCase() };
      await producer.send({ messages: [label] });
    }
    await order.commit();
  }
}

process.once("SIGTERM", () => consumer.close(true).finally(() => process.exit(0)));
main();
