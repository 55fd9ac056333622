// Tests of the changes that the dashboard makes, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, afterEach, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, logIn, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";
const GROUP = `billing/${MARKUP}`;
const GROUP_PATH = `/v1/groups/${encodeURIComponent(GROUP)}`;
const PASSWORD = "tr0ub4dor & 3";
const DAY_MS = 86_400_000;
/// The time of the first of the 100 records in `orders`. They are a day apart, and the last is 12 hours old.
const FIRST_MS = Date.now() - 99.5 * DAY_MS;

let cluster, browser, admin, program;
const pages = [];

before(async () => {
  cluster = await start(binary, ["--secure", "--nodes", "1"]);
  browser = await launch();
  program = (await browser.newContext({ ignoreHTTPSErrors: true })).request;
  admin = await session(cluster.login());
  await api("POST", "/v1/topics", { name: "orders", partitions: 2, configs: { "retention.ms": "-1" } });
  const record = (_, n) => ({ key: `customer-${n % 7}`, partition: n % 2, timestamp: FIRST_MS + n * DAY_MS, value: { order: n } });
  await api("POST", "/v1/topics/orders/records", Array.from({ length: 100 }, record));
  await api("POST", `${GROUP_PATH}/reset`, { topic: "orders", to: { offset: 30 } });
});

afterEach(async (context) => {
  // A failed test must not leave its dialogue to the next one.
  if (await admin.locator("dialog").count()) await admin.reload();
  assert.deepEqual(pages.flatMap((page) => page.violations.splice(0)), [], context.name);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

/// A page on which this user has logged in. `page.refused` collects the requests that were answered with 403.
async function session(login) {
  const page = await openPage(browser, { timezoneId: "UTC" });
  pages.push(page);
  page.refused = [];
  page.on("response", (response) => response.status() === 403 && page.refused.push(new URL(response.url()).pathname));
  await page.goto(cluster.http(1));
  await logIn(page, login);
  await page.locator("nav a").first().waitFor();
  return page;
}

function send(method, path, data, { user, password } = cluster.login()) {
  const authorization = `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`;
  return program.fetch(cluster.http(1) + path, { method, data, headers: { authorization } });
}

/// A request of the administrator that must succeed.
async function api(method, path, data) {
  const response = await send(method, path, data);
  const text = await response.text();
  assert.ok(response.ok(), `${method} ${path}: ${text}`);
  return text === "" ? null : JSON.parse(text);
}

/// Adds a user with rights such as "read topic orders".
async function addUser(user, ...rights) {
  await api("POST", "/v1/users", { name: user, password: PASSWORD });
  const rules = rights.map((right) => right.split(" ")).map(([operation, resource, name]) => ({ principal: `User:${user}`, permission: "allow", operation, resource, name }));
  await api("POST", "/v1/acls", { rules });
  return { user, password: PASSWORD };
}

const go = (page, ...parts) => page.goto(`${cluster.http(1)}/#/${parts.map(encodeURIComponent).join("/")}`);
const button = (where, name) => where.getByRole("button", { name, exact: true });
const field = (where, label) => where.getByLabel(label, { exact: true });
const says = (where, text) => where.getByText(text).first().waitFor();
const loses = (dialog, text) => dialog.locator(".losses li", { hasText: text }).waitFor();
const shot = (page, name) => pictures(page, shots, `admin-${name}`);
const links = (page) => page.locator("nav a").allTextContents();

/// Presses a button, once the user's rights allow it, and returns its dialogue.
async function open(page, name) {
  await button(page, name).click();
  return page.getByRole("dialog");
}

/// Makes the change of a dialogue, which needs the text `typed` if that is given, and waits for the announcement.
async function confirm(dialog, announced, typed) {
  const submit = dialog.locator("[type=submit]");
  if (typed !== undefined) {
    await dialog.getByLabel("to confirm").fill(`${typed}x`);
    assert.ok(await submit.isDisabled());
    await dialog.getByLabel("to confirm").fill(typed);
  }
  await submit.click();
  if (announced !== undefined) await says(dialog.page().locator(".announcements"), announced);
}

test("a topic is created with the keyboard alone, and mistakes are explained", async () => {
  await go(admin, "topics");
  await button(admin, "New topic").focus();
  await admin.keyboard.press("Enter");
  const dialog = admin.getByRole("dialog", { name: "Create a topic" });
  await admin.keyboard.type(MARKUP);
  await says(dialog, "Use 1 to 249 letters");
  await admin.keyboard.press("Escape");
  await admin.waitForFunction(() => document.activeElement.textContent === "New topic");
  await admin.keyboard.press("Enter");
  for (const text of ["returns", "2", "9", "retention.ms=-1"]) {
    await admin.keyboard.type(text);
    await admin.keyboard.press("Tab");
  }
  // From Cancel to the button that creates.
  await admin.keyboard.press("Tab");
  await admin.keyboard.press("Enter");
  await dialog.getByRole("alert").waitFor();
  await shot(admin, "create");
  await field(dialog, "Replicas").fill("1");
  await admin.keyboard.press("Enter");
  await says(admin, "Created topic returns.");
  const { partitions, configs } = await api("GET", "/v1/topics/returns");
  assert.deepEqual([partitions.length, configs["retention.ms"]], [2, "-1"]);
});

test("a record is produced as it was typed", async () => {
  await api("POST", "/v1/topics", { name: "prices", partitions: 2, configs: { "cleanup.policy": "compact" } });
  await go(admin, "topics", "prices");
  let dialog = await open(admin, "Produce a record");
  await field(dialog, "Key").fill(MARKUP);
  await field(dialog, "Partition").fill("1");
  await field(dialog, "Value").fill('1,"partition":0');
  await says(dialog, "Not valid JSON");
  const value = `{"id":12345678901234567890,"note":"${MARKUP}"}`;
  await field(dialog, "Value").fill(value);
  await field(dialog, "Headers").fill("source: http://shop");
  await shot(admin, "produce");
  await confirm(dialog, "offset 0 of partition 1");
  await says(admin.locator(".record"), "12345678901234567890");
  const stored = await (await send("GET", "/v1/topics/prices/records?partition=1")).text();
  assert.ok(stored.includes(value) && stored.includes('"source":"http://shop"'), stored);
  await shot(admin, "topic");

  dialog = await open(admin, "Produce a record");
  await field(dialog, "Key").fill(MARKUP);
  await field(dialog, "Partition").fill("1");
  await field(dialog, "Format").selectOption("none");
  await loses(dialog, `deletes the earlier ones with the key ${MARKUP}`);
  await confirm(dialog, "offset 1 of partition 1");
  await says(admin.locator(".record"), "tombstone");
});

test("a reset shows what is skipped or read again, and commits that", async () => {
  const committed = async () => (await api("GET", `${GROUP_PATH}/offsets`)).offsets.map(({ offset }) => offset);
  await go(admin, "groups", GROUP);
  let dialog = await open(admin, "Reset offsets");
  await loses(dialog, "reads 60 records again");
  await field(dialog, "Reset to").selectOption("latest");
  await loses(dialog, "Skips 40 records");
  await field(dialog, "Reset to").selectOption("time");
  await field(dialog, "Local time").fill(new Date(FIRST_MS + 69.5 * DAY_MS).toISOString().slice(0, 16));
  await loses(dialog, "Skips 10 records");
  await shot(admin, "reset");
  assert.deepEqual(await committed(), [30, 30]);
  await confirm(dialog, "in 2 partitions of orders", GROUP);
  assert.deepEqual(await committed(), [35, 35]);

  dialog = await open(admin, "Reset offsets");
  await field(dialog, "Reset to").selectOption("offset");
  await field(dialog, "Offset").fill("10");
  await field(dialog, "Partition").fill("1");
  await loses(dialog, "reads 25 records again");
  await confirm(dialog, "in 1 partition of orders");
  assert.deepEqual(await committed(), [35, 10]);

  const { path } = await api("POST", `${GROUP_PATH}/consumers`, { topics: ["orders"] });
  await api("GET", `${path}/records?max=1&wait_ms=10000`);
  await admin.getByTitle("The group has 1 member; stop its consumers first").waitFor();
  await api("DELETE", path);
});

test("a user without rights sees why, and gets no errors", async () => {
  const page = await session(await addUser("reader", "read topic orders", "describe topic prices", "describe group *", "create topic mine"));
  assert.deepEqual(await links(page), ["Topics", "Groups", "Queues", "Schemas"]);
  const dialog = await open(page, "New topic");
  await field(dialog, "Name").fill("theirs");
  await says(dialog, "You need the permission create on topic theirs");
  await field(dialog, "Name").fill("mine");
  await confirm(dialog, "Created topic mine.");
  // The right to create a topic is not the right to see it.
  await says(page, "may not describe topic mine");
  page.refused.length = 0;

  await go(page, "topics");
  await page.getByRole("link", { name: "orders" }).click();
  await page.locator(".record").first().waitFor();
  for (const [name, right] of [["Produce a record", "write"], ["Change settings", "alter-configs"], ["Add partitions", "alter"], ["Delete topic", "delete"]]) {
    await button(page, name).press("Enter");
    await says(page.locator(".announcements"), `You need the permission ${right} on topic orders`);
    assert.ok(await button(page, name).isDisabled());
  }
  await shot(page, "reader");
  await page.getByLabel("Filter").fill("value.order=42");
  await page.keyboard.press("Enter");
  await says(page.getByTestId("progress"), "1 match");
  await go(page, "topics", "prices");
  await says(page, "You may not read this topic");
  await go(page, "groups");
  await page.getByRole("link", { name: GROUP }).click();
  await page.getByTitle(`You need the permission read on group ${GROUP}`).and(page.getByRole("button", { name: "Reset offsets" })).waitFor();
  await go(page, "access");
  await says(page, "You may not describe the cluster");
  assert.deepEqual([page.refused, await page.getByRole("alert").count()], [[], 0]);
  // The page's buttons are not what protects the cluster.
  assert.equal(await page.evaluate(async () => (await fetch("/v1/topics/orders", { method: "DELETE" })).status), 403);
  assert.equal(await page.evaluate(async () => (await fetch("/v1/topics/prices/search", { method: "POST", body: "{}" })).status), 403);
  await page.close();
});

test("a tenant gets the ingest page alone", async () => {
  await api("POST", "/api/rules", { merge: true, document: { tenants: { from_login: true } } });
  const page = await session(await addUser("acme", "read topic ingest.tenant", "write topic ingest.tenant"));
  await page.getByRole("tab", { name: "Aggregates" }).waitFor();
  await page.locator(".stat", { hasText: "Processed" }).first().getByText("0", { exact: true }).waitFor();
  await shot(page, "tenant");
  assert.deepEqual([await links(page), await page.getByRole("alert").count()], [["Ingest"], 0]);
  await page.close();
});

test("a user who may not read events gets the part of the ingest page that is allowed", async () => {
  for (const [user, right, allowed] of [["sender", "write topic ingest.tenant", "Submit"], ["editor", "read topic ingest.rules", "Try and save…"]]) {
    const page = await session(await addUser(user, right));
    await button(page, allowed).waitFor();
    await page.getByText("Ingested events are not visible to you").waitFor();
    assert.deepEqual([page.refused, await page.getByRole("alert").count()], [[], 0], user);
    await page.close();
  }
});

test("settings that delete records say how many", async () => {
  await go(admin, "topics", "orders");
  let dialog = await open(admin, "Change settings");
  await field(dialog, "retention.ms").fill("1s");
  await loses(dialog, "older than 1 second will be deleted");
  assert.equal(await button(dialog, "Save settings").isEnabled(), false);
  await field(dialog, "retention.ms").fill(String(30 * DAY_MS));
  await loses(dialog, /older than 30 days will be deleted: now 70 of 100 records \([\d.]+ kB\)/);
  await loses(dialog, `1 group reads it: ${GROUP}`);
  await shot(admin, "settings");
  await field(dialog, "retention.ms").fill("-1");
  await field(dialog, "Another setting").selectOption("cleanup.policy");
  await button(dialog, "Add").click();
  await field(dialog, "cleanup.policy").fill("compact");
  await loses(dialog, "only the newest record of each key, out of 100 records");
  await confirm(dialog, "Changed 1 setting", "orders");

  dialog = await open(admin, "Change settings");
  await button(dialog, "Use the default of cleanup.policy").click();
  await field(dialog, "Another setting").selectOption("max.message.bytes");
  await button(dialog, "Add").click();
  await field(dialog, "max.message.bytes").fill(MARKUP);
  await confirm(dialog);
  await says(dialog.getByRole("alert"), "max.message.bytes");
  await field(dialog, "max.message.bytes").fill("4096");
  await confirm(dialog, "Changed 2 settings");
  const { configs } = await api("GET", "/v1/topics/orders");
  assert.deepEqual([configs["cleanup.policy"], configs["max.message.bytes"], configs["retention.ms"]], [undefined, "4096", "-1"]);
});

test("partitions are added, and a lost answer is shown as unknown", async () => {
  await go(admin, "topics", "orders");
  let dialog = await open(admin, "Add partitions");
  await loses(dialog, "cannot be removed");
  await confirm(dialog, "has 3 partitions now");
  await admin.locator("select option", { hasText: /^2$/ }).waitFor({ state: "attached" });

  dialog = await open(admin, "Add partitions");
  await admin.route("**/orders/partitions", async (route) => (await route.fetch(), route.abort("timedout")), { times: 1 });
  await confirm(dialog);
  await says(dialog, "The outcome is unknown.");
  await shot(admin, "unknown");
  await button(dialog, "Close").click();
  assert.equal((await api("GET", "/v1/topics/orders")).partitions.length, 4);
});

test("a deletion names records, bytes, readers and the ingest pipeline", async () => {
  await api("POST", "/api/events", { client: "a", metric: "m", amount: 1 });
  await go(admin, "topics", "ingest.events");
  let dialog = await open(admin, "Delete topic");
  await loses(dialog, "the accepted events of all tenants");
  await button(dialog, "Cancel").click();

  await go(admin, "topics", "orders");
  await says(admin.locator(".crumbs"), "orders");
  dialog = await open(admin, "Delete topic");
  await loses(dialog, /Deletes 100 records \([\d.]+ kB\) in 4 partitions/);
  await loses(dialog, `${GROUP} (idle, 55 unread)`);
  await shot(admin, "delete");
  await confirm(dialog, "Deleted topic orders.", "orders");
  assert.equal((await send("GET", "/v1/topics/orders")).status(), 404);
});

test("users and ACLs are added, changed and removed", async () => {
  const user = `eve/${MARKUP}`;
  const rights = async (password) => {
    const response = await send("GET", "/v1/me?topic=shop.orders", undefined, { user, password });
    return response.ok() ? (await response.json()).topic : response.status();
  };
  await admin.getByRole("link", { name: "Access" }).click();
  let dialog = await open(admin, "New user");
  await field(dialog, "Name").fill(user);
  await field(dialog, "Password").fill(PASSWORD);
  await field(dialog, "Repeat the password").fill("other");
  await says(dialog, "The passwords differ");
  await field(dialog, "Repeat the password").fill(PASSWORD);
  await shot(admin, "user");
  await confirm(dialog, `Added user ${user}.`);
  assert.deepEqual(await rights(PASSWORD), []);

  dialog = await open(admin, "New ACL");
  await field(dialog, "User").fill(user);
  await field(dialog, "Name").fill("shop.*");
  for (const operation of ["read", "write"]) await field(dialog, operation).check();
  await shot(admin, "rule");
  await confirm(dialog, "Added 2 ACLs");
  assert.deepEqual(await rights(PASSWORD), ["read", "write", "describe"]);
  const remove = `Remove the ACL: allow ${user} write on topic shop.*`;
  await button(admin, remove).waitFor();
  await shot(admin, "access");
  await confirm(await open(admin, remove), "Removed the ACL");

  dialog = await open(admin, `New password for ${user}`);
  await button(dialog, "Generate").click();
  const password = await field(dialog, "Password").inputValue();
  await confirm(dialog, "Changed the password");
  assert.deepEqual([await rights(PASSWORD), await rights(password)], [401, ["read", "describe"]]);
  assert.ok(!(await admin.content()).includes(password));

  dialog = await open(admin, `Delete user ${user}`);
  await loses(dialog, "Removes 1 ACL: read on topic shop.*");
  await confirm(dialog, "and 1 ACL", user);
  assert.equal(await rights(password), 401);
});

test("an administrator is warned before locking out or deleting the own user", async () => {
  const page = await session(await addUser("olga", "alter cluster", "describe cluster"));
  await go(page, "access");
  let dialog = await open(page, "New password for olga");
  await button(dialog, "Generate").click();
  await loses(dialog, "log in again with the new password");
  const password = await field(dialog, "Password").inputValue();
  await confirm(dialog);
  await button(page, "Log in").waitFor();
  await logIn(page, { user: "olga", password });
  await page.getByRole("link", { name: "Access" }).click();

  dialog = await open(page, "New ACL");
  await field(dialog, "User").fill("*");
  await field(dialog, "Permission").selectOption("deny");
  await field(dialog, "Resource").selectOption("cluster");
  await field(dialog, "all").check();
  await loses(dialog, "You lock yourself out");
  await button(dialog, "Cancel").click();
  dialog = await open(page, "Delete user olga");
  await loses(dialog, "This is your own user");
  await shot(page, "own-user");
  await button(dialog, "Cancel").click();
  dialog = await open(page, "Remove the ACL: allow olga alter on the cluster");
  await loses(dialog, "You lock yourself out");
  await confirm(dialog, "Removed the ACL", "olga");
  await page.getByTitle("You need the permission alter on the cluster").first().waitFor();
  await page.close();
});

test("a foreign page changes nothing, neither with a session nor in a cluster without logins", async (context) => {
  const server = createServer((_, response) => response.end("<title>Another page</title>"));
  await new Promise((listening) => server.listen(0, "127.0.0.1", listening));
  context.after(() => server.close().closeAllConnections());
  const unsecured = await start(binary, ["--nodes", "1"]);
  context.after(() => unsecured.stop());
  const body = JSON.stringify({ name: "mallory", password: "x" });
  // The first is of the gateway's site, and the second is not.
  for (const host of ["127.0.0.1", "localhost"]) {
    await admin.goto(`http://${host}:${server.address().port}/`);
    for (const url of [cluster.http(1), unsecured.http(1)].map((gateway) => `${gateway}/v1/users`)) {
      await admin.evaluate(([url, body]) => fetch(url, { method: "POST", mode: "no-cors", credentials: "include", body }).then(() => {}, () => {}), [url, body]);
    }
  }
  assert.deepEqual(admin.refused, Array(4).fill("/v1/users"));
  assert.ok((await api("GET", "/v1/users")).users.every(({ name }) => name !== "mallory"));
  assert.deepEqual((await call("GET", `${unsecured.http(1)}/v1/users`)).users, []);

  await admin.goto(`${unsecured.http(1)}/#/access`);
  await says(admin, "ACLs have no effect");
  const dialog = await open(admin, "New user");
  await field(dialog, "Name").fill("first");
  await button(dialog, "Generate").click();
  await confirm(dialog, "Added user first.");
});
