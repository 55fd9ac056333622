// Tests of the page Schemas and of decoded records, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { call, orderSchemas, register, serveBuild, start } from "./cluster.mjs";
import { launch } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const PATIENCE = 30_000;
const MARKUP = "<img src=x onerror=alert(1)>";
const ODD_SUBJECT = `${MARKUP} a/b?c#d%41&é`;
const BIG = "9007199254740993";

let cluster, browser, page, http, orders;
const violations = [];

before(async () => {
  mkdirSync(shots, { recursive: true });
  cluster = await start(binary, ["--nodes", "1"]);
  http = cluster.http(1);
  browser = await launch();
  page = await browser.newPage({ viewport: { width: 1280, height: 860 }, colorScheme: "light", locale: "en-GB" });
  await serveBuild(page.context());
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => violations.push(`script: ${error.message}`));
  page.on("console", (message) => message.text().includes("Content Security Policy") && violations.push(message.text()));
  page.on("request", (request) => request.url().startsWith(http) || violations.push(`requested ${request.url()}`));
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

/// Loads the page anew, so that it shows what was registered just before.
async function go(hash) {
  await page.goto("about:blank");
  await page.goto(`${http}/#/${hash}`);
  await page.waitForSelector(".live.live");
}

const shot = (name) => page.screenshot({ path: join(shots, `${name}.png`), fullPage: true });
const until = (what, argument) => page.waitForFunction(what, argument, { polling: 50 });
const texts = async (selector) => (await page.locator(selector).allTextContents()).map((text) => text.trim());
const stat = (label, text) => page.locator(".stat", { hasText: label }).filter({ hasText: text }).waitFor();
const rowCount = (count) => page.waitForSelector(`.paged[aria-rowcount="${count}"]`);
const row = (name) => page.locator(".paged-row", { has: page.getByRole("link", { name, exact: true }) });
const version = (number) => page.getByLabel("Schema", { exact: true }).getByText(`Version ${number}`, { exact: true }).waitFor();

test("an empty registry explains how to begin", async () => {
  await go("schemas");
  await page.getByText(`schema.registry.url=${http}`).waitFor();
  await stat("Compatibility", "BACKWARD");
  await shot("schemas-empty");
  await go("schemas/nothing");
  await page.getByText("This subject does not exist").waitFor();
  await go("schemas?id=99");
  await page.getByText("Schema 99 does not exist").waitFor();
});

test("two versions stand side by side, with their differences marked", async () => {
  orders = await orderSchemas(http);
  await go("schemas/orders-value");
  await page.getByText("2 lines added, 1 removed").waitFor();
  assert.deepEqual(await texts(".diff del"), ['{"name": "quantity", "type": "int"},']);
  assert.deepEqual(await texts(".diff ins"), ['{"name": "quantity", "type": "long"},', '{"name": "note", "type": ["null", "string"], "default": null}']);
  assert.deepEqual(await texts(".diff mark"), ["int", "long"]);
  await stat("Compatibility", "inherited");
  await page.getByRole("list", { name: "References" }).getByRole("link").waitFor();
  await shot("schemas-versions-light");
  await page.getByLabel("Compare with").selectOption("none");
  await page.waitForSelector(".diff.single");
  await page.getByRole("combobox", { name: "Version" }).selectOption("1");
  await version(1);
  await page.getByLabel("Compare with").selectOption("2");
  await version(2);
  await page.reload();
  await page.getByText("2 lines added, 1 removed").waitFor();
});

test("references and topics are links in both directions", async () => {
  await go("schemas/orders-value");
  await page.getByRole("link", { name: "money, version 1" }).click();
  await page.getByRole("list", { name: "Referring versions" }).getByRole("link", { name: "orders-value, version 1" }).click();
  await version(1);
  await page.getByRole("link", { name: "orders", exact: true }).click();
  await page.getByRole("tab", { name: "Records" }).waitFor();
  await page.getByRole("link", { name: "orders-value" }).click();
  await version(2);
});

test("records are decoded, link to their schema, and say why they are not", async () => {
  await register(http, "orders-key", { type: "record", name: "Key", fields: [{ name: "shop", type: "int" }] });
  const value = `{"id":${BIG},"customer":"${MARKUP}","quantity":2,"total":{"cents":1250,"currency":"EUR"}}`;
  const body = `{"key":{"shop":4},"keySchema":{"version":1},"value":${value},"valueSchema":{"id":${orders[0]}}}
    {"value":"AAAAA+f/","valueEncoding":"base64"} {"key":"plain","value":"text"}`;
  assert.ok((await fetch(`${http}/v1/topics/orders/records`, { method: "POST", body })).ok);
  await go("topics/orders?start=oldest");
  await until(() => document.querySelectorAll(".record").length === 3);
  assert.deepEqual(await texts(".record .key"), ['{"shop":4}', "no key", "plain"]);
  assert.deepEqual(await texts(".record .value"), [`schema ${orders[0]}${value}`, "not decoded00 00 00 03 e7 ff", 'no schema"text"']);
  await page.locator(".record").nth(1).click();
  await page.getByText(/Value not decoded:.*999/).waitFor();
  await page.locator(".record").first().click();
  await shot("records-decoded");
  await page.getByLabel("Filter").fill(`key.shop=4 value.id=${BIG}`);
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByText("1 match.").waitFor();
  await page.locator(".record").click();
  await page.getByRole("link", { name: `schema ${orders[0]}`, exact: true }).click();
  await version(1);
  await page.goBack();
  await page.getByRole("tab", { name: "Records" }).waitFor();
});

test("records are shown as they are stored while the registry fails, and its page says why", async () => {
  const decoding = (url) => url.pathname.endsWith("/search");
  const subjects = (url) => url.pathname.startsWith("/subjects");
  await page.route(decoding, async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), schemaError: "no majority" } }));
  await page.route(subjects, (route) => route.fulfill({ status: 500, json: { error_code: 50001, message: "no majority" } }));
  await go("topics/orders");
  await page.getByText("Shown as stored: no majority").waitFor();
  assert.equal(await page.locator(".record").count(), 3);
  for (const hash of ["schemas", "schemas/orders-value"]) {
    await go(hash);
    await page.getByRole("alert").getByText("No majority").waitFor();
  }
  await page.unrouteAll();
});

test("settings, modes, contexts and deleted versions are shown", async () => {
  const proto = (field) => `syntax = "proto3"; message Parcel { int32 grams = 1; ${field} }`;
  await register(http, "parcels", proto(""), { schemaType: "PROTOBUF" });
  await register(http, "parcels", proto("string to = 2;"), { schemaType: "PROTOBUF", metadata: { properties: { owner: "post" } } });
  await call("DELETE", `${http}/subjects/parcels/versions/1`);
  await call("PUT", `${http}/config/parcels`, { compatibility: "FORWARD_TRANSITIVE", compatibilityGroup: "major" });
  await call("PUT", `${http}/mode/parcels`, { mode: "READONLY" });
  await go("schemas/parcels");
  await stat("FORWARD_TRANSITIVE", "set for this subject");
  await stat("Mode", "READONLY");
  await stat("Versions", "and 1 deleted");
  await page.locator(".diff-head").getByText("deleted").waitFor();
  await page.locator("ins", { hasText: "string to = 2;" }).waitFor();
  await page.locator("ins", { hasText: '"owner": "post"' }).waitFor();
  await page.locator(".settings", { hasText: "major" }).waitFor();
  await page.emulateMedia({ colorScheme: "dark" });
  await shot("schemas-versions-dark");
  await page.emulateMedia({ colorScheme: "light" });

  await register(http, "retired", '"int"');
  await call("DELETE", `${http}/subjects/retired`);
  await register(http, ":.test:orders-value", '{"type":"string"}', { schemaType: "JSON" });
  await go("schemas");
  await rowCount(4);
  await page.getByLabel("Show deleted").click();
  await row("retired").getByText("deleted").click();
  await version(1);
  await page.goBack();
  await page.getByLabel("Context").selectOption(".test");
  await rowCount(1);
  await row("orders-value").getByText("JSON Schema").click();
  await page.locator(".diff", { hasText: '"type": "string"' }).waitFor();

  // Only a guid leads from a record to another context.
  const headers = { "Confluent-Accept-Unknown-Properties": "true" };
  const { guid } = await (await fetch(`${http}/subjects/:.test:orders-value/versions/1`, { headers })).json();
  await call("POST", `${http}/v1/topics/orders/records`, { value: "by guid", valueSchema: { guid } });
  await go("topics/orders");
  await page.locator(".record", { hasText: "by guid" }).click();
  await page.getByRole("link", { name: "schema 1" }).click();
  await page.locator(".crumbs", { hasText: ".test / orders-value" }).waitFor();
});

test("many subjects are scrolled, searched and opened with the keyboard", async () => {
  let id;
  for (let i = 0; i < 60; i += 1) id = await register(http, `sensor-${String(i).padStart(2, "0")}-value`, '"double"');
  await go("schemas");
  await rowCount(64);
  await row("sensor-11-value").getByText("Avro").waitFor();
  await shot("schemas-list");
  assert.ok((await page.locator(".paged-row").count()) < 30);
  await page.locator(".paged-body").press("End");
  await row("sensor-59-value").getByText("Avro").waitFor();
  await page.getByRole("searchbox").pressSequentially("SOR-4");
  await rowCount(10);
  await page.locator(".paged-body").press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.locator(".crumbs", { hasText: "sensor-41-value" }).waitFor();
  await page.goBack();
  await rowCount(10);
  await page.getByRole("searchbox").fill("no such");
  await page.getByText("No matching subjects").waitFor();
  await page.getByRole("searchbox").fill(String(id));
  await page.getByRole("link", { name: "sensor-59-value, version 1" }).waitFor();
});

test("names and schemas stay text, numbers keep their digits, and unchanged lines are folded", async () => {
  const properties = Array.from({ length: 1_500 }, (_, i) => `"p${i}":{"type":"string"}`).join(",");
  const schema = (title, maximum) => `{"title":"${title}","properties":{${properties}},"maximum":${maximum}}`;
  await call("PUT", `${http}/config/${encodeURIComponent(ODD_SUBJECT)}`, { compatibility: "NONE" });
  await register(http, ODD_SUBJECT, schema("a", 1), { schemaType: "JSON" });
  await register(http, ODD_SUBJECT, schema(MARKUP, BIG), { schemaType: "JSON" });
  await go("schemas");
  await page.getByRole("link", { name: ODD_SUBJECT }).click();
  await version(2);
  assert.deepEqual(await texts(".crumbs strong"), [ODD_SUBJECT]);
  assert.deepEqual(await texts(".diff ins"), [`"title": "${MARKUP}",`, `"maximum": ${BIG}`]);
  assert.equal(await page.locator("main img").count(), 0);
  await page.getByRole("button", { name: "Show 1,490 unchanged lines" }).press("Enter");
  await page.getByRole("button", { name: "Show more" }).press("Enter");
  await page.locator("ins", { hasText: BIG }).waitFor();
});

test("the pages fit a phone", async () => {
  await page.setViewportSize({ width: 390, height: 844 });
  const pages = [["list", "schemas", ".paged-row"], ["versions", "schemas/orders-value", "ins"], ["settings", "schemas/parcels", ".settings"], ["odd", `schemas/${encodeURIComponent(ODD_SUBJECT)}`, "ins"], ["records", "topics/orders", ".related"]];
  for (const [name, hash, selector] of pages) {
    await go(hash);
    await page.waitForSelector(selector);
    const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(wide <= 0, `#/${hash} is ${wide} pixels too wide for a phone`);
    await shot(`phone-schemas-${name}`);
  }
});

test("the page sends no requests to other servers and respects its security policy", () => {
  assert.deepEqual(violations, []);
});
