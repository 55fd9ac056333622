// Tests of the dashboard in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { call, serveBuild, start, traffic } from "./cluster.mjs";
import { launch } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const PATIENCE = 30_000;
/// While nodes hang, the next verdict takes more than half a minute.
const DIAGNOSIS_PATIENCE = 180_000;
const TOPIC = "orders";
const PARTITIONS = 24;
const EXAMPLES = [
  '{"source":"client_A","payload":{"metric":"purchase","amount":"1200","timestamp":"2024/01/01"}}',
  '{"client_id":"client_B","event_type":"click","value":500,"date":"2024-01-15T10:30:00Z"}',
  '[{"origin":"client_C","name":"refund","price":"12.50","ts":1705314600},{"clientId":"client_C","count":"many"},{"client":"client_D","type":"view","quantity":3,"createdAt":1705314600123}]',
];
/// Text that marks a duplicate in the full response.
const DUPLICATE = '"isDuplicate": true';
const FAILING = '{"source":"client_A","payload":{"metric":"purchase","amount":7}}';

let cluster, browser, context, page, moving;
const violations = [];

before(async () => {
  mkdirSync(shots, { recursive: true });
  cluster = await start(binary);
  browser = await launch();
  context = await browser.newContext({ viewport: { width: 1280, height: 860 }, colorScheme: "light", locale: "en-GB" });
  await serveBuild(context);
  page = await context.newPage();
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => violations.push(`script: ${error.message}`));
  page.on("console", (message) => message.text().includes("Content Security Policy") && violations.push(message.text()));
  page.on("request", (request) => request.url().startsWith(cluster.http(1)) || violations.push(`requested ${request.url()}`));
});

after(async () => {
  await moving?.stop();
  await browser?.close();
  await cluster?.stop();
});

async function go(hash) {
  await page.goto(`${cluster.http(1)}/#/${hash}`);
  await page.waitForSelector(".live.live");
}

async function shot(name) {
  await page.screenshot({ path: join(shots, `${name}.png`) });
}

async function submit(json, fail = false) {
  await page.fill("textarea", json);
  await page.setChecked("input[type=checkbox]", fail);
  const answered = page.waitForResponse((response) => response.url().includes("/api/events") && response.request().method() === "POST");
  await page.click("button.primary");
  await (await answered).finished();
  await page.waitForSelector("[data-testid=answer]");
  return page.textContent(".results");
}

/// Returns the rows of a table as text.
async function rows(label) {
  return page.$$eval(`table[aria-label="${label}"] tbody tr`, (found) => found.map((row) => [...row.cells].map((cell) => cell.innerText.trim())));
}

const until = (what, argument) => page.waitForFunction(what, argument, { polling: 50 });

test("an empty cluster explains how to begin", async () => {
  await go("");
  await page.getByText("No backlog").waitFor();
  await go("topics");
  await page.getByText("No topics yet").waitFor();
  await go("groups");
  await page.getByText("No consumer groups yet").waitFor();
  await shot("empty-groups");
});

test("events are processed, rejected, recognised as duplicates or dead-lettered, and the aggregates count them", async () => {
  await go("ingest");
  for (const [json, words] of [[EXAMPLES[0], "1 processed, 0 failed"], [EXAMPLES[1], "1 processed, 0 failed"], [EXAMPLES[2], "2 processed, 1 failed"]]) {
    const answer = await submit(json);
    assert.ok(answer.includes(words), answer);
    assert.ok(!answer.includes(DUPLICATE), answer);
  }
  assert.ok((await submit(EXAMPLES[1])).includes(DUPLICATE), "a duplicate is recognised");
  assert.ok((await submit(FAILING, true)).includes("failed"));
  await submit(EXAMPLES[2]);
  await until(() => document.querySelectorAll('table[aria-label="Aggregates"] tbody tr').length === 4);
  assert.deepEqual(await rows("Aggregates"), [
    ["client_A", "purchase", "1", "1200", "1200", "1200", "1200"],
    ["client_B", "click", "1", "500", "500", "500", "500"],
    ["client_C", "refund", "1", "12.5", "12.5", "12.5", "12.5"],
    ["client_D", "view", "1", "3", "3", "3", "3"],
  ]);
  await shot("ingest-light");
  await page.getByLabel("Client", { exact: true }).fill("client_C");
  await until(() => document.querySelectorAll('table[aria-label="Aggregates"] tbody tr').length === 1);
  await page.getByRole("tab", { name: "Rejected" }).click();
  await page.getByText("is not a number").first().waitFor();
  await page.getByRole("tab", { name: "Dead letters" }).click();
  await page.waitForSelector('table[aria-label="Dead letters"]');
  const [failed] = await rows("Dead letters");
  assert.deepEqual(failed.slice(1, 5), ["client_A", "purchase", "7", "5"]);
});

test("rates, latency and lag are shown while there is traffic", async () => {
  await call("POST", `${cluster.http(1)}/v1/topics`, { name: TOPIC, partitions: PARTITIONS, replicationFactor: 3 });
  moving = traffic(cluster, TOPIC, PARTITIONS);
  await go("");
  await until(() => {
    const stats = [...document.querySelectorAll(".stat")].map((stat) => stat.innerText);
    const number = (name) => Number((stats.find((text) => text.startsWith(name)) ?? "").match(/\n([\d.,]+)/)?.[1]?.replaceAll(",", "") ?? 0);
    return number("Events in") > 0 && number("Events out") > 0 && number("Write p99") > 0 && number("Backlog") > 0;
  });
  await until(() => [...document.querySelectorAll(".stat")].some((stat) => /^Write p99\s+\d[^]*all protocols/.test(stat.innerText)));
  await page.getByRole("link", { name: "analytics" }).waitFor();
});

test("a page that cannot be drawn leaves the others as they are", async () => {
  await page.route("**/search", (route) => route.fulfill({ json: { records: [{ offset: 0 }], cursor: null } }));
  await go("topics");
  await go(`topics/${TOPIC}`);
  await page.getByText("This page cannot be shown").waitFor();
  await page.getByRole("link", { name: "Groups", exact: true }).click();
  await page.getByRole("heading", { name: "Groups" }).first().waitFor();
  await page.unroute("**/search");
});

test("a group shows its members, their partitions and their lag", async () => {
  await go("groups");
  await page.getByRole("link", { name: "notifications" }).click();
  await page.getByText("generation").first().waitFor();
  await until((count) => document.querySelectorAll(".chip").length === count, PARTITIONS);
  await page.getByText(`${TOPIC}-0`).first().waitFor();
  await shot("group-light");
});

test("a killed node is shown, its partitions get new leaders, and it recovers", async () => {
  await go("cluster");
  await until((count) => document.querySelectorAll('[data-node="2"] rect').length >= count, PARTITIONS);
  await shot("cluster-light");
  process.kill(cluster.pid(2), "SIGKILL");
  const killed = performance.now();
  await until(() => /Not responding|Down/.test(document.querySelector('[data-node="2"]')?.textContent ?? ""));
  console.log(`# shown ${Math.round(performance.now() - killed)} ms after the kill`);
  await until(() => document.querySelector(".events")?.textContent.includes("led by node"));
  console.log(`# first election shown ${Math.round(performance.now() - killed)} ms after the kill`);
  await page.emulateMedia({ colorScheme: "dark" });
  await page.waitForTimeout(300);
  await shot("cluster-dark-node-down");
  await until(() => document.querySelector('[data-node="2"]')?.textContent.includes("Serving"));
  await page.emulateMedia({ colorScheme: "light" });
});

test("the demonstration can be started, adjusted and stopped, and survives a killed node", async () => {
  await go("");
  const card = page.locator("section", { has: page.getByRole("heading", { name: "Demonstration" }) });
  const rate = card.getByLabel("Payments per minute", { exact: true });
  await rate.fill("60000");
  await card.getByRole("button", { name: "Start the demonstration" }).press("Enter");
  await card.getByText("Running").waitFor();
  const acknowledged = async () => Number((await card.getByTestId("demo-acknowledged").textContent()).replaceAll(",", ""));
  await until(() => {
    const text = (id) => document.querySelector(`[data-testid=${id}]`)?.textContent ?? "";
    const reads = [...document.querySelectorAll("[data-group] td:nth-child(4)")].map((cell) => Number.parseFloat(cell.textContent));
    return Number(text("demo-achieved").replaceAll(",", "")) > 10_000 && /\d ms|\d s/.test(text("demo-p99")) && reads.length === 3 && reads.every((number) => number > 0);
  });
  await until(() => Number(document.querySelector(".stat .stat-value")?.textContent.match(/^[\d.,]+/)?.[0].replaceAll(",", "")) > 100);
  // The slow group falls behind.
  await until(() => Number.parseFloat(document.querySelector('[data-group="demo.notifications"] td:nth-child(3)')?.textContent.replaceAll(",", "")) > 2_000);
  const [inDemo, inGroups] = await page.$$eval('a[href="#/groups/demo.notifications"]', (links) => links.map((a) => [...a.closest("tr").cells].slice(2, 4).map((cell) => cell.textContent)));
  assert.deepEqual(inDemo, inGroups.toReversed(), "both tables have the same lag and rate");
  await shot("demo-light");
  const slider = card.getByLabel("Payments per minute, slider");
  const before = await rate.inputValue();
  for (let i = 0; i < 5; i += 1) await slider.press("ArrowRight");
  const after = await rate.inputValue();
  assert.ok(Number(after) > Number(before), `${before} to ${after}`);
  await card.getByText(`of ${Number(after).toLocaleString("en")} per minute`).waitFor();

  const other = await context.newPage();
  await other.goto(`${cluster.http(2)}/#/`);
  // The nodes of `dev` control the same demonstration.
  await other.getByRole("button", { name: "Stop the demonstration" }).waitFor({ timeout: PATIENCE });
  await other.close();

  await go("cluster");
  await until(() => document.querySelector('[data-node="3"]')?.textContent.includes("Serving"));
  process.kill(cluster.pid(3), "SIGKILL");
  const killed = performance.now();
  await until(() => /Not responding|Down/.test(document.querySelector('[data-node="3"]')?.textContent ?? ""));
  console.log(`# during the demonstration, shown ${Math.round(performance.now() - killed)} ms after the kill`);
  await go("");
  const then = await acknowledged();
  await page.waitForFunction((then) => Number(document.querySelector("[data-testid=demo-acknowledged]")?.textContent.replaceAll(",", "")) > then + 5_000, then);

  await page.setViewportSize({ width: 390, height: 844 });
  // The page fits a phone once the charts have been redrawn.
  await until(() => document.documentElement.scrollWidth <= innerWidth);
  await card.getByRole("button", { name: "Stop the demonstration" }).click();
  await card.getByText("it was stopped").waitFor();
  await card.getByRole("button", { name: "Start the demonstration" }).waitFor();
  await page.setViewportSize({ width: 1280, height: 860 });
});

test("the page supports light and dark themes, and fits a phone", async () => {
  await go("");
  await page.waitForTimeout(8_000);
  await shot("overview-light");
  await page.emulateMedia({ colorScheme: "dark" });
  await page.waitForTimeout(1_200);
  await shot("overview-dark");
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const dark = await background();
  await page.getByTitle("Theme:").click();
  assert.notEqual(await background(), dark, "the button overrides the theme of the system");
  await page.getByTitle("Theme:").click();
  assert.equal(await background(), dark);
  await page.getByTitle("Theme:").click();
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize({ width: 390, height: 844 });
  for (const hash of ["", "cluster", "topics", `topics/${TOPIC}`, "groups", "groups/notifications", "ingest"]) {
    await go(hash);
    await page.waitForTimeout(1_000);
    const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(wide <= 0, `#/${hash} is ${wide} pixels too wide for a phone`);
    if (["", "cluster", "ingest"].includes(hash)) await shot(`phone-${hash || "overview"}`);
  }
  await page.setViewportSize({ width: 1280, height: 860 });
});

test("the page can be used with the keyboard alone", async () => {
  await go("cluster");
  await page.reload();
  await page.waitForSelector(".paged-row");
  await page.keyboard.press("Tab");
  assert.match(await page.evaluate(() => document.activeElement.textContent), /Skip/);
  await page.locator(".paged-body").focus();
  for (let i = 0; i < 15; i += 1) await page.keyboard.press("ArrowDown");
  await until(() => document.querySelector(".paged-row.focused")?.getAttribute("aria-rowindex") === "16");
  await page.keyboard.press("Enter");
  await until(() => location.hash.startsWith("#/topics/"));
});

test("a cluster whose majority hangs is called neither healthy nor replicated, and then gets its reason", async () => {
  const stat = (label) => page.locator(".stat", { has: page.getByText(label, { exact: true }) });
  await go("");
  await stat("Nodes").getByText("all partitions replicated").waitFor({ timeout: DIAGNOSIS_PATIENCE });
  const frozen = [2, 3].map(cluster.pid);
  for (const pid of frozen) process.kill(pid, "SIGSTOP");
  try {
    await stat("Nodes").getByText("1 of 3").waitFor();
    assert.doesNotMatch(await stat("Nodes").textContent(), /all partitions replicated/);
    await go("cluster");
    assert.doesNotMatch(await stat("Health").textContent(), /Healthy/);
    await stat("Health").getByText("no metadata leader with a majority").waitFor({ timeout: DIAGNOSIS_PATIENCE });
  } finally {
    for (const pid of frozen) process.kill(pid, "SIGCONT");
  }
  await stat("Health").getByText("Healthy", { exact: true }).waitFor({ timeout: DIAGNOSIS_PATIENCE });
});

test("the page reports a gateway that does not respond, and recovers", async () => {
  await go("cluster");
  await page.route("**/v1/live", (route) => route.abort());
  process.kill(cluster.pid(1), "SIGKILL");
  await page.getByText("This gateway does not respond. Reconnecting").waitFor();
  await page.unroute("**/v1/live");
  await page.waitForSelector(".live.live");
  await until(() => document.querySelector(".banner") === null);
});

test("the page sends no requests to other servers and respects its security policy", () => {
  assert.deepEqual(violations, []);
});
