// read.js BOOTSTRAP TOPIC...: prints the values that each topic has, as JSON. See plain_clients.rs.

const { Kafka, logLevel } = require("kafkajs");

const [address, ...topics] = process.argv.slice(2);
const kafka = new Kafka({ brokers: [address], connectionTimeout: 30000, logLevel: logLevel.NOTHING });

async function main() {
  const [consumer, admin] = [kafka.consumer({ groupId: "plain", maxWaitTimeInMs: 50 }), kafka.admin()];
  await Promise.all([consumer.connect(), admin.connect()]);
  await consumer.subscribe({ topics, fromBeginning: true });
  const values = Object.fromEntries(topics.map((topic) => [topic, []]));
  const ends = new Map();
  for (const topic of topics)
    for (const { partition, low, high } of await admin.fetchTopicOffsets(topic))
      if (Number(high) > Number(low)) ends.set(`${topic}-${partition}`, Number(high));
  await new Promise((done, fail) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => fail(payload.error));
    // This event also covers batches that have only transaction markers.
    consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload: { topic, partition, lastOffset } }) => {
      const name = `${topic}-${partition}`;
      if (Number(lastOffset) + 1 >= ends.get(name)) ends.delete(name);
      if (ends.size === 0) done();
    });
    if (ends.size === 0) done();
    else consumer.run({ eachMessage: async ({ topic, message }) => void values[topic].push(String(message.value)) });
  });
  await Promise.all([consumer.disconnect(), admin.disconnect()]);
  console.log(JSON.stringify(values));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
