// Runs one of three services that react to policy changes.

const broker = require('./brokerClient')

const services = {
  ui: policy => console.log(`refreshed the list after a change to ${policy.id}`),
  sync: policy => {
    if (!policy.title) throw new Error(`policy ${policy.id} has no title`)
    console.log(`pushed ${policy.id}: ${policy.title}`)
  },
  monitor: policy => console.log(`${policy.updatedAt} ${policy.id} was updated`),
}

const name = process.argv[2]
if (!Object.hasOwn(services, name)) {
  console.error(`usage: node eventSubscriber.js ${Object.keys(services).join('|')}`)
  process.exit(2)
}
broker.subscribe('policy.updated', name, services[name])
