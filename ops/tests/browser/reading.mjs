// Tests that the dashboard shows what is there: decoders, unusual names and texts, and a cluster that is slow. Started by `run`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const NAME = "production-eu";
/// 2^53 + 1, which a double cannot hold.
const BIG = "9007199254740993";

let cluster, browser, page, http;

const stored = (key_hex, value_hex) => ({ key: null, key_hex, value: null, value_hex });
const column = (name, texts) => page.waitForFunction(([name, texts]) => [...document.querySelectorAll(`.record .${name}`)].map((cell) => cell.textContent).join("|") === texts, [name, texts.join("|")]);

async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
}

async function fill(topic, events) {
  await call("POST", `${http}/v1/topics`, { name: topic, partitions: 1 });
  await call("POST", `${http}/v1/topics/${topic}/records`, events);
}

before(async () => {
  cluster = await start(binary, ["--nodes", "3"], ["--cluster-name", NAME]);
  http = cluster.http(1);
  browser = await launch();
  page = await openPage(browser);
});

afterEach((context) => assert.deepEqual(page.violations.splice(0), [], context.name));

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("each page and its title have the name of the cluster", async () => {
  for (const [hash, title] of [["", "Overview"], ["topics", "Topics"], ["access", "Access"]]) {
    await go(hash);
    await page.getByRole("banner").getByText(NAME).waitFor();
    await page.waitForFunction((title) => document.title === title, `${NAME} · ${title} · Strandline`);
  }
});

test("the list, its link, its filter and its download have the chosen decoders", async () => {
  await fill("counts", [stored("0000000000000007", "81a16e01"), stored("0020000000000001", "81a16ecf0020000000000001"), { key: "abc", value: { n: 1 } }]);
  await go("topics/counts?start=oldest");
  await page.getByLabel("Key decoder").selectOption("int64");
  await page.getByLabel("Value decoder").selectOption("msgpack");
  await page.reload();
  await column("key", ["7", BIG, "not decodedabc"]);
  await column("value", ['{"n":1}', `{"n":${BIG}}`, 'not decoded{"n":1}']);
  await page.locator(".record").nth(1).click();
  await page.locator(".record").nth(2).click();
  await page.getByText("its length is 3, not 8 bytes").waitFor();
  await page.locator("pre", { hasText: `"n": ${BIG}` }).waitFor();
  await pictures(page, shots, "records-decoders");
  assert.match(await page.getByRole("link", { name: "Link to offset 1" }).getAttribute("href"), /offset=1&keyDecoder=int64&valueDecoder=msgpack$/);

  await page.getByLabel("Filter").fill(`value.n=${BIG}`);
  await page.keyboard.press("Enter");
  await column("key", [BIG]);
  const [file] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Download all" }).click()]);
  const line = readFileSync(await file.path(), "utf8");
  assert.ok(line.includes(`"key":${BIG},"keyDecoder":"int64","value":{"n":${BIG}},"valueDecoder":"msgpack"`), line);
});

test("a UUID and Protobuf need no registry", async () => {
  await fill("messages", [stored("123e4567e89b12d3a456426614174000", "089601120774657374696e671a03089601")]);
  await go("topics/messages?keyDecoder=uuid&valueDecoder=protobuf");
  await column("key", ["123e4567-e89b-12d3-a456-426614174000"]);
  await column("value", ['{"1":150,"2":"testing","3":{"1":150}}']);
});

test("a text cannot reorder its line, and no row is blank", async () => {
  await fill("texts", [{ key: "", value: "", valueEncoding: "text" }, { key: " ", value: "\u202egnp.exe", valueEncoding: "text" }]);
  await go("topics/texts?start=oldest");
  await column("key", ["empty", "blank characters"]);
  await column("value", ["empty", "⟨U+202E⟩gnp.exe"]);
  await page.locator(".record").last().click();
  await page.locator("pre", { hasText: "⟨U+202E⟩gnp.exe" }).waitFor();
  await pictures(page, shots, "records-texts");
});

test("groups and queues that are named with dots have pages", async () => {
  await cluster.run("consume", "texts", "--group", ".", "--exit-at-end");
  await go("groups/.");
  await page.getByRole("link", { name: "texts" }).first().waitFor();
  await cluster.run("queue", "create", "dots", "..", "--partitions", "1");
  await go("queues/dots/..?tab=dead");
  await page.getByText("No dead letter waits").waitFor();
  assert.equal(await page.getByRole("alert").count(), 0);
});

test("a quota in bits is refused", async () => {
  await go("access?tab=quotas");
  await page.getByRole("button", { name: "New quota" }).click();
  const rate = page.getByRole("dialog").getByPlaceholder("not set").first();
  await rate.fill("80 Mb/s");
  await page.getByText("This unit means bits").waitFor();
  await rate.fill("80 MB/s");
  await page.getByText("80 MB/s at each node").waitFor();
});

test("no node can stop while another one is shown as failed", async () => {
  await go("cluster");
  const allCanStop = () => page.waitForFunction(() => [...document.querySelectorAll(".node")].filter((node) => node.textContent.includes("can stopyes")).length === 3, null, { timeout: 120_000 });
  await allCanStop();
  await pictures(page, shots, "cluster-named");
  await page.evaluate(() => {
    const nodes = document.querySelector(".nodes");
    window.wrong = [];
    const look = () => /Not responding|Down/.test(nodes.textContent) && nodes.textContent.includes("can stopyes") && window.wrong.push(nodes.textContent);
    new window.MutationObserver(look).observe(nodes, { subtree: true, childList: true, characterData: true });
  });
  const frozen = cluster.pid(3);
  process.kill(frozen, "SIGSTOP");
  try {
    await page.locator('[data-node="3"]', { hasText: /Not responding|Down/ }).waitFor();
    await page.locator('[data-node="1"]', { hasText: "can stopno" }).waitFor({ timeout: 120_000 });
    assert.deepEqual(await page.evaluate(() => window.wrong), []);
  } finally {
    process.kill(frozen, "SIGCONT");
  }
  await allCanStop();
});
