// Tests of roles and single sign-on in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { start } from "./cluster.mjs";
import { launch, logIn, openPage, pictures } from "./page.mjs";
import { startProvider } from "./provider.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";
const PAYMENTS = "CN=Payments, OU=Engineering";
const OPERATOR = "olga.operator@corp.example";
const PEOPLE = { [OPERATOR]: ["/ops"], alice: [PAYMENTS, "/chess", MARKUP], eve: ["/sales/emea", MARKUP, "0f3b6c1e-7a52-4d0c-9e1b-5d8f2a4c6e90"] };

let provider, cluster, browser, admin, alice;
const pages = [];

before(async () => {
  provider = await startProvider(PEOPLE);
  cluster = await start(binary, ["--secure", "--nodes", "1"], provider.flags);
  browser = await launch();
  admin = await newPage("/");
  await logIn(admin, cluster.login());
  await admin.getByRole("link", { name: "Access" }).click();
  for (const name of ["pay.cards", "salaries"]) await api("POST", "/v1/topics", { name });
});

afterEach((context) => assert.deepEqual(pages.flatMap((page) => page.violations.splice(0)), [], context.name));

after(async () => {
  await browser?.close();
  await cluster?.stop();
  provider?.stop();
});

async function newPage(path) {
  const page = await openPage(browser);
  pages.push(page);
  await page.goto(cluster.http(1) + path);
  return page;
}

/// A request of the administrator that must succeed.
async function api(method, path, data) {
  const response = await admin.request.fetch(cluster.http(1) + path, { method, data });
  const text = await response.text();
  assert.ok(response.ok(), `${method} ${path}: ${text}`);
  return text === "" ? null : JSON.parse(text);
}

const button = (where, name) => where.getByRole("button", { name, exact: true });
const field = (where, label) => where.getByLabel(label, { exact: true });
const says = (where, text) => where.getByText(text).first().waitFor();
const shot = (page, name) => pictures(page, shots, `roles-${name}`);

async function open(name) {
  await button(admin, name).click();
  return admin.getByRole("dialog");
}

async function confirm(dialog, announced) {
  await dialog.locator("[type=submit]").click();
  await says(admin.locator(".announcements"), announced);
}

async function signOn(page, name) {
  await page.getByRole("link", { name: "Log in with your company" }).click();
  await page.getByRole("link", { name }).click();
}

/// The addresses to which the buttons Back and Forward lead.
async function history(page) {
  const protocol = await page.context().newCDPSession(page);
  const { entries } = await protocol.send("Page.getNavigationHistory");
  return entries.map((entry) => entry.url).join(" ");
}

test("a role gets members and ACLs", async () => {
  await says(admin, "No roles yet");
  let dialog = await open("New role");
  await field(dialog, "Name").fill("payments");
  await field(dialog, "Groups of the identity provider").fill(` ${PAYMENTS} \n\n/eng/cards\n`);
  await field(dialog, "Users").fill("billing\nleaver");
  await shot(admin, "add");
  await confirm(dialog, "Added role payments");
  assert.deepEqual(await api("GET", "/v1/roles/payments"), { name: "payments", users: ["billing", "leaver"], providerGroups: ["/eng/cards", PAYMENTS] });
  await button(admin, "Members of role payments").waitFor();

  dialog = await open("New role");
  await field(dialog, "Name").fill("payments");
  await says(dialog, "This role exists already");
  assert.ok(await dialog.locator("[type=submit]").isDisabled());
  await button(dialog, "Cancel").click();

  dialog = await open("New ACL");
  await field(dialog, "Applies to").selectOption("payments");
  await field(dialog, "Name").fill("pay.*");
  await field(dialog, "read").check();
  await field(dialog, "Permission").selectOption("deny");
  await says(dialog, "A role can only be allowed something");
  assert.ok(await dialog.locator("[type=submit]").isDisabled());
  await field(dialog, "Permission").selectOption("allow");
  await shot(admin, "acl");
  await confirm(dialog, "Added 1 ACL for role payments");
  await button(admin, "Remove the ACL: allow role payments read on topic pay.*").waitFor();
  await shot(admin, "access");
});

test("a change of members keeps what somebody else has changed meanwhile", async () => {
  const dialog = await open("Members of role payments");
  await api("PUT", "/v1/roles/payments", { users: ["billing"], providerGroups: ["/eng/cards", PAYMENTS] });
  await field(dialog, "Groups of the identity provider").fill(PAYMENTS);
  await says(dialog.locator(".losses"), "/eng/cards");
  await shot(admin, "members");
  await confirm(dialog, "Changed the members");
  assert.deepEqual(await api("GET", "/v1/roles/payments"), { name: "payments", users: ["billing"], providerGroups: [PAYMENTS] });
});

test("a person logs in, returns to the view, and sees name, roles and unmatched groups", async () => {
  alice = await newPage("/#/topics?search=a");
  await shot(alice, "login");
  await signOn(alice, "alice");
  await says(alice, "pay.cards");
  assert.equal(alice.url(), `${cluster.http(1)}/#/topics?search=a`);
  assert.equal(await alice.getByText("salaries").count(), 0);
  assert.doesNotMatch(await history(alice), /code=/);
  assert.doesNotMatch(await alice.evaluate(() => document.cookie + document.referrer), /session\.|code=/);

  await alice.getByRole("link", { name: "Account" }).click();
  await says(alice, "alice@corp.example");
  assert.deepEqual(await alice.locator(".account .chip").allTextContents(), ["payments", "/chess", MARKUP]);
  await shot(alice, "account");
  await alice.goto(`${cluster.http(1)}/#/cluster`);
  await says(alice, "You may not describe the cluster");
  await says(alice.locator(".account"), "/chess");
  await alice.goto(`${cluster.http(1)}/#/topics/salaries`);
  await says(alice, "has the role payments");
  await shot(alice, "denied");
});

test("all pages fit beside the long name of a person who may see them", async () => {
  await api("PUT", "/v1/roles/operators", { providerGroups: ["/ops"] });
  await api("POST", "/v1/acls", { rules: [{ principal: "Role:operators", permission: "allow", operation: "describe", resource: "cluster" }] });
  const page = await newPage("/#/access");
  await signOn(page, OPERATOR);
  await says(page.getByRole("table", { name: "Roles" }), "yours");
  await page.waitForSelector(".live.live");
  await shot(page, "operator");
  assert.equal(await page.locator("nav").evaluate((nav) => nav.scrollWidth - nav.clientWidth), 0);
});

test("a person without a role sees name and groups, and the code leaves the address", async () => {
  const page = await newPage("/");
  await signOn(page, "eve");
  await says(page, "The cluster has refused this login.");
  for (const text of ["eve", ...PEOPLE.eve]) await page.getByText(text, { exact: true }).waitFor();
  assert.doesNotMatch(await history(page), /code=/);
  await shot(page, "refused");
});

test("the callback of a command shows its code until the person continues", async () => {
  const code = "3f6a1c52-9d07-4b8e-a1f4-0c7e5b2d9a63.8b1e4d70-2c5f-4a96-b3d8-6f0a7c9e1b24";
  const page = await newPage(`/login/callback?code=${code}&state=cli.4711.${"A".repeat(22)}`);
  assert.equal(await page.locator("#code").textContent(), code);
  const sent = await button(page, "Continue").evaluate(({ form }) => [form.method, form.action, form.code.value]);
  assert.deepEqual(sent, ["post", "http://127.0.0.1:4711/", code]);
  assert.equal(page.url(), `${cluster.http(1)}/login/callback`);
  await shot(page, "command");
});

test("a deleted role is lost at once, and a logout ends the session", async () => {
  // A session without any role would be refused as a whole.
  await api("PUT", "/v1/roles/staff", { users: ["alice"] });
  const dialog = await open("Delete role payments");
  await says(dialog, "Removes 1 ACL: read on topic pay.*");
  await dialog.getByLabel("to confirm").fill("payments");
  await confirm(dialog, "Deleted role payments and 1 ACL");
  await alice.goto(`${cluster.http(1)}/#/topics`);
  await says(alice, "No topics that you may see");

  const cookies = await alice.context().cookies();
  await button(alice, "Log out alice").click();
  await alice.getByRole("link", { name: "Log in with your company" }).waitFor();
  assert.deepEqual(await alice.context().cookies(), []);
  await alice.context().addCookies(cookies);
  // If the gateway still has its verdict, the dashboard loads itself again after its next request.
  await alice.goto(`${cluster.http(1)}/?again`);
  await says(alice, /^You were logged out: .*the session has ended/);
  await shot(alice, "ended");
});
