// The program of ../../serializers.py, with Confluent's serializers and KafkaJS. The serializers
// choose the subject themselves.

const { create, createFileRegistry } = require('@bufbuild/protobuf')
const { FieldDescriptorProto_Type: Type, FileDescriptorProtoSchema } = require('@bufbuild/protobuf/wkt')
const confluent = require('@confluentinc/schemaregistry')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const [format, topic, subject] = process.argv.slice(2)
const connect = () => new confluent.SchemaRegistryClient({ baseURLs: [process.env.SCHEMA_REGISTRY] })
const registry = connect()
const kafka = new Kafka({
  brokers: process.env.KAFKA_SERVERS.split(','),
  logLevel: logLevel.WARN,
  logCreator: () => ({ log }) => console.error(log),
})
const { VALUE } = confluent.SerdeType

// For Avro and JSON, the schema is registered first, and the serializer uses the latest version.
async function withLatest(Serializer, schema) {
  await registry.register(subject, { schemaType: format, schema: JSON.stringify(schema) })
  const serializer = new Serializer(registry, VALUE, { useLatestVersion: true })
  return amount => serializer.serialize(topic, { amount })
}

// Each format returns a function that serializes a fee.
const formats = {
  AVRO: isText => withLatest(confluent.AvroSerializer, {
    type: 'record', name: 'Fee', fields: [{ name: 'amount', type: isText ? 'string' : 'int' }],
  }),
  JSON: isText => withLatest(confluent.JsonSerializer, {
    title: 'Fee', type: 'object', properties: { amount: { type: isText ? 'string' : 'integer' } },
  }),
  PROTOBUF: async isText => {
    const field = [{ name: 'amount', jsonName: 'amount', number: 1, label: 1, type: isText ? Type.STRING : Type.INT32 }]
    const file = create(FileDescriptorProtoSchema, {
      name: 'fee.proto', package: 'court', syntax: 'proto3', messageType: [{ name: 'Fee', field }],
    })
    const Fee = createFileRegistry(file, () => undefined).getMessage('court.Fee')
    const serializer = new confluent.ProtobufSerializer(registry, VALUE, { autoRegisterSchemas: true })
    serializer.registry.add(Fee)
    return amount => serializer.serialize(topic, create(Fee, { amount }))
  },
}
const Deserializer = {
  AVRO: confluent.AvroDeserializer, JSON: confluent.JsonDeserializer, PROTOBUF: confluent.ProtobufDeserializer,
}[format]

async function read(count) {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 500 })
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  const values = []
  await new Promise((resolve, reject) => consumer.run({
    eachMessage: async ({ message }) => values.push(message.value) === count && resolve(),
  }).catch(reject))
  await consumer.disconnect()
  return values.slice(0, count)
}

async function main() {
  const serialize = await formats[format](false)
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  for (const amount of [1, 2, 3]) {
    await producer.send({ topic, messages: [{ value: await serialize(amount) }] })
  }
  await producer.disconnect()
  // Another client, so that the schema is not in its cache.
  const deserializer = new Deserializer(connect(), VALUE, {})
  for (const value of await read(3)) {
    console.log(String((await deserializer.deserialize(topic, value)).amount))
  }
  await formats[format](true).then(serialize => serialize('four')).catch(error => {
    console.log(String(error.status ?? error))
  })
}

main().then(() => process.exit(0), error => {
  console.error(error)
  process.exit(1)
})
