// Driver of kafkajs.
import { createRequire } from 'node:module'
import kafkajs from 'kafkajs'
import { awaitCommits, codecs, settings, timeouts } from './kafkajs-settings.mjs'
import { NotAvailable, ONE_BY_ONE, Rows, byPartition, produce, serve, transactors } from './driver.mjs'

const { ConfigResourceTypes, Kafka, Partitioners, logLevel } = kafkajs
const kafka = new Kafka(settings(logLevel.WARN))
let consumer, rows, assigned = []

async function withAdmin(work) {
  const admin = kafka.admin()
  await admin.connect()
  try {
    return await work(admin)
  } finally {
    await admin.disconnect()
  }
}

async function transactor({ id, timeout_ms }) {
  // Each search for the coordinator may draw a dead node, and only the client's own setting repeats it.
  const patient = new Kafka({ ...settings(logLevel.WARN), retry: { retries: 20, maxRetryTime: 500 } })
  const producer = patient.producer({ transactionalId: id, transactionTimeout: timeout_ms, idempotent: true, maxInFlightRequests: 1,
    createPartitioner: Partitioners.DefaultPartitioner, retry: { retries: 8, initialRetryTime: 50, maxRetryTime: 500 } })
  await producer.connect()
  // kafkajs asks for the producer id with its first transaction, so that one begins here.
  let first = await producer.transaction(), transaction
  return {
    async begin() {
      transaction = first ?? await producer.transaction()
      first = null
    },
    send: ({ topic, records }) => transaction.send({ topic, messages: records }),
    offsets: ({ group, topic, offset }) => transaction.sendOffsets({ consumerGroupId: group,
      topics: [{ topic, partitions: [{ partition: 0, offset: String(offset) }] }] }),
    commit: () => transaction.commit(),
    abort: () => transaction.abort()
  }
}

serve({
  ...transactors(transactor),

  version: () => ({ version: createRequire(import.meta.url)('kafkajs/package.json').version }),

  create: ({ topic, partitions, replicas }) => withAdmin(admin => admin.createTopics({
    waitForLeaders: true, topics: [{ topic, numPartitions: partitions, replicationFactor: replicas }] })),

  async produce(request) {
    const client = request.timeout_ms
      ? new Kafka({ ...settings(logLevel.WARN), requestTimeout: request.timeout_ms, enforceRequestTimeout: true }) : kafka
    const producer = client.producer({ idempotent: request.idempotent === true, maxInFlightRequests: 1, metadataMaxAge: request.timeout_ms,
      createPartitioner: Partitioners.DefaultPartitioner, retry: { retries: 50, initialRetryTime: 100, maxRetryTime: 1000 } })
    const metadata_timeouts = []
    producer.on(producer.events.REQUEST_TIMEOUT, ({ payload }) => {
      if (payload.apiName === 'Metadata') metadata_timeouts.push(payload.broker)
    })
    await producer.connect()
    const send = messages => producer.send({ topic: request.topic, acks: -1, compression: codecs[request.codec], messages })
    const careful = request.idempotent !== null
    const told = await produce(request, careful ? byPartition(request.partitions, send) : send)
    await producer.disconnect()
    return careful ? { ...told, metadata_timeouts, note: ONE_BY_ONE } : told
  },

  async join(request) {
    if (request.protocol === 'cooperative') throw new NotAvailable('eager assignors only')
    if (request.protocol === 'consumer') throw new NotAvailable('no KIP-848')
    rows = new Rows(request)
    consumer = kafka.consumer({ groupId: request.group, ...timeouts(request),
      heartbeatInterval: 1000, maxWaitTimeInMs: 500, retry: { retries: 50, maxRetryTime: 1000 } })
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => { assigned = payload.memberAssignment[request.topic] ?? [] })
    consumer.on(consumer.events.REBALANCING, () => { assigned = [] })
    consumer.on(consumer.events.CRASH, ({ payload }) => { rows.failed = payload.restart ? null : String(payload.error) })
    await consumer.connect()
    await consumer.subscribe({ topics: [request.topic, ...request.others ?? []], fromBeginning: true })
    await consumer.run({
      eachBatchAutoResolve: false,
      eachBatch: async ({ batch, resolveOffset, heartbeat, isRunning, isStale }) => {
        for (const message of batch.messages) {
          if (!isRunning() || isStale()) break
          if (!rows.row(batch.partition, message.offset, message.key, message.value)) {
            consumer.pause([{ topic: request.topic }])
            break
          }
          resolveOffset(message.offset)
        }
        await heartbeat()
      }
    })
  },

  state: () => ({ assigned, read: rows.read, failed: rows.failed }),

  async leave() {
    await awaitCommits(rows)
    await consumer.disconnect()
    return { read: rows.read }
  },

  lookup: ({ topic, timestamp }) => withAdmin(async admin => {
    const found = await admin.fetchTopicOffsetsByTimestamp(topic, timestamp)
    return { offsets: Object.fromEntries(found.map(at => [at.partition, Number(at.offset)])) }
  }),

  configs: ({ topic, key, value }) => withAdmin(async admin => {
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic }
    await admin.alterConfigs({ resources: [{ ...resource, configEntries: [{ name: key, value }] }] })
    const told = await admin.describeConfigs({ resources: [{ ...resource, configNames: [key] }] })
    return { value: told.resources[0].configEntries[0].configValue }
  }),

  groups: ({ group, topic }) => withAdmin(async admin => {
    const { groups } = await admin.listGroups()
    const described = await admin.describeGroups([group])
    const offsets = await admin.fetchOffsets({ groupId: group, topics: [topic] })
    return { listed: groups.some(each => each.groupId === group), state: described.groups[0].state,
      committed: Object.fromEntries(offsets[0].partitions.map(at => [at.partition, Number(at.offset)])) }
  }),

  delete: ({ topic, group }) => withAdmin(async admin => {
    await admin.deleteGroups([group])
    await admin.deleteTopics({ topics: [topic] })
  })
})
