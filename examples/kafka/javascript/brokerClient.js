// Publish and subscribe on KafkaJS, with retries and a dead-letter topic.

const { setTimeout: sleep } = require('node:timers/promises')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const ATTEMPTS = 3
const RETRY_DELAY_MS = 200

const kafka = new Kafka({
  brokers: (process.env.KAFKA_SERVERS ?? '127.0.0.1:9092').split(','),
  logLevel: logLevel.WARN,
  logCreator: () => ({ log }) => console.error(log.message, log.error ?? ''),
})
const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })

async function send(topic, message) {
  await producer.connect()
  await producer.send({ topic, messages: [message] })
}

// Resolves when the event is on disk. Events with the same id stay in order.
function publish(topic, event) {
  return send(topic, { key: event.id, value: JSON.stringify(event) })
}

// Calls the handler for each event. Each service is a consumer group, so each gets every event.
async function subscribe(topic, service, handler) {
  const consumer = kafka.consumer({
    groupId: service,
    // After a crash, the new process waits this long for the partitions of the old one.
    sessionTimeout: 6000,
    heartbeatInterval: 1000,
    maxWaitTimeInMs: 1000,
  })
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  // KafkaJS commits an event's offset only after eachMessage has returned.
  await consumer.run({
    eachMessage: async ({ message: { key, value } }) => {
      for (let attempt = 1; ; attempt++) {
        try {
          return await handler(JSON.parse(value))
        } catch (error) {
          console.error(`attempt ${attempt} of ${ATTEMPTS} failed: ${error.message}`)
          if (attempt === ATTEMPTS) {
            return send(`${topic}.dlq`, { key, value, headers: { service, error: error.message } })
          }
          await sleep(RETRY_DELAY_MS * attempt)
        }
      }
    },
  })
}

module.exports = { publish, subscribe, close: () => producer.disconnect() }
