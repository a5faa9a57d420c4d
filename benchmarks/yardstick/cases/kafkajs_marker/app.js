// Writes a label for each order, and resolves the order's offset afterwards.
const { Kafka } = require("kafkajs");

const kafka = new Kafka({ brokers: process.env.KAFKA_BOOTSTRAP_SERVERS.split(",") });
const producer = kafka.producer();
const consumer = kafka.consumer({
  groupId: "labeler",
  sessionTimeout: 6000,
  heartbeatInterval: 200,
  maxWaitTimeInMs: 200,
});

async function eachBatch({ batch, resolveOffset, heartbeat }) {
  for (const { key, value, offset } of batch.messages) {
    if (value) {
      const label = { key, value: value.toString().toUpperCase() };
      await producer.send({ topic: "labels", messages: [label] });
    }
    resolveOffset(offset);
    await heartbeat();
  }
}

async function main() {
  await producer.connect();
  await consumer.connect();
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  await consumer.run({ eachBatch, eachBatchAutoResolve: false });
}

process.once("SIGTERM", () => consumer.disconnect().finally(() => process.exit(0)));
main();
