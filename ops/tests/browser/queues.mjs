// Tests of the page Queues, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, afterEach, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>/?#%";
const HOUR_MS = 3_600_000;

let cluster, browser, page, http;

const post = (path, body) => call("POST", http + path, body);
const stat = (label, value) => page.locator(".stat", { has: page.getByText(label, { exact: true }) }).getByText(String(value), { exact: true }).waitFor();
const listed = (names) => page.waitForFunction((names) => [...document.querySelectorAll(".paged-row a")].map((a) => a.textContent).join() === names, names.join());
const titled = (title) => page.waitForFunction((title) => document.title === `${title} · Strandline`, title);

async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
}

/// Receives one job, and acknowledges it if there is an `outcome`.
async function work(topic, group, outcome) {
  const path = `/v1/queues/${topic}/${encodeURIComponent(group)}`;
  const [{ receipt }] = (await post(`${path}/receive?wait_ms=30000&lock_ms=${HOUR_MS}`)).events;
  if (outcome !== undefined) await post(`${path}/acknowledge`, { acknowledgements: [{ receipt, ...outcome }] });
}

/// Joins a share group with one ShareGroupHeartbeat (key 76, version 1), which KafkaJS lacks. Names must be short.
async function join(topic, group, name) {
  const text = (value) => [value.length + 1, ...Buffer.from(value)];
  const header = [0, 76, 0, 1, 0, 0, 0, 1, 0, name.length, ...Buffer.from(name), 0];
  // Group, member, epoch 0, no rack, one topic, no tagged fields.
  const request = [...header, ...text(group), ...text(name), 0, 0, 0, 0, 0, 2, ...text(topic), 0];
  const socket = connect(...cluster.kafka.split(":").reverse());
  socket.write(Buffer.from([0, 0, 0, request.length, ...request]));
  await once(socket, "data", { signal: AbortSignal.timeout(30_000) }).finally(() => socket.destroy());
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

test("a cluster without queues names the command that makes one", async () => {
  await go("");
  await page.getByRole("link", { name: "Queues" }).click();
  await page.getByText("strandline queue create").waitFor();
  await titled("Queues");
});

test("a queue opens with the keyboard, and its figures follow the workers", async () => {
  await cluster.run("queue", "create", "mail", "senders", "--partitions", "3", "--max-delay", "1d");
  const later = { "deliver-at": String(Date.now() + HOUR_MS) };
  await post("/v1/topics/mail/records", Array.from({ length: 24 }, (_, value) => ({ value, partition: 1, headers: value < 4 ? later : {} })));
  await listed(["senders"]);
  await page.getByRole("rowgroup").press("Enter");
  await titled("senders · mail · Queues");
  for (const outcome of [{}, undefined, undefined, { outcome: "release", delayMs: HOUR_MS }, { outcome: "reject", reason: MARKUP }]) await work("mail", "senders", outcome);
  for (const [label, value] of Object.entries({ Available: 15, Locked: 2, "In backoff": 1, Delayed: 4, Dead: 1 })) await stat(label, value);
  await pictures(page, shots, "queue");
  await page.getByRole("tab", { name: "Partitions" }).press("ArrowRight");
  await page.getByText("No members").waitFor();
  await page.keyboard.press("ArrowRight");
  await page.reload();
  await titled("Settings · senders · mail · Queues");
  await page.getByRole("row").filter({ hasText: "dlq.senders" }).getByText("set for this group").waitFor();
  await pictures(page, shots, "queue-settings");
  await page.getByRole("link", { name: "Show dead letters" }).press("Enter");
  await page.locator("li.letter").getByText(MARKUP).waitFor();
});

test("a topic leads to its queues, whose names and members stay text", async () => {
  await work("mail", MARKUP);
  await go("topics/mail?tab=groups");
  await page.getByRole("link", { name: MARKUP }).click();
  await page.reload();
  await titled(`${MARKUP} · mail · Queues`);
  await page.getByText("No dead-letter topic").waitFor();
  await page.getByRole("tab", { name: "Members" }).click();
  await join("mail", MARKUP, MARKUP);
  await page.locator(".members strong", { hasText: MARKUP }).waitFor();
  assert.deepEqual([await page.locator(".crumbs strong").textContent(), await page.locator("main img").count()], [MARKUP, 0]);
});

test("a queue says why it does not advance", async () => {
  await cluster.run("queue", "create", "invoices", "printers", "--partitions", "1", "--ordered");
  await cluster.run("topic", "delete", "dlq.printers");
  for (let batch = 0; batch < 11; batch += 1) await post("/v1/topics/invoices/records", Array.from({ length: 1000 }, (_, value) => ({ key: "one", value })));
  await work("invoices", "printers", { outcome: "reject" });
  await assert.rejects(async () => {
    for (let attempt = 0; attempt < 60; attempt += 1) await post("/v1/queues/invoices/printers/receive?wait_ms=500");
  }, /queue-full/);
  await go("queues/invoices/printers");
  await page.getByRole("alert").filter({ hasText: /Dead letters wait.*dlq\.printers/ }).waitFor();
  await pictures(page, shots, "queue-blocked");
  await page.getByRole("alert").getByRole("link", { name: "offset 0" }).click();
  await titled("invoices · Topics");
});

test("the address of the list keeps its order and search", async () => {
  await go("queues");
  await listed([MARKUP, "printers", "senders"]);
  await page.getByText("letters wait").waitFor();
  await page.getByRole("button", { name: "Unfinished" }).press("Enter");
  await listed(["printers", MARKUP, "senders"]);
  await pictures(page, shots, "queues");
  await page.getByRole("searchbox").fill("ers");
  await page.getByRole("button", { name: "Unfinished" }).press("Enter");
  await page.reload();
  await listed(["senders", "printers"]);
});

test("an operator runs a job from the list, and ends one that blocks its key", async () => {
  await go("queues/mail/senders?tab=jobs");
  await page.getByRole("row").filter({ hasText: "in backoff" }).waitFor();
  await pictures(page, shots, "queue-jobs");
  await page.getByRole("row").filter({ hasText: "in backoff" }).click();
  await page.getByRole("button", { name: "Run job" }).click();
  await stat("In backoff", 0);

  await go("queues/invoices/printers");
  await page.getByText("offset 0 waits for its dead letter").waitFor();
  await page.getByRole("button", { name: "Settle a job" }).click();
  await page.getByLabel("Decision").selectOption("accept");
  await page.getByText("writes no dead letter").waitFor();
  await pictures(page, shots, "queue-settle");
  await page.getByRole("button", { name: "Accept job" }).click();
  await stat("Dead", 0);
  await page.getByText("Dead letters wait").waitFor({ state: "detached" });
});

test("a queue that is deleted no longer shows figures", async () => {
  await go("queues/mail/senders");
  await stat("Delayed", 4);
  await cluster.run("queue", "delete", "senders");
  await page.getByRole("alert").filter({ hasText: "senders" }).waitFor();
  assert.equal(await page.locator(".stat").count(), 0);
});

test("a queue is created in the page, which counts its dead jobs and sends them again", async () => {
  await go("queues");
  await page.getByRole("button", { name: "New queue" }).click();
  await page.getByLabel("Topic", { exact: true }).fill("photos");
  await page.getByLabel("Group", { exact: true }).fill("resizers");
  await pictures(page, shots, "queue-new");
  await page.getByRole("button", { name: "Create queue" }).click();
  await titled("resizers · photos · Queues");
  await post("/v1/topics/photos/records", [1, 2, 3].map((value) => ({ value })));
  for (let job = 0; job < 3; job += 1) await work("photos", "resizers", { outcome: "reject" });
  await go("");
  await page.getByRole("link", { name: "3 dead" }).click();
  await page.getByRole("row").filter({ hasText: "resizers" }).getByText("3", { exact: true }).click();
  await stat("Dead", 3);
  await page.getByRole("button", { name: "Redrive dead jobs" }).click();
  await page.getByRole("button", { name: "Redrive", exact: true }).click();
  await page.getByText("Sent 3 jobs again").waitFor();
  await stat("Dead", 0);
  await stat("Available", 3);
  await go("queues?search=resizers");
  await listed(["resizers"]);
});

test("single dead letters are redriven and discarded, and a later redrive leaves them out", async () => {
  await cluster.run("queue", "create", "bills", "mailers", "--partitions", "1");
  const reasons = ["SMTP 451: the server is down, try again later", "no such address", `a long reason: ${"stack frame, ".repeat(17)}`, undefined];
  await post("/v1/topics/bills/records", reasons.map((_, bill) => ({ key: `customer-${bill}`, value: { bill, to: "ann@example.com" } })));
  for (const reason of reasons) await work("bills", "mailers", { outcome: "reject", reason });
  const letters = (count) => page.waitForFunction((count) => document.querySelectorAll("li.letter").length === count, count);
  const confirm = (on, name) => on.getByRole("dialog").getByRole("button", { name, exact: true });
  await go("queues/bills/mailers?tab=dead");
  await letters(4);
  await titled("Dead letters · mailers · bills · Queues");
  assert.match(await page.locator("li.letter").first().textContent(), /^\d{4}-.*0:01 deliverySMTP 451.*customer-0 \{"bill":0/);
  await pictures(page, shots, "queue-letters");

  await page.getByRole("button", { name: "Discard 0:1" }).click();
  await pictures(page, shots, "queue-letter-discard");
  await confirm(page, "Discard").click();
  await letters(3);
  await stat("Dead", 3);

  await go("topics/dlq.mailers?partition=0&offset=2");
  await page.getByText("__dlq.errors.delivery.count").waitFor();
  await pictures(page, shots, "queue-letter-record");
  assert.equal(await page.getByRole("button", { name: "Send again" }).count(), 0);
  await page.getByRole("link", { name: "Redrive or discard" }).click();
  await page.locator("li.wanted").getByRole("button", { name: "Redrive 0:2" }).click();
  const other = await openPage(browser);
  await other.goto(page.url());
  await other.getByRole("button", { name: "Redrive 0:2" }).click();
  await confirm(page, "Redrive").click();
  await page.getByText("Dead letter 0:2 does not wait").waitFor();
  await confirm(other, "Redrive").click();
  await other.getByRole("alert").filter({ hasText: "redriven or discarded already" }).waitFor();
  await other.context().close();

  await stat("Dead", 2);
  await page.getByRole("button", { name: "Redrive dead jobs" }).click();
  await confirm(page, "Redrive").click();
  await page.getByRole("button", { name: "First letters" }).click();
  await page.getByText("No dead letter waits", { exact: true }).waitFor();
  const { events } = await call("GET", `${http}/v1/topics/bills/records?offset=4`);
  assert.deepEqual(events.map((event) => event.value.bill), [2, 0, 3]);
});
