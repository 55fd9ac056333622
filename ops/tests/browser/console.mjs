// Tests of the pages of topics, groups, schemas, nodes and transactions, and of sorted lists. Started by `run`.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { createServer, request } from "node:http";
import { after, afterEach, before, test } from "node:test";
import kafkajs from "kafkajs";
import { call, register, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const GROUP = "billing <b>&";

let cluster, browser, page, http;

const api = (method, path, body) => call(method, http + path, body);
const button = (name, within = page) => within.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const stat = (label, text) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).filter({ hasText: text }).waitFor();
const listed = (names) => page.waitForFunction((names) => [...document.querySelectorAll(".paged-row a")].map((a) => a.textContent).join() === names, names.join());
const titled = (title) => page.waitForFunction((title) => document.title === `${title} · Strandline`, title);

async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
}

async function confirm(action, name) {
  await dialog().getByLabel(/to confirm/).fill(name);
  await button(action, dialog()).click();
}

before(async () => {
  cluster = await start(binary, ["--nodes", "1"]);
  http = cluster.http(1);
  browser = await launch();
  page = await openPage(browser);
  for (const [name, partitions, records, group] of [["audit", 2, 5, "archive"], ["orders", 1, 30, GROUP], ["returns", 3, 1, "care"]]) {
    await api("POST", "/v1/topics", { name, partitions, configs: { "retention.ms": "259200000" } });
    await api("POST", `/v1/topics/${name}/records`, Array.from({ length: records }, (_, value) => ({ value })));
    await api("POST", `/v1/groups/${encodeURIComponent(group)}/reset`, { topic: name, to: "earliest" });
  }
});

afterEach((context) => assert.deepEqual(page.violations.splice(0), [], context.name));

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("lists are sorted with the keyboard, and their addresses keep order and search", async () => {
  await go("topics");
  await listed(["audit", "orders", "returns"]);
  await button("Partitions").press("Enter");
  await listed(["returns", "audit", "orders"]);
  await page.keyboard.press("Enter");
  await listed(["orders", "audit", "returns"]);
  await pictures(page, shots, "topics");
  await page.getByRole("searchbox").pressSequentially("rs");
  await listed(["orders"]);
  await page.getByRole("searchbox").fill("u");
  await page.reload();
  await listed(["audit", "returns"]);
  assert.equal(await page.locator("[aria-sort=ascending]").textContent(), "Partitions");
  await go("groups?sort=-lag");
  await listed([GROUP, "archive", "care"]);
});

test("a topic shows its size, its groups and its settings, each with a title", async () => {
  await go("topics/orders");
  await stat("Records", "30");
  await stat("Size", /\d k?B/);
  await stat("Retention", "3 days");
  await page.getByRole("tab", { name: "Records" }).press("ArrowRight");
  await titled("Partitions · orders · Topics");
  await page.keyboard.press("ArrowRight");
  await page.locator(".paged-row", { hasText: GROUP }).getByText("30").waitFor();
  await page.keyboard.press("ArrowRight");
  await page.reload();
  await titled("Settings · orders · Topics");
  await page.locator("tr.set", { hasText: "259200000 (3 days)" }).waitFor();
  await pictures(page, shots, "settings");
  await page.getByRole("searchbox").fill("cleanup.policy");
  await page.locator("tr:not(.set)").getByText("delete", { exact: true }).first().waitFor();
});

test("the keyboard reaches every page and tab, and each has its own title and address", async () => {
  const views = new Map();
  async function press(key) {
    const before = await page.title();
    await page.keyboard.press(key);
    await page.waitForFunction((before) => document.title !== before, before);
    views.set(await page.title(), new URL(page.url()).hash.slice(2));
  }
  await go("no-such-page");
  await titled("Not found");
  const links = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
  await links.nth(8).waitFor();
  await page.getByRole("link", { name: "Strandline" }).focus();
  const pages = await links.count();
  for (let n = 0; n < pages; n += 1) {
    await page.keyboard.press("Tab");
    await press("Enter");
  }
  assert.equal(views.size, pages);
  for (const [hash, last] of [["topics/orders", "Settings"], ["ingest", "Tenants"]]) {
    await go(hash);
    await page.getByRole("tab", { name: last }).waitFor();
    const tabs = page.getByRole("tablist").first().getByRole("tab");
    const [known, others] = [views.size, (await tabs.count()) - 1];
    await tabs.first().focus();
    for (let n = 0; n < others; n += 1) await press("ArrowRight");
    assert.equal(views.size, known + others);
  }
  for (const [title, hash] of views) {
    await go(hash);
    await page.waitForFunction((title) => document.title === title, title);
  }
});

test("a tiered topic shows its local and its remote size", async () => {
  const configs = { "remote.storage.enable": "true", "retention.ms": "-1", "segment.bytes": "1048576" };
  await api("POST", "/v1/topics", { name: "history", partitions: 1, configs });
  // 3 MB fill several segments, so the upload does not wait for the age of the records.
  const record = () => ({ value: randomBytes(7500).toString("base64") });
  for (let batch = 0; batch < 10; batch += 1) await api("POST", "/v1/topics/history/records", Array.from({ length: 30 }, record));
  const deadline = Date.now() + 90_000;
  while (!(await api("GET", "/v1/topics/history/usage")).tier?.remoteBytes) {
    assert.ok(Date.now() < deadline, "nothing was uploaded");
    await page.waitForTimeout(200);
  }
  await go("topics/history");
  await stat("Local size", /\d MB\s*of one replica/);
  await stat("Remote size", /\d [kM]B\s*[\d.,]+ [kM]?B to upload/);
  await pictures(page, shots, "tiered");
});

test("a node shows its configuration", async () => {
  await go("cluster");
  await page.getByRole("link", { name: "Node 1" }).press("Enter");
  await titled("Node 1 · Cluster");
  assert.equal(await page.evaluate(() => document.activeElement.id), "main");
  await page.getByRole("searchbox").fill("http");
  await page.locator("tr.set", { hasText: new URL(http).host }).first().waitFor();
  await page.locator("tr:not(.set)", { hasText: "http.default.topic" }).first().waitFor();
  await pictures(page, shots, "node");
});

test("an open transaction names the groups that wait for it, and leads to its records", async () => {
  await go("cluster/transactions");
  await page.getByText("No open transactions").waitFor();
  const kafka = new kafkajs.Kafka({ brokers: [cluster.kafka], logLevel: kafkajs.logLevel.NOTHING });
  const producer = kafka.producer({ transactionalId: "nightly-import", idempotent: true, transactionTimeout: 300_000 });
  await producer.connect();
  try {
    await (await producer.transaction()).send({ topic: "orders", messages: [{ value: "pending" }] });
    await page.getByRole("table", { name: "Partitions of nightly-import" }).getByRole("link", { name: GROUP }).waitFor();
    await pictures(page, shots, "transactions");
    await page.getByRole("link", { name: "orders-0" }).click();
    await page.locator("li.open", { hasText: "pending" }).waitFor();
    await page.getByLabel("Include uncommitted").uncheck();
    await page.getByText("No records from this position").waitFor();
  } finally {
    await producer.disconnect();
  }
});

test("a purge counts what it deletes, and keeps the topic", async () => {
  await go("topics/audit");
  await button("Purge topic").click();
  await dialog().getByText("5 records").waitFor();
  await dialog().getByText("archive").waitFor();
  await pictures(page, shots, "purge");
  await confirm("Purge topic", "audit");
  await page.getByText("Deleted 5 records of topic audit.").waitFor();
  await page.getByText("This topic has no records").waitFor();
  assert.equal((await api("GET", "/v1/topics/audit/usage")).records, 0);
});

test("a group is deleted, but not while it has members", async () => {
  const { path } = await api("POST", "/v1/groups/care/consumers", { topics: ["returns"] });
  await api("GET", `${path}/records?wait_ms=10000`);
  await go("groups/care");
  await page.getByTitle("Stop the group's 1 member first").waitFor();
  await api("DELETE", path);
  await page.getByText("No members").waitFor();
  await button("Delete group").click();
  await confirm("Delete group", "care");
  await listed(["archive", GROUP]);
});

test("a schema is registered after a preview of its compatibility", async () => {
  const schema = (...fields) => JSON.stringify({ type: "record", name: "Order", fields: [{ name: "id", type: "long" }, ...fields] });
  const editor = () => dialog().getByLabel("Schema", { exact: true });
  await register(http, "money", { type: "fixed", name: "Money", size: 8 });
  await go("schemas");
  await button("New schema").click();
  await dialog().getByLabel("Subject").fill("orders-value");
  await editor().fill("{");
  await dialog().getByRole("alert").waitFor();
  assert.ok(await button("Register").isDisabled());
  const utf16 = Buffer.from(`\ufeff${schema()}\r\n`, "utf16le");
  await dialog().getByLabel("Or a file").setInputFiles({ name: "order.avsc", mimeType: "text/plain", buffer: utf16 });
  await dialog().getByText("first version of the subject").waitFor();
  await button("Register").click();

  await button("New version").click();
  await dialog().getByText("already, as version 1").waitFor();
  await editor().fill(schema({ name: "note", type: "string" }));
  await dialog().getByRole("alert").filter({ hasText: /Not compatible \(BACKWARD\).*note/ }).waitFor();
  assert.ok(await button("Register").isDisabled());
  await pictures(page, shots, "register");
  await dialog().getByLabel("References").fill("Money=money:1");
  await editor().fill(schema({ name: "total", type: ["null", "Money"], default: null }));
  await dialog().getByText("Compatible (BACKWARD)", { exact: false }).and(page.getByRole("status")).waitFor();
  await button("Register").click();
  await stat("Versions", "2");
  await page.getByRole("link", { name: "money, version 1" }).waitFor();
});

test("processed events are shown as they were sent, and lead to their records", async () => {
  const sent = '{"client":"Acme Ltd","level":"warn","price":12.50,"date":"2024-01-15"}';
  for (const body of [sent, sent, '{"client":"Acme"}']) assert.ok((await fetch(`${http}/api/events`, { method: "POST", body })).ok);
  await go("ingest?tab=processed");
  await titled("Processed · Ingest");
  await stat("Duplicates", "1");
  await page.getByLabel("Client", { exact: true }).pressSequentially("Acme Ltd");
  await page.waitForURL(/clientId=Acme\+Ltd/);
  await page.getByRole("row", { name: sent }).getByRole("link").click();
  await page.locator("li.open pre", { hasText: '"price": 12.50' }).waitFor();
  await go("ingest?tab=rules");
  assert.match(await page.getByLabel(/^Rules/).inputValue(), /# time_fields = \[.*\n# id_fields = \[.*\n# id_headers = \[/);
});

test("the pages work behind a proxy that serves the gateway under a path", async () => {
  const outside = [];
  const proxy = createServer((asked, answer) => {
    if (!asked.url.startsWith("/kafka/")) return outside.push(asked.url), answer.writeHead(404).end();
    const forwarded = request(http + asked.url.slice("/kafka".length), { method: asked.method, headers: asked.headers }, (got) => got.pipe(answer.writeHead(got.statusCode, got.headers)));
    answer.on("close", () => forwarded.destroy());
    asked.pipe(forwarded.on("error", () => answer.destroy()));
  });
  await new Promise((done) => proxy.listen(0, "127.0.0.1", done));
  try {
    await page.goto(`http://127.0.0.1:${proxy.address().port}/kafka/#/topics/orders`);
    await page.locator(".record").first().waitFor();
    await page.waitForSelector(".live.live");
    assert.deepEqual(outside, []);
  } finally {
    await page.goto("about:blank");
    proxy.close();
    proxy.closeAllConnections();
  }
});
