// Runs `strandline dev` in a temporary directory, on free ports, until the test ends.
//
// With `--secure` the certificates are of an authority that neither Node nor the browser knows.

import { execFile, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { basename, extname, join } from "node:path";
import { promisify } from "node:util";

const FIRST_PORT = 10_000;
const BLOCK_PORTS = 100;
const BLOCKS = 220;

/** Claims a block of ports until this process ends, as `ops/tests/harness/ports.py` does. Returns whether it was free. */
function claim(first) {
  return new Promise((done) => {
    const socket = createSocket("udp4").unref();
    socket.once("error", () => socket.close(() => done(false)));
    socket.bind(first, "127.0.0.1", () => done(true));
  });
}

function isFree(port) {
  return new Promise((done) => {
    const server = createServer().once("error", () => done(false));
    server.listen(port, "127.0.0.1", () => server.close(() => done(true)));
  });
}

/** Returns the first of 12 consecutive free ports, which no other test gets. */
async function freePort() {
  for (let attempt = 0; attempt < BLOCKS; attempt += 1) {
    const first = FIRST_PORT + ((process.pid + attempt) % BLOCKS) * BLOCK_PORTS;
    if (!(await claim(first))) continue;
    const free = await Promise.all(Array.from({ length: 12 }, (_, i) => isFree(first + i)));
    if (free.every(Boolean)) return first;
  }
  throw new Error("all blocks of ports are claimed; run fewer tests at once");
}

/// `flagsOfNodes` is a list, or a function that makes one from the address of the first dashboard.
export async function start(binary, flags = [], flagsOfNodes = []) {
  const directory = mkdtempSync(join(tmpdir(), "strandline-browser-"));
  const port = await freePort();
  const ports = ["--grpc-port", port, "--peer-port", port + 3, "--kafka-port", port + 6, "--http-port", port + 9];
  const http = (node) => `${flags.includes("--secure") ? "https" : "http"}://127.0.0.1:${port + 8 + node}`;
  const nodeFlags = Array.isArray(flagsOfNodes) ? flagsOfNodes : flagsOfNodes(http(1));
  const child = spawn(binary, ["dev", "--data-dir", join(directory, "data"), ...flags, ...ports.map(String), ...(nodeFlags.length > 0 ? ["--", ...nodeFlags] : [])], { stdio: ["ignore", "pipe", "inherit"] });
  const ended = new Promise((done) => child.once("exit", done));
  let output = "";
  await new Promise((ready, failed) => {
    child.stdout.on("data", (text) => {
      output += text;
      if (/^ready/m.test(output)) ready();
    });
    child.once("exit", (code) => failed(new Error(`dev ended with ${code}: ${output}`)));
  });
  return {
    http,
    kafka: `127.0.0.1:${port + 6}`,
    /// Runs a command of the program against this cluster, and fails if that does.
    run: (...words) => promisify(execFile)(binary, [...words, "--bootstrap", `127.0.0.1:${port}`], { timeout: 60_000 }),
    /// User and password in the settings that `dev --secure` wrote for `curl`.
    login(of = ".") {
      const settings = readFileSync(join(directory, "data", "client", of, "curl.conf"), "utf8");
      const [, user, password] = /^user = "([^:]+):(.*)"$/m.exec(settings);
      return { user, password };
    },
    pid: (node) => Number(readFileSync(join(directory, "data", `node-${node}`, "pid"), "utf8")),
    async stop() {
      child.kill("SIGINT");
      await ended;
      rmSync(directory, { recursive: true, force: true });
    },
  };
}

/// Makes the pages of a browser context use the build of the dashboard in `$DASHBOARD_DIST`, if that is set, in place
/// of the one in the program. The gateway still serves the document, with its login and its security policy.
export async function serveBuild(context) {
  const dist = process.env.DASHBOARD_DIST;
  if (!dist) return;
  const entries = readFileSync(join(dist, "index.html"), "utf8").match(/index-[\w-]+\.(js|css)/g);
  await context.route("**/assets/*", (route) => {
    const asked = basename(new URL(route.request().url()).pathname);
    const name = asked.startsWith("index-") ? entries.find((entry) => extname(entry) === extname(asked)) : asked;
    const path = join(dist, "assets", name);
    return existsSync(path) ? route.fulfill({ path }) : route.fallback();
  });
}

/// Sends a JSON request and returns the JSON of the response.
export async function call(method, url, body) {
  const init = body === undefined ? {} : { body: JSON.stringify(body), headers: { "content-type": "application/json" } };
  const response = await fetch(url, { method, ...init });
  const text = await response.text();
  if (!response.ok) throw new Error(`${method} ${url}: ${response.status} ${text}`);
  return text === "" ? null : JSON.parse(text);
}

/// Registers a schema, given as text or as JSON, and returns its id.
export async function register(http, subject, schema, more = {}) {
  const body = { schema: typeof schema === "string" ? schema : JSON.stringify(schema), ...more };
  return (await call("POST", `${http}/subjects/${encodeURIComponent(subject)}/versions`, body)).id;
}

/// Creates the topic `orders` unless it exists, and two versions of its schema, which refer to another. Returns
/// their ids.
export async function orderSchemas(http) {
  if (!(await fetch(`${http}/v1/topics/orders`)).ok) await call("POST", `${http}/v1/topics`, { name: "orders", partitions: 1 });
  const record = (name, types, ...more) => ({ type: "record", name, namespace: "shop", fields: [...Object.entries(types).map(([name, type]) => ({ name, type })), ...more] });
  const order = (quantity, ...more) => record("Order", { id: "long", customer: "string", quantity, total: "Money" }, ...more);
  await register(http, "money", record("Money", { cents: "long", currency: "string" }));
  const references = [{ name: "shop.Money", subject: "money", version: 1 }];
  const first = await register(http, "orders-value", order("int"), { references });
  return [first, await register(http, "orders-value", order("long", { name: "note", type: ["null", "string"], default: null }), { references })];
}

/// Writes batches of records and reads them in two groups of different speed, until it is stopped.
export function traffic(cluster, topic, partitions) {
  let going = true;
  let written = 0;
  const write = async () => {
    while (going) {
      const batch = Array.from({ length: 20 }, (_, i) => ({
        key: `customer-${(written + i) % 40}`,
        partition: (written + i) % partitions,
        value: { order: written + i, total: { amount: ((written + i) % 90) + 0.5, currency: "EUR" }, items: ["book", "pen"] },
        headers: { source: "browser-test" },
      }));
      await call("POST", `${cluster.http(1)}/v1/topics/${topic}/records`, batch).catch(() => {});
      written += batch.length;
      await new Promise((done) => setTimeout(done, 50));
    }
  };
  const read = async (group, pause) => {
    const joined = await call("POST", `${cluster.http(1)}/v1/groups/${group}/consumers`, { topics: [topic] });
    const path = `${cluster.http(1)}${joined.path}`;
    while (going) {
      const answer = await call("GET", `${path}/records?max=200&wait_ms=500`).catch(() => null);
      if (answer?.events.length > 0) await call("POST", `${path}/offsets`, {}).catch(() => {});
      await new Promise((done) => setTimeout(done, pause));
    }
    await call("DELETE", path).catch(() => {});
  };
  const all = Promise.allSettled([write(), read("notifications", 50), read("analytics", 1500)]);
  return {
    async stop() {
      going = false;
      const [...results] = await all;
      for (const result of results) if (result.status === "rejected") throw result.reason;
    },
  };
}
