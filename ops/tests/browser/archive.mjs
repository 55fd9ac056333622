// Tests of the tab Archive, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const directory = mkdtempSync(join(tmpdir(), "strandline-archive-"));
const location = join(directory, "archive");
const EVENTS = Array.from({ length: 12 }, (_, day) => ({ client: "shop", metric: "sale", amount: day, time: `2024-01-${10 + day}T10:00:00Z` }));

let cluster, browser, page, http;

before(async () => {
  const config = join(directory, "ingest.toml");
  writeFileSync(config, `[ingest]\npartitions = 3\n[ingest.archive]\nlocation = ${JSON.stringify(location)}\n`);
  process.env.STRANDLINE_INGEST_CONFIG = config;
  cluster = await start(binary, ["--nodes", "1"]);
  http = cluster.http(1);
  browser = await launch();
  page = await openPage(browser);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
  rmSync(directory, { recursive: true, force: true });
});

async function open() {
  await page.goto("about:blank");
  await page.goto(`${http}/#/ingest?tab=archive`);
}

const stat = (label, text) => page.locator(".stat", { hasText: label }).filter({ hasText: text }).waitFor();

async function listed(count) {
  for (const deadline = Date.now() + 30_000; (await call("GET", `${http}/api/events`)).count !== count; await page.waitForTimeout(100)) {
    assert.ok(Date.now() < deadline, `the list does not get ${count} events`);
  }
}

test("details are kept for ever unless the rules say otherwise", async () => {
  await call("POST", `${http}/api/events`, EVENTS);
  await open();
  await stat("Details are kept", "For ever");
  await page.getByText("No archived events").waitFor();
});

test("archived files are listed and downloaded", async () => {
  await call("POST", `${http}/api/rules`, { merge: true, document: { retention: { details: "1s" } } });
  await listed(0);
  await open();
  await stat("Details are kept", "1 second");
  await stat("Archived records", "12");
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Download" }).first().click()]);
  const [line] = readFileSync(await download.path(), "utf8").split("\n");
  assert.equal(JSON.parse(JSON.parse(line).original).client, "shop");
});

test("a period is restored", async () => {
  await page.getByLabel("From").fill("2024-01-11");
  await page.getByRole("button", { name: "Restore events…" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("To (inclusive)").fill("2024-01-13");
  await pictures(page, shots, "archive-restore");
  await dialog.getByRole("button", { name: "Restore" }).click();
  await page.getByRole("table", { name: "Restores" }).getByText("Restored", { exact: true }).waitFor();
  await listed(3);
  await pictures(page, shots, "archive");
});

test("an archive that has gone is shown", async () => {
  renameSync(location, `${location}.moved`);
  await stat("Archive", "Failing");
  await page.getByRole("status").getByText("there is no archive at").waitFor();
  await pictures(page, shots, "archive-failing");
  assert.deepEqual(page.violations, []);
});
