// Driver of the Kafka transport of NestJS: services that handle events, and a client that emits them.
import 'reflect-metadata'
import { createRequire } from 'node:module'
import { ClientKafka, ServerKafka } from '@nestjs/microservices'
import kafkajs from 'kafkajs'
import { lastValueFrom } from 'rxjs'
import { NotAvailable, Rows, produce, serve } from './driver.mjs'
import { awaitCommits, codecs, settings, timeouts } from './kafkajs-settings.mjs'

const client = settings(kafkajs.logLevel.WARN)
let server, rows, assigned = []

/** Notices which partitions the service owns, and when its consumer stops for good. */
class Server extends ServerKafka {
  async bindEvents(consumer) {
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => { assigned = payload.memberAssignment[rows.topic] ?? [] })
    consumer.on(consumer.events.REBALANCING, () => { assigned = [] })
    consumer.on(consumer.events.CRASH, ({ payload }) => { rows.failed = payload.restart ? null : String(payload.error) })
    await super.bindEvents(consumer)
  }
}

serve({
  version: () => ({ version: createRequire(import.meta.url)('@nestjs/microservices/package.json').version }),

  async produce(request) {
    if (request.idempotent !== null) throw new NotAvailable('as kafkajs')
    const emitter = new ClientKafka({ client, producerOnlyMode: true, send: { acks: -1, compression: codecs[request.codec] },
      producer: { createPartitioner: kafkajs.Partitioners.DefaultPartitioner, allowAutoTopicCreation: true } })
    await emitter.connect()
    const told = await produce(request, messages => lastValueFrom(emitter.emitBatch(request.topic, { messages })))
    await emitter.close()
    return told
  },

  async join(request) {
    if (request.protocol !== 'classic') throw new NotAvailable('as kafkajs')
    if (request.limit) throw new NotAvailable('handlers take every event')
    rows = new Rows(request)
    server = new Server({ client, postfixId: '', subscribe: { fromBeginning: true },
      consumer: { groupId: request.group, ...timeouts(request), maxWaitTimeInMs: 500,
        retry: { retries: 50, maxRetryTime: 1000 } } })
    server.addHandler(request.topic, async (data, context) => {
      rows.row(context.getPartition(), context.getMessage().offset, context.getMessage().key, data)
    }, true)
    for (const other of request.others ?? []) server.addHandler(other, async () => {}, true)
    await new Promise((resolve, reject) => server.listen(error => error ? reject(error) : resolve()))
  },

  state: () => ({ assigned, read: rows.read, failed: rows.failed }),

  async leave() {
    await awaitCommits(rows)
    await server.close()
    return { read: rows.read }
  }
})
