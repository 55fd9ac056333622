// Tests of the page Links, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);

let old, cluster, browser, page;

before(async () => {
  old = await start(binary, ["--nodes", "1"]);
  cluster = await start(binary, ["--nodes", "1"]);
  browser = await launch();
  page = await openPage(browser);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
  await old?.stop();
});

const row = (table, name) => page.getByRole("table", { name: table }).getByRole("row").filter({ hasText: name });

test("a cluster without links names the commands that make one", async () => {
  await page.goto(cluster.http(1));
  await page.getByRole("link", { name: "Links" }).click();
  await page.getByText("strandline migrate check").waitFor();
});

test("a move shows its topics and groups, and follows the cutover", async () => {
  for (const name of ["orders", "payments", "audit"]) {
    await call("POST", `${old.http(1)}/v1/topics`, { name, partitions: 3 });
    await call("POST", `${old.http(1)}/v1/topics/${name}/records`, Array.from({ length: 900 }, (_, value) => ({ value, partition: value % 3 })));
  }
  await old.run("group", "reset", "billing", "--topic", "orders", "--to", "earliest", "--create");
  await cluster.run("migrate", "start", "--from", old.kafka);
  await row("Topics of kafka", "orders").filter({ hasText: "copying" }).waitFor();
  await row("Groups of kafka", "billing").filter({ hasText: "there" }).waitFor();
  await cluster.run("migrate", "verify", "--all", "orders");
  await cluster.run("migrate", "cutover", "orders", "--quiet", "200ms");
  await row("Topics of kafka", "orders").filter({ hasText: "open" }).filter({ hasText: "100 %" }).waitFor();
});

test("a topic that has stopped needs attention", async () => {
  await old.run("topic", "delete", "audit");
  await page.locator(".findings li", { hasText: "audit" }).filter({ hasText: "deleted" }).waitFor();
  await page.locator(".stat", { hasText: "Stopped" }).waitFor();
  await pictures(page, shots, "links");
});

test("a topic opens with the offsets of its partitions", async () => {
  await page.getByRole("link", { name: "payments" }).click();
  await row("Partitions", "300").nth(2).waitFor();
  await pictures(page, shots, "links-topic");
  assert.deepEqual(page.violations, []);
});
