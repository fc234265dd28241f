import { broker } from '../lib/brokerClient.js'

// After updating a policy record...
export async function onPolicyUpdate(policy) {
  await broker.publish('policy.updated', {
    id: policy.id,
    title: policy.title,
    updatedAt: new Date().toISOString()
  })
}
