// Publishes and subscribes through Quipu's HTTP API, in Node.js and in a browser.

import { EventSource } from 'eventsource'

/** A node responds within 25 s, plus the `wait` of the request. */
const REQUEST_TIMEOUT_MS = 40_000
const RETRY_PAUSE_MS = 1_000
/** A stream has a comment every 15 s, so a longer silence means that its connection is lost. */
const SILENCE_MAX_MS = 45_000

/** A failed request. Unless `effect` is 'none', it may have taken effect. */
export class BrokerError extends Error {
  constructor({ status = 504, title, detail, effect = 'unknown' }, cause) {
    super(detail, { cause })
    this.code = title
    this.effect = effect
    this.isTransient = status >= 500 || status === 429
  }
}

export const broker = {
  /** A node, or a load balancer in front of the nodes. */
  url: globalThis.process?.env.QUIPU_URL?.split(',')[0] ?? 'http://localhost:8080',
  token: globalThis.process?.env.QUIPU_TOKEN,

  /** Resolves once a quorum has the payload on disk. Events with the same `key` keep their order. */
  async publish(topic, payload, { key } = {}) {
    const record = { key, value: JSON.stringify(payload) }
    const { results } = await request('POST', `${topicPath(topic)}/records?create=true`, record)
    return results[0]
  },

  /**
   * Calls `handler(payload, record)` for each event, until `close()` is called.
   *
   * Without `queue`, every subscriber gets the events from now on, and a failure is only logged.
   * With it, subscribers share the events, and each handles one at a time. An event whose handler
   * throws is retried, and finally becomes a dead letter. `settings` are those of a new queue.
   *
   * `done` resolves after `close()`, and rejects after an error that no retry can mend.
   */
  subscribe(topic, handler, { queue, settings = {} } = {}) {
    const closing = new AbortController()
    const path = topicPath(topic)
    const done = queue
      ? consume(`${path}/queues/${encodeURIComponent(queue)}`, settings, handler, closing.signal)
      : follow(`${path}/events`, handler, closing.signal)
    return { done, close: () => closing.abort() }
  },
}

function follow(path, handler, signal) {
  let fail
  const ended = new Promise((resolve, reject) => {
    signal.onabort = () => resolve()
    fail = reject
  })
  let from = 'end'

  // An EventSource stops at an error status, but reconnects after an exception.
  async function connect(_, init) {
    try {
      return await openStream(`${path}?exact=true&from=${from}`, init)
    } catch (error) {
      // The first publisher will create the topic, so all its events will be new.
      if (error.code === 'UNKNOWN_TOPIC') from = 'start'
      else if (!error.isTransient) fail(error)
      throw error
    }
  }

  const events = new EventSource(broker.url + path, { fetch: connect })
  events.onmessage = event => deliver(JSON.parse(event.data), handler).catch(console.error)
  events.onerror = event => console.warn(`${path}: reconnecting: ${event.message ?? 'the stream has ended'}`)
  events.addEventListener('reset', event => console.warn(`${path}: events were missed: ${event.data}`))
  events.addEventListener('skipped', event => console.warn(`${path}: events are undecodable: ${event.data}`))
  // The timer with which `eventsource` waits to reconnect does not keep Node.js from exiting.
  const keepAlive = setInterval(() => {}, SILENCE_MAX_MS)
  return ended.finally(() => {
    clearInterval(keepAlive)
    events.close()
  })
}

/** A response whose body fails if it stays silent. */
async function openStream(path, { headers, signal }) {
  const connection = new AbortController()
  signal.onabort = () => connection.abort()
  let timer
  function restartTimer() {
    clearTimeout(timer)
    timer = setTimeout(() => connection.abort(new Error('the node is silent')), SILENCE_MAX_MS)
    timer.unref?.()
  }

  restartTimer()
  const response = await send(path, { headers, signal: connection.signal })
  const watched = new TransformStream({
    transform(chunk, output) {
      restartTimer()
      output.enqueue(chunk)
    },
  })
  return new Response(response.body.pipeThrough(watched), response)
}

async function consume(path, settings, handler, signal) {
  const declared = await retry(() => request('PUT', `${path}?create=true`, settings), signal)
  for (const warning of declared?.warnings ?? []) console.warn(warning)

  while (!signal.aborted) {
    // This request is never aborted, because its response may have a lock.
    const received = await retry(() => request('POST', `${path}/receive?exact=true`, { wait: '5s' }), signal)
    if (received?.error) console.warn(received.error.detail)
    for (const record of received?.records ?? []) await handleLocked(path, record, handler, signal)
  }
}

/** Keeps the lock while the handler runs. If no verdict arrives, the event is delivered again. */
async function handleLocked(path, record, handler, signal) {
  async function settle(verdict) {
    const { results } = await request('POST', `${path}/settle`, [{ receipt: record.receipt, ...verdict }])
    if (results[0].error) throw new BrokerError(results[0].error)
  }

  const renewals = setInterval(() => settle({ verdict: 'renew' }).catch(console.warn), record.lock_ms / 3)
  let verdict = { verdict: 'ack' }
  try {
    await deliver(record, handler)
  } catch (error) {
    console.error(error)
    verdict = { verdict: 'nack', error: String(error).slice(0, 1000).toWellFormed() }
  } finally {
    clearInterval(renewals)
  }
  await retry(() => settle(verdict), signal).catch(console.warn)
}

async function deliver(record, handler) {
  if (record.schema_error) throw new Error(record.schema_error)
  await handler(record.decoded ?? JSON.parse(record.value), record)
}

/** Repeats a call after transient errors. Returns nothing if `signal` ends the attempts. */
async function retry(call, signal) {
  do {
    try {
      return await call()
    } catch (error) {
      if (!error.isTransient) throw error
      console.warn(`retrying: ${error.message}`)
      await new Promise(resolve => setTimeout(resolve, RETRY_PAUSE_MS))
    }
  } while (!signal.aborted)
}

async function request(method, path, body) {
  const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS)
  const response = await send(path, { method, body: JSON.stringify(body), signal })
  return response.json().catch(throwUnanswered)
}

async function send(path, init) {
  const headers = new Headers(init.headers)
  if (broker.token) headers.set('Authorization', `Bearer ${broker.token}`)
  const response = await fetch(broker.url + path, { ...init, headers }).catch(throwUnanswered)
  if (response.ok) return response

  // The error of a proxy is not a problem document.
  const problem = await response.json().catch(() => ({}))
  throw new BrokerError({ detail: `status ${response.status}`, ...problem, status: response.status })
}

function throwUnanswered(error) {
  throw new BrokerError({ detail: `no response from ${broker.url}: ${error.cause ?? error}` }, error)
}

function topicPath(topic) {
  return `/v1/topics/${encodeURIComponent(topic)}`
}
