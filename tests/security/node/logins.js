// See ../clients.rs.

const { readFileSync } = require("node:fs");
const { Kafka, logLevel } = require("kafkajs");

const file = (name) => readFileSync(name, "utf8");

async function writeAndRead(way) {
  const [protocol, mechanism, address] = way.split(",");
  const own = mechanism ? {} : { key: file("client-alice.pem"), cert: file("client-alice.pem") };
  const sasl = {
    mechanism: mechanism.toLowerCase(),
    username: "alice",
    password: process.env.PASSWORD,
    oauthBearerProvider: async () => ({ value: file("token") }),
  };
  const kafka = new Kafka({
    brokers: [address],
    ssl: protocol.endsWith("SSL") && { ca: file("ca.pem"), ...own },
    sasl: mechanism ? sasl : undefined,
    connectionTimeout: 30000,
    logLevel: logLevel.NOTHING,
  });
  const producer = kafka.producer();
  await producer.connect();
  const [{ baseOffset }] = await producer.send({ topic: "orders", messages: [{ value: way }] });
  const consumer = kafka.consumer({ groupId: way, maxWaitTimeInMs: 50 });
  await consumer.connect();
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  const value = await new Promise((found) => {
    const eachMessage = async ({ message }) => message.offset === baseOffset && found(message.value);
    consumer.run({ eachMessage });
  });
  console.log(String(value));
  await Promise.all([producer.disconnect(), consumer.disconnect()]);
}

(async () => {
  for (const way of process.argv.slice(2)) await writeAndRead(way);
})();
