// Produces 1,000 records with KafkaJS, consumes them in a group, and commits.
const { CompressionTypes, Kafka, logLevel } = require("kafkajs");

async function main() {
  const { SCRAM_MECHANISM: mechanism, SCRAM_USER: username, SCRAM_PASSWORD: password } = process.env;
  const sasl = mechanism && { mechanism, username, password };
  const kafka = new Kafka({ brokers: process.argv[2].split(","), sasl, logLevel: logLevel.ERROR });
  const [admin, producer, consumer] = [kafka.admin(), kafka.producer(), kafka.consumer({ groupId: "kafkajs" })];
  await Promise.all([admin.connect(), producer.connect(), consumer.connect()]);
  await admin.createTopics({ topics: [{ topic: "numbers", numPartitions: 3 }] });
  const messages = Array.from({ length: 1000 }, (_, number) => ({ key: `${number}`, value: "value" }));
  await producer.send({ topic: "numbers", messages, compression: CompressionTypes.GZIP });

  const keys = new Set();
  await consumer.subscribe({ topic: "numbers", fromBeginning: true });
  await new Promise((resolve) => {
    consumer.on(consumer.events.END_BATCH_PROCESS, () => keys.size === messages.length && resolve());
    consumer.run({ eachMessage: async ({ message }) => keys.add(message.key.toString()) });
  });
  await Promise.all([admin.disconnect(), producer.disconnect(), consumer.disconnect()]);
}

main();
