import { broker } from '../lib/brokerClient.js'

function push(policy) {
  if (!policy.title) throw new Error(`policy ${policy.id} has no title`)
  console.log(`pushed ${policy.id}, ${policy.title}`)
}

const settings = { order: 'key', 'max-deliveries': 3, 'first-pause': '100ms' }
const subscription = broker.subscribe('policy.updated', push, { queue: 'sync', settings })
process.once('SIGTERM', subscription.close)
