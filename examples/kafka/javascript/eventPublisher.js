// Announces that a policy has changed.

const broker = require('./brokerClient')

async function onPolicyUpdate({ id, title }) {
  await broker.publish('policy.updated', { id, title, updatedAt: new Date().toISOString() })
}

const [id, title] = process.argv.slice(2)
if (title === undefined) {
  console.error('usage: node eventPublisher.js ID TITLE')
  process.exit(2)
}
onPolicyUpdate({ id, title }).finally(broker.close)
