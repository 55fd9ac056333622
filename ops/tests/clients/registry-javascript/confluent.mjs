// The driver of @confluentinc/schemaregistry. Each request gets a new client, so that no cache hides an answer.
import { deepEqual, equal, ok, rejects } from 'node:assert/strict'
import { references, require, serve, urls } from './driver.mjs'

const sr = require('@confluentinc/schemaregistry')
const protobuf = require('@bufbuild/protobuf')
const { FileDescriptorSetSchema } = require('@bufbuild/protobuf/wkt')

const HEADER = '__value_schema_id'
const { VALUE } = sr.SerdeType
const connect = () => new sr.SchemaRegistryClient({ baseURLs: urls, maxRetries: 0 })
const info = schema => ({ schemaType: schema.type, schema: schema.text, references: references(schema) })

function parcelType(schema) {
  const files = protobuf.fromBinary(FileDescriptorSetSchema, Buffer.from(schema.descriptors, 'base64'))
  return protobuf.createFileRegistry(files).getMessage('post.Parcel')
}

async function write({ topic, schema, value, header }) {
  const [client, headers] = [connect(), {}]
  const conf = header ? { schemaIdSerializer: sr.HeaderSchemaIdSerializer } : {}
  let serializer
  if (schema.type === 'PROTOBUF') {
    const parcel = parcelType(schema)
    serializer = new sr.ProtobufSerializer(client, VALUE, { ...conf, autoRegisterSchemas: true })
    serializer.registry.add(parcel)
    value = protobuf.fromJson(parcel, value)
  } else {
    // These serializers would derive a schema from the value.
    await client.register(`${topic}-value`, info(schema))
    const Serializer = schema.type === 'AVRO' ? sr.AvroSerializer : sr.JsonSerializer
    serializer = new Serializer(client, VALUE, { ...conf, useLatestVersion: true, validate: true })
  }
  const payload = await serializer.serialize(topic, value, headers)
  return { payload: payload.toString('base64'), header: headers[HEADER]?.toString('base64') }
}

async function read({ topic, schema, payload, header }) {
  const Deserializer = { AVRO: sr.AvroDeserializer, JSON: sr.JsonDeserializer, PROTOBUF: sr.ProtobufDeserializer }[schema.type]
  const headers = header ? { [HEADER]: Buffer.from(header, 'base64') } : {}
  const value = await new Deserializer(connect(), VALUE, { validate: true }).deserialize(topic, Buffer.from(payload, 'base64'), headers)
  return { value: JSON.parse(JSON.stringify(value, (name, member) => name === '$typeName' ? undefined : member)) }
}

async function administer({ subject, schemas }) {
  const [first, second, broken] = schemas.map(info)
  await rejects(connect().getId(subject, first), { errorCode: 40401 })
  const one = await connect().registerFullResponse(subject, first)
  equal(await connect().getId(subject, first), one.id)
  equal(await connect().getVersion(subject, first), 1)
  deepEqual(JSON.parse((await connect().getBySubjectAndId(subject, one.id)).schema), JSON.parse(first.schema))
  deepEqual(JSON.parse((await connect().getByGuid(one.guid)).schema), JSON.parse(first.schema))
  equal(await connect().testSubjectCompatibility(subject, second), true)
  equal(await connect().testCompatibility(subject, 1, broken), false)

  const rule = { name: 'positive', kind: 'CONDITION', mode: 'WRITE', type: 'CEL', expr: 'message.id > 0' }
  const two = await connect().register(subject, { ...second, metadata: { properties: { owner: 'post' } }, ruleSet: { domainRules: [rule] } })
  equal((await connect().getLatestWithMetadata(subject, { owner: 'post' })).id, two)
  equal((await connect().getLatestSchemaMetadata(subject)).version, 2)
  equal((await connect().getSchemaMetadata(subject, 1)).id, one.id)
  deepEqual(await connect().getAllVersions(subject), [1, 2])
  ok((await connect().getAllSubjects()).includes(subject))

  // The serializer carries out the rule that the registry returns.
  sr.CelExecutor.register()
  const serialize = id => new sr.AvroSerializer(connect(), VALUE, { useLatestVersion: true }).serialize(subject.replace(/-value$/, ''), { id, note: '' })
  await serialize(1)
  await rejects(serialize(-1), /positive|message\.id/)

  await connect().updateCompatibility(subject, 'FULL')
  equal(await connect().getCompatibility(subject), 'FULL')
  equal(await connect().getDefaultCompatibility(), 'BACKWARD')
  await connect().updateConfig(subject, { compatibilityGroup: 'major' })
  equal((await connect().getConfig(subject)).compatibilityGroup, 'major')
  equal((await connect().getDefaultConfig()).compatibilityLevel, 'BACKWARD')

  equal(await connect().deleteSubjectVersion(subject, 2), 2)
  equal((await connect().getSchemaMetadata(subject, 2, true)).id, two)
  deepEqual(await connect().deleteSubject(subject), [1])
  deepEqual(await connect().deleteSubject(subject, true), [1, 2])
  await rejects(connect().getBySubjectAndId(subject, one.id), { errorCode: 40403 })
}

await serve('@confluentinc/schemaregistry', {
  register: async ({ subject, schema, normalize }) => ({ id: await connect().register(subject, info(schema), normalize) }),
  write,
  read,
  administer,
})
