// The commands of ../clients.py, with KafkaJS.

const { readFileSync } = require('node:fs')
const { CompressionTypes, Kafka, Partitioners, logLevel } = require('kafkajs')

const { KAFKA_SERVERS, KAFKA_CA, KAFKA_USER, KAFKA_PASSWORD, KAFKA_MECHANISM = 'PLAIN' } = process.env
const login = KAFKA_USER && {
  ssl: { ca: [readFileSync(KAFKA_CA)] },
  sasl: { mechanism: KAFKA_MECHANISM.toLowerCase(), username: KAFKA_USER, password: KAFKA_PASSWORD },
}
const kafka = new Kafka({
  brokers: KAFKA_SERVERS.split(','),
  ...login,
  logLevel: logLevel.WARN,
  // Standard output is reserved for records.
  logCreator: () => ({ log }) => console.error(log),
})

async function produce(prefix, ...codecs) {
  const messages = readFileSync(0, 'utf8').split('\n').slice(0, -1).map(line => {
    const [key, value] = line.split('\t')
    return { key, value: value || null, headers: { origin: 'kafka' } }
  })
  const createPartitioner = Partitioners.DefaultPartitioner
  const producer = kafka.producer({ idempotent: true, createPartitioner })
  await producer.connect()
  for (const codec of codecs) {
    const compression = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP }[codec]
    // Two batches, so that the second has a sequence number above 0.
    for (const part of [messages.slice(0, 10), messages.slice(10)]) {
      await producer.send({ topic: `${prefix}-${codec}`, compression, messages: part })
    }
  }
  await producer.disconnect()
}

async function consume(groupId, ...topics) {
  const timers = { sessionTimeout: 6000, heartbeatInterval: 500, maxWaitTimeInMs: 500 }
  const consumer = kafka.consumer({ groupId, ...timers })
  await consumer.connect()
  await consumer.subscribe({ topics, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ topic, partition, message }) => {
      const { offset, timestamp, key, value } = message
      const headers = Object.entries(message.headers).map(([name, text]) => `${name}=${text}`)
      console.log([topic, partition, offset, timestamp, key, value ?? 'NULL', headers].join('\t'))
    },
  })
}

const [command, ...rest] = process.argv.slice(2)
const commands = { produce, consume }
commands[command](...rest)
