// The loop of requests that both drivers share. ops/tests/README.md has the protocol.
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

export const urls = process.argv.at(-1).split(',')
export const require = createRequire(import.meta.url)

export class NotAvailable extends Error {}

export function references(schema) {
  return schema.references.map(({ name, subject, version }) => ({ name, subject, version }))
}

export async function serve(name, actions) {
  actions.version = () => ({ version: require(`./node_modules/${name}/package.json`).version })
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line)
    let answer
    try {
      answer = await actions[request.do](request) ?? { done: true }
    } catch (error) {
      if (!(error instanceof NotAvailable)) console.error(error)
      answer = error instanceof NotAvailable ? { na: error.message } : { error: String(error) }
    }
    console.log(JSON.stringify(answer))
  }
  process.exit(0)
}
