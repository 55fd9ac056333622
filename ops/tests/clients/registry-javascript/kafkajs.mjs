// The driver of @kafkajs/confluent-schema-registry. Each request gets a new client, so that no cache hides an answer.
import { equal, rejects } from 'node:assert/strict'
import { NotAvailable, references, require, serve, urls } from './driver.mjs'

const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')

// The client takes one address. The last one is that of a node that stays up.
const connect = () => new SchemaRegistry({ host: urls.at(-1) })
const info = schema => ({ type: schema.type, schema: schema.text, references: references(schema) })

async function register({ subject, schema, normalize }) {
  if (normalize) throw new NotAvailable('no normalize')
  return { id: (await connect().register(info(schema), { subject })).id }
}

async function write({ topic, schema, value, header }) {
  if (header) throw new NotAvailable('no guids')
  const { id } = await register({ subject: `${topic}-value`, schema })
  return { payload: (await connect().encode(id, value)).toString('base64') }
}

async function read({ payload, header }) {
  if (header) throw new NotAvailable('no guids')
  return { value: JSON.parse(JSON.stringify(await connect().decode(Buffer.from(payload, 'base64')))) }
}

async function administer({ subject, schemas }) {
  const [first, second] = schemas.map(info)
  const one = await connect().register(first, { subject, compatibility: 'FULL' })
  await rejects(connect().register(second, { subject }), /BACKWARD != FULL/)
  const two = await connect().register(second, { subject, compatibility: 'FULL' })
  equal(await connect().getRegistryId(subject, 1), one.id)
  equal(await connect().getRegistryIdBySchema(subject, first), one.id)
  equal(await connect().getLatestSchemaId(subject), two.id)
}

await serve('@kafkajs/confluent-schema-registry', { register, write, read, administer })
