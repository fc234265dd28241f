import { broker } from '../lib/brokerClient.js'

broker.subscribe('policy.updated', msg => {
  console.log('Policy changed:', msg)
  // e.g., re-fetch the policy list and re-render UI
})
