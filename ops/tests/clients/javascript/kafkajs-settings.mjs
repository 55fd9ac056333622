// Shared code of the kafkajs and NestJS drivers. kafkajs brings gzip; snappy comes by its own package, lz4 and zstd as its manual says a codec is added.
import { setTimeout } from 'node:timers/promises'
import zlib from 'node:zlib'
import kafkajs from 'kafkajs'
import snappy from 'kafkajs-snappy'
import lz4 from 'lz4-napi'
import { authority, bootstrap, login } from './driver.mjs'

const { CompressionCodecs, CompressionTypes } = kafkajs
CompressionCodecs[CompressionTypes.Snappy] = snappy
CompressionCodecs[CompressionTypes.LZ4] = () => ({
  compress: encoder => lz4.compressFrame(encoder.buffer),
  decompress: buffer => lz4.decompressFrame(buffer)
})
CompressionCodecs[CompressionTypes.ZSTD] = () => ({
  compress: async encoder => zlib.zstdCompressSync(encoder.buffer),
  decompress: async buffer => zlib.zstdDecompressSync(buffer)
})
export const codecs = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP, snappy: CompressionTypes.Snappy,
  lz4: CompressionTypes.LZ4, zstd: CompressionTypes.ZSTD }

/** The work of kafkajs grows with the square of the number of topics; with many, it sends no heartbeat for a long time. */
export const timeouts = request =>
  request.others ? { sessionTimeout: 180000, rebalanceTimeout: 180000 } : { sessionTimeout: 10000, rebalanceTimeout: 20000 }

export const settings = logLevel => ({ clientId: 'compat', brokers: bootstrap, logLevel, connectionTimeout: 30000, ...login && {
  ssl: { ca: [authority] },
  sasl: { mechanism: login.mechanism.toLowerCase(), username: login.user, password: login.password } } })

/**
 * Waits until the group has committed the rows. kafkajs neither repeats a commit that a former coordinator has refused, nor commits
 * when it disconnects. A member that keeps running joins again, reads those records again, and commits them then.
 */
export async function awaitCommits(rows) {
  const admin = new kafkajs.Kafka(settings(kafkajs.logLevel.WARN)).admin()
  await admin.connect()
  try {
    for (;;) {
      const [{ partitions }] = await admin.fetchOffsets({ groupId: rows.group, topics: [rows.topic] })
      if (partitions.every(({ partition, offset }) => BigInt(offset) >= (rows.next.get(partition) ?? -1n))) return
      await setTimeout(200)
    }
  } finally {
    await admin.disconnect()
  }
}
