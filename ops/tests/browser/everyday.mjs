// Tests of everyday questions and changes, in a real browser: traffic, sizes, lag, writing with schemas, quotas and the
// index of the API. Started by `run`.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { call, register, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const HOUR_MS = 3_600_000;
/// The time of four samples of a gateway without viewers. Two make its first point.
const UNWATCHED_MS = 20_000;
const INVOICE = { type: "record", name: "Invoice", fields: [{ name: "id", type: "long" }] };

let cluster, browser, page, http;

const get = (path) => call("GET", http + path);
const post = (path, body) => call("POST", http + path, body);
const create = (name) => post("/v1/topics", { name, partitions: 1 });
const newest = async (topic) => (await post(`/v1/topics/${topic}/search`, { order: "newest" })).records;
const button = (name) => page.getByRole("button", { name, exact: true });
const field = (label) => page.getByRole("dialog").getByLabel(label, { exact: true });
const stat = (label, value) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).getByText(String(value), { exact: true }).waitFor();
const listed = (names) => page.waitForFunction((names) => [...document.querySelectorAll(".paged-row a")].map((a) => a.textContent).join() === names, names.join());

async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
}

async function confirm(name) {
  await button(name).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

before(async () => {
  cluster = await start(binary, ["--nodes", "1"]);
  http = cluster.http(1);
  browser = await launch();
  page = await openPage(browser);
});

afterEach((context) => assert.deepEqual(page.violations.splice(0), [], context.name));

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("the charts have the traffic from before the first visit", async () => {
  await create("clicks");
  const opened = Date.now() + UNWATCHED_MS;
  while (Date.now() < opened) {
    await post("/v1/topics/clicks/records", { value: "click" });
    await sleep(200);
  }
  const { points } = await get("/v1/cluster/topics/clicks/history");
  assert.ok(points.some((point) => point.t < opened && point.rate > 0 && point.bytesIn > 0), JSON.stringify(points));
  await go("topics/clicks");
  await page.getByRole("img", { name: /^Bytes per second: in \d/ }).waitFor();
});

test("the list of topics shows what fills the disk, and hides internal topics", async () => {
  for (const name of ["dlq.workers", "shop"]) await create(name);
  await post("/v1/topics/shop/records", { value: "small", timestamp: Date.now() - 2 * HOUR_MS });
  await post("/v1/topics/shop/records", Array.from({ length: 9 }, () => ({ value: Array.from({ length: 500 }, Math.random) })));
  await go("topics");
  await button("On disks").click();
  await listed(["shop", "clicks", "dlq.workers"]);
  await pictures(page, shots, "topics");
  await page.getByLabel("Hide internal topics").check();
  await page.reload();
  await listed(["shop", "clicks"]);
});

test("a group shows its lag in records and in time, skips one record, and misses purged ones", async () => {
  await post("/v1/groups/billing/reset", { topic: "shop", to: "earliest" });
  await go("groups");
  await page.getByRole("row").filter({ hasText: "billing" }).getByText("2 h").click();
  await stat("Time lag", "2 h");
  await page.getByRole("img", { name: "Lag in records: lag 10" }).waitFor();
  await button("Skip one record of shop-0").click();
  await page.getByRole("link", { name: "offset 0" }).waitFor();
  await confirm("Skip record");
  await stat("Lag", 9);
  await call("DELETE", `${http}/v1/topics/shop/records`);
  await stat("Missed", "up to 9");
  await stat("Lag", 0);
  await pictures(page, shots, "group-missed");
  await go("");
  await stat("Backlog", 0);
});

test("a missing group has no figures", async () => {
  await go("groups/nobody");
  await page.getByText("Consumer group nobody does not exist").waitFor();
  assert.equal(await page.locator(".stat").count(), 0);
});

test("a record is written with the topic's schemas, and without one only after a warning", async () => {
  await create("invoices");
  const ids = [await register(http, "invoices-key", '"long"'), await register(http, "invoices-value", INVOICE)];
  await go("topics/invoices");
  await button("Produce a record").click();
  await field("Key").fill("7");
  await field("Value").fill('{"id":2}');
  await page.getByText("Encoded with the latest schema of invoices-value").waitFor();
  await pictures(page, shots, "produce-schema");
  await confirm("Produce");
  const [{ key, value }] = await newest("invoices");
  assert.deepEqual([key.schema.id, value.schema.id, key.decoded, value.decoded], [...ids, "7", '{"id":2}']);

  await button("Produce a record").click();
  await field("Format").selectOption("json");
  await field("Value").fill('{"id":3}');
  await page.getByText("The value is not encoded").waitFor();
  await confirm("Produce");
  await page.getByText("no schema", { exact: true }).waitFor();
  assert.deepEqual(await page.locator(".record .badge").allTextContents(), ["no schema", `schema ${ids[1]}`]);
});

test("a record gets the Protobuf message of its neighbours, whatever the name of their subject", async () => {
  const schema = 'syntax = "proto3"; message First { string name = 1; } message Second { int32 id = 1; }';
  for (const [topic, subject] of [["parcels", "parcels-value"], ["letters", "post.Second"]]) {
    await create(topic);
    const id = await register(http, subject, schema, { schemaType: "PROTOBUF" });
    await post(`/v1/topics/${topic}/records`, { value: { id: 1 }, valueSchema: { id, message: "Second" } });
    await go(`topics/${topic}`);
    await button("Produce a record").click();
    await field("Value").fill('{"id":1}');
    await confirm("Produce");
    const [typed, first] = await newest(topic);
    assert.deepEqual(typed.value, first.value);
  }
});

test("a record is sent again with the same bytes", async () => {
  const headers = [{ key: "z", value: "ü" }, { key: "a", value_hex: "ff00" }, { key: "z", value: null }, { key: "empty", value: "" }];
  const content = ({ key, value, headers }) => ({ key, value, headers });
  for (const [target, record] of [
    ["shop", { key: "/wA=", keyEncoding: "base64", value: '{ "n": 1.50 }\n', valueEncoding: "text", headers }],
    ["clicks", { key: "", value: null }],
    ["clicks", { value: { id: 1 }, valueSchema: { subject: "invoices-value" } }],
  ]) {
    const { offset } = await post("/v1/topics/shop/records", record);
    const [original] = await newest("shop");
    await go(`topics/shop?partition=0&offset=${offset}`);
    await button("Send again").click();
    await field("Topic").fill(target);
    await confirm("Send record");
    const [copy] = await newest(target);
    assert.ok(copy.timestamp > original.timestamp);
    assert.deepEqual(content(copy), content(original));
  }
});

test("the settings of a subject and of a context can be changed, and inherited again", async () => {
  for (const hash of ["schemas/invoices-value", "schemas"]) {
    await go(hash);
    for (const [level, mode, shown] of [["FULL", "READONLY", ["FULL", "READONLY"]], ["inherit", "inherit", ["BACKWARD", "READWRITE"]]]) {
      await button("Change settings").click();
      await field("Compatibility").selectOption(level);
      await field("Mode").selectOption(mode);
      await confirm("Save settings");
      await stat("Compatibility", shown[0]);
      await stat("Mode", shown[1]);
    }
  }
});

test("a quota is added, changed and removed", async () => {
  const rates = async () => (await get("/v1/quotas")).quotas.map((quota) => [quota.user, quota.defaultClientId, quota.producerByteRate, quota.consumerByteRate]);
  await go("access");
  await button("New quota").click();
  await field("User").fill("CN=a&b");
  await field("Client ids").selectOption("default");
  for (const text of ["0", "-1", "1,5 MB", "1.000", "10 Mbit"]) {
    await field("Produce").fill(text);
    assert.ok(await button("Set quota").isDisabled(), text);
  }
  await field("Produce").fill("1.5 MB/s");
  await pictures(page, shots, "quota-new");
  await confirm("Set quota");
  await button("Change the quota of user CN=a&b, each other client id").click();
  await field("Consume").fill("2KiB");
  await confirm("Set quota");
  assert.deepEqual(await rates(), [["CN=a&b", true, 1_500_000, 2048]]);
  await pictures(page, shots, "quotas");
  await page.getByRole("button", { name: "Remove the quota" }).click();
  await confirm("Remove quota");
  assert.deepEqual(await rates(), []);
});

test("the page of the API has an index and a way back", async () => {
  await go("");
  await page.getByRole("link", { name: "API", exact: true }).click();
  await page.getByRole("navigation").getByRole("link", { name: "Queues" }).click();
  await page.locator("summary", { hasText: "/acknowledge" }).click();
  await page.locator("details[open]").getByText("Request body").waitFor();
  await pictures(page, shots, "api");
  await page.getByRole("link", { name: "Dashboard" }).click();
  await page.waitForSelector(".live.live");
});

test("on a phone, the records come first, and the search unfolds", async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  await go("topics/invoices");
  const { y } = await page.locator(".record").first().boundingBox();
  console.log(`# the first record begins at pixel ${y}`);
  assert.ok(y < 400 && y < (await button("Produce a record").boundingBox()).y);
  await button("Search and download").click();
  await page.getByLabel("Filter").fill("value.id=2");
  await button("Search").click();
  await page.getByText("1 match.").waitFor();
});
