// Tests of the records of a topic: order, search, following, views and downloads. Started by `run`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";
const FIRST_MS = Date.UTC(2026, 0, 15, 10);
const ORDERS = 600;
const EXACT = `{"b":12.50,"2":1e3,"1":"${MARKUP}","id":9007199254740993}`;

let cluster, browser, page, http;

const create = (name, partitions, configs = {}) => call("POST", `${http}/v1/topics`, { name, partitions, configs: { "retention.ms": "-1", ...configs } });
const write = (topic, events) => call("POST", `${http}/v1/topics/${topic}/records`, events);
const button = (name) => page.getByRole("button", { name, exact: true });
const rows = (count) => page.waitForFunction((count) => document.querySelectorAll(".record").length === count, count);
const progress = (text) => page.getByTestId("progress").filter({ hasText: text }).waitFor();
const orders = async () => (await page.locator(".record .value").allTextContents()).map((text) => Number(/"order":(-?\d+)/.exec(text)[1]));
const first = (text) => page.locator(".records li:first-child", { hasText: text }).waitFor();
const down = (from, count) => Array.from({ length: count }, (_, i) => from - i);

async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
}

async function search(filter) {
  await page.getByLabel("Filter").fill(filter);
  await page.keyboard.press("Enter");
}

async function download(name) {
  const [file] = await Promise.all([page.waitForEvent("download"), button(name).click()]);
  return readFileSync(await file.path());
}

before(async () => {
  cluster = await start(binary, ["--nodes", "1"], ["--log-cleaner-backoff-ms", "200"]);
  http = cluster.http(1);
  browser = await launch();
  page = await openPage(browser, { timezoneId: "UTC" });
  await create("orders", 100);
  // A second apart, and none in partition 0.
  const order = (_, n) => ({
    key: `customer-${n % 40}`,
    partition: 1 + ((n * 7) % 99),
    timestamp: FIRST_MS + n * 1000,
    value: { order: n, customer: { name: n % 200 === 3 ? "Acme Ltd" : "Other" }, total: n + 0.5 },
    headers: { source: n === 5 ? "phone" : "web" },
  });
  await write("orders", Array.from({ length: ORDERS }, order));
});

afterEach((context) => assert.deepEqual(page.violations.splice(0), [], context.name));

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("a topic opens with the newest records of all partitions, from one request", async () => {
  const reads = [];
  const count = (request) => /\/(search|records)/.test(request.url()) && reads.push(request);
  page.on("request", count);
  await go("topics/orders");
  await rows(50);
  page.off("request", count);
  assert.deepEqual([await orders(), reads.length], [down(ORDERS - 1, 50), 1]);
  await button("Older records").click();
  await rows(100);
  assert.deepEqual(await orders(), down(ORDERS - 1, 100));
});

test("the list starts at a time or an offset, and its address keeps that", async () => {
  await go("topics/orders");
  await page.getByLabel("Start").selectOption("time");
  await page.getByLabel("Local time").fill("2026-01-15T10:09:57");
  await button("Search").click();
  await rows(3);
  await page.reload();
  await rows(3);
  assert.deepEqual(await orders(), [597, 598, 599]);
  await page.getByLabel("Start").selectOption("before");
  await button("Search").click();
  await first('"order":597');
  await rows(50);
  await page.goBack();
  await rows(3);
  await page.getByLabel("Start").selectOption("offset");
  await page.getByLabel("Partition").selectOption("1");
  await page.getByLabel("Offset", { exact: true }).fill("2");
  await button("Search").click();
  await page.locator("li.open", { hasText: '"order":198' }).waitFor();
  assert.match(page.url(), /partition=1&offset=2$/);
});

test("keys, headers and fields are searched, and a wrong filter says why", async () => {
  await go("topics/orders");
  for (const [filter, expected] of [["acme", [403, 203, 3]], ["header.source=phone", [5]], ["key=customer-7 value.total>500", [567, 527]]]) {
    await search(filter);
    await progress(new RegExp(`Searched all 600 records .* ${expected.length} match`));
    assert.deepEqual(await orders(), expected);
  }
  assert.equal(await page.title(), "key=customer-7 value.total>500 · orders · Topics · Strandline");
  await button("Syntax").click();
  await page.locator(".record").first().click();
  await pictures(page, shots, "search");
  await search("absent");
  await page.getByText("No record matches").waitFor();
  await search("total=5");
  await page.getByRole("alert").getByText("value.total=5").waitFor();
});

test("a search shows its progress, stops, and continues without saying that nothing matches", async () => {
  // The gateway gets a small budget, and the second request waits.
  let [requests, release] = [0, undefined];
  const released = new Promise((done) => (release = done));
  await page.route("**/search", async (route) => {
    if ((requests += 1) === 2) await released;
    await route.continue({ postData: { ...route.request().postDataJSON(), maxBytes: 1 } }).catch(() => {});
  });
  await go("topics/orders?filter=value.order%3D86");
  await progress(/Searching: \d+ of 600 records/);
  await pictures(page, shots, "searching");
  await button("Stop").click();
  await page.getByText("The search is not complete").waitFor();
  release();
  assert.equal(requests, 2);
  await button("Continue").click();
  await progress("Searched all 600 records");
  assert.deepEqual(await orders(), [86]);
  await page.unroute("**/search");
});

test("new records appear while the topic is followed, with the filter, and a flood is cut", async () => {
  await create("live", 3);
  await go("topics/live");
  await page.getByText("This topic has no records").waitFor();
  await page.getByLabel("Follow live").check();
  await write("live", [{ partition: 2, value: { order: 1 } }]);
  await rows(1);
  await search("value.order>=10");
  await page.getByText("Waiting for new records").waitFor();
  await write("live", [2, 10].map((order) => ({ partition: 0, value: { order } })));
  await rows(1);
  assert.deepEqual(await orders(), [10]);
  await write("live", Array.from({ length: 400 }, (_, n) => ({ partition: 1, value: { order: 100 + n } })));
  await first('"order":499');
  await page.getByText(/\d+ were left out/).waitFor();
});

test("following reads again after a failed read, and shows no record twice", async () => {
  await create("failing", 2);
  await write("failing", [{ partition: 1, value: { order: 1 } }]);
  // Partition 1 has no leader at the first request. Later, its leader dies between the lookup and the read.
  let [requests, hasFailed] = [0, false];
  await page.route("**/search", async (route) => {
    const json = await (await route.fetch()).json();
    const id = json.ends?.split(",")[0];
    const failure = { records: [], complete: false, searched: 0, unavailable: [{ partition: 1, error: "no leader" }] };
    if ((requests += 1) === 1) Object.assign(json, failure, { cursor: `${id},1:?`, ends: `${id},0:0-0` });
    if (!hasFailed && json.records[0]?.offset === 1) {
      hasFailed = true;
      Object.assign(json, failure, { cursor: `${id},1:1-2`, remaining: 1 });
    }
    await route.fulfill({ json });
  });
  try {
    await go("topics/failing?follow=true");
    await rows(1);
    await button("Older records").click();
    await button("Older records").waitFor({ state: "detached" });
    assert.deepEqual(await orders(), [1]);
    await write("failing", [{ partition: 1, value: { order: 2 } }]);
    await rows(2);
    assert.deepEqual([await orders(), hasFailed, await page.getByText("left out").count()], [[2, 1], true, 0]);
  } finally {
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }
});

test("a record is shown as JSON, text and hex without being rewritten, and markup stays text", async () => {
  await create("exact", 1);
  const text = { key: MARKUP, value: EXACT, valueEncoding: "text", headers: { [MARKUP]: [MARKUP, null] } };
  await write("exact", [{ value: "/wBB", valueEncoding: "base64" }, { value: null }, { value: " two\nlines", valueEncoding: "text" }, text]);
  await go("topics/exact");
  await rows(4);
  await page.locator(".record").first().focus();
  await page.keyboard.press("Enter");
  const value = page.getByRole("region", { name: "Value" });
  assert.equal(await value.locator("pre").textContent(), `{\n  "b": 12.50,\n  "2": 1e3,\n  "1": "${MARKUP}",\n  "id": 9007199254740993\n}`);
  await page.keyboard.press("Tab");
  await page.keyboard.press("ArrowRight");
  assert.equal(await value.locator("pre.text").textContent(), EXACT);
  await page.keyboard.press("ArrowRight");
  assert.match(await value.locator("pre.hex").textContent(), /^00000000 {2}7b 22 62 22 3a 31 32 2e 35 30 .* \{"b":12\.50,/);
  assert.deepEqual(await page.getByRole("region", { name: "Headers" }).locator("dd").allTextContents(), [MARKUP, "no value"]);
  assert.equal(await page.locator("main img").count(), 0);
  await pictures(page, shots, "record");
  await page.locator(".record").first().press("Enter");
  await page.keyboard.press("End");
  await page.keyboard.press("Enter");
  assert.deepEqual([...(await download("Save the value"))], [0xff, 0, 0x41]);
});

test("a download has all matches, and writes the same records again", async () => {
  await go("topics/orders?filter=web");
  await rows(50);
  const lines = async (name) => (await download(name)).toString().trimEnd().split("\n").length;
  assert.deepEqual([await lines("Download shown"), await lines("Download all")], [50, ORDERS - 1]);
  await go("topics/exact?start=oldest");
  await rows(4);
  await create("copy", 1);
  assert.ok((await fetch(`${http}/v1/topics/copy/records`, { method: "POST", body: await download("Download all") })).ok);
  const stored = async (topic) => (await call("POST", `${http}/v1/topics/${topic}/search`, {})).records;
  assert.deepEqual(await stored("copy"), await stored("exact"));
});

test("a download begins with the oldest record, also if the list begins with the newest", async () => {
  await create("long", 1);
  // More than one response holds.
  for (const last of [599, 1_199]) await write("long", down(last, 600).toReversed().map((value) => ({ value })));
  await go("topics/long");
  await rows(50);
  const values = async (name) => (await download(name)).toString().trimEnd().split("\n").map((line) => JSON.parse(line).value);
  assert.deepEqual(await values("Download shown"), down(1_199, 50).toReversed());
  assert.deepEqual(await values("Download all"), down(1_199, 1_200).toReversed());
});

test("a purge during a download or a search is reported", async () => {
  await create("purged", 1);
  for (const last of [599, 1_199]) await write("purged", down(last, 600).map((value) => ({ value })));
  await page.route("**/search", async (route) => {
    if (route.request().postDataJSON().cursor) await call("DELETE", `${http}/v1/topics/purged/records`);
    await route.continue();
  });
  try {
    await go("topics/purged");
    await rows(50);
    const [file] = await Promise.all([page.waitForEvent("download"), button("Download all").click()]);
    assert.equal(file.suggestedFilename(), "purged-incomplete.jsonl");
    await button("Older records").click();
    await page.getByText("Up to 1,150 records could not be read").waitFor();
  } finally {
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }
});

test("a binary header is shown with all its bytes", async () => {
  await create("traced", 1);
  await write("traced", [{ value: 1, headers: { trace: { base64: Buffer.alloc(300, 0xff).toString("base64") } } }]);
  await go("topics/traced?offset=0");
  assert.equal(await page.getByRole("region", { name: "Headers" }).locator("dd").textContent(), Array(300).fill("ff").join(" "));
});

test("older records are found behind thousands that compaction has removed", { timeout: 180_000 }, async () => {
  await create("compacted", 1, { "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.bytes": "8192" });
  await write("compacted", Array.from({ length: 80 }, (_, order) => ({ key: `key-${order}`, value: { order } })));
  const fill = () => write("compacted", Array.from({ length: 1_000 }, () => ({ key: "same", value: { order: -1 } })));
  for (let batch = 0; batch < 5; batch += 1) await fill();
  // These close the last segment that has repeated keys.
  for (const key of ["a", "b"]) await write("compacted", [{ key, value: { order: -1, text: "x".repeat(8_000) } }]);
  while (!(await call("POST", `${http}/v1/topics/compacted/search`, { max: 84 })).complete) await page.waitForTimeout(200);
  await go("topics/compacted");
  await rows(50);
  await progress(/up to [\d,]+ more/);
  await button("Older records").click();
  await rows(83);
  assert.deepEqual(await orders(), [-1, -1, -1, ...down(79, 80)]);
  assert.equal(await button("Older records").count(), 0);
});

test("timestamps that are no dates are shown as numbers", async () => {
  await create("times", 1);
  await write("times", [{ value: 1, timestamp: 1_767_225_600_000_000_000 }]);
  await go("topics/times");
  assert.equal(await page.locator(".record time").textContent(), "1767225600000000000");
});
