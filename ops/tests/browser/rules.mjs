// Tests of the rules on the ingest page, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { start } from "./cluster.mjs";
import { launch, logIn, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "<img src=x onerror=alert(1)>";
const VIEWER = { user: "viewer", password: "a viewer's password" };
let cluster, browser, page;

/// Sends a request with the login of the page, and returns the JSON of the answer.
async function send(method, path, body) {
  const run = async ([method, path, body]) => {
    const response = await fetch(path, { method, body: body && JSON.stringify(body), headers: { "content-type": "application/json" } });
    return [response.status, await response.text()];
  };
  const [status, text] = await page.evaluate(run, [method, path, body]);
  assert.ok(status < 300, `${path}: ${status} ${text}`);
  return text === "" ? null : JSON.parse(text);
}

const editor = (of = page) => of.getByRole("textbox", { name: /^Rules/ });
const dialog = (of = page) => of.getByRole("dialog");
const button = (within, name) => within.getByRole("button", { name, exact: true });
const stat = (name) => dialog().locator(".stat").filter({ has: page.getByText(name, { exact: true }) });

async function replace(old, fresh, of = page) {
  const text = await editor(of).inputValue();
  assert.ok(text.includes(old), `${old} is not in ${text}`);
  await editor(of).fill(text.replace(old, fresh));
}

before(async () => {
  cluster = await start(binary, ["--secure", "--nodes", "1"]);
  browser = await launch();
  page = await openPage(browser);
  await page.goto(cluster.http(1));
  await logIn(page, cluster.login());
  await page.getByRole("link", { name: "Ingest", exact: true }).click();
  await page.getByRole("tab", { name: "Rules" }).waitFor();
  const day = (date, more) => ({ client: "shop", metric: "purchase", amount: 5, date, ...more });
  await send("POST", "/api/events", [
    day("2024-01-15"),
    day("2024-01-16", { amount: "1.200", note: MARKUP }),
    day("2024-01-17", { client: null }),
    day("01/02/2024"),
  ]);
  await page.getByRole("tab", { name: "Rules" }).click();
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("a mistake is shown with its line, and cannot be saved", async () => {
  await replace("decimal_comma = false", "decimal_comma = yes");
  await button(page, "Try and save…").click();
  await dialog().getByRole("alert").filter({ hasText: /line \d+/ }).waitFor();
  assert.ok(await button(dialog(), "Save").isDisabled());
  await button(dialog(), "Cancel").click();
  await page.getByRole("tab", { name: "Aggregates" }).click();
  await page.getByRole("tab", { name: "Rules" }).click();
  assert.match(await editor().inputValue(), /decimal_comma = yes/, "the edit outlasts a visit to another tab");
  await button(page, "Discard edits").click();
});

test("the dry run comes before a change, and says what it puts at risk", async () => {
  await replace("decimal_comma = false", "decimal_comma = true");
  await replace('default_client = "unknown"', 'default_client = ""');
  await replace("time_formats = []", 'time_formats = ["%d/%m/%Y"]');
  await button(page, "Try and save…").click();
  for (const name of ["Unchanged", "Changed", "Newly rejected", "Newly accepted"]) await stat(name).getByText("1", { exact: true }).waitFor();
  await dialog().getByText("1 event would get a new identity").waitFor();
  assert.equal((await send("GET", "/api/rules")).revision, 0);
  await dialog().getByLabel("Comment").fill(`German exports ${MARKUP}`);
  await pictures(page, shots, "rules-dry-run");
  await dialog().getByText("3 examples").click();
  await dialog().locator(".example", { hasText: MARKUP }).getByText("amount 1200").waitFor();
  await pictures(page, shots, "rules-examples");
  await button(dialog(), "Save").click();
  await page.getByRole("row").filter({ hasText: `German exports ${MARKUP}` }).getByText("in force").waitFor();
  const { revision, author, document } = await send("GET", "/api/rules");
  assert.deepEqual([revision, author, document.rules.decimal_comma], [1, cluster.login().user, true]);
});

test("an edit does not undo a change that somebody else has made meanwhile", async () => {
  await replace("max_name_bytes = 256", "max_name_bytes = 100");
  await send("POST", "/api/rules", { merge: true, comment: "larger events", document: { rules: { max_event_bytes: 100_000 } } });
  await page.getByText("has saved revision 2 since you began").waitFor();
  await button(page, "Try and save…").click();
  await dialog().getByText("the newest is 2").waitFor();
  assert.ok(await button(dialog(), "Save").isDisabled());
  await button(dialog(), "Cancel").click();
  await button(page, "Discard edits").click();
  assert.match(await editor().inputValue(), /max_event_bytes = 100000/);
});

test("the history shows the differences, and an earlier revision comes back", async () => {
  await button(page, "Show revision 2").click();
  await page.getByRole("group", { name: "Changes of revision 2" }).locator("ins", { hasText: "max_event_bytes = 100000" }).waitFor();
  await pictures(page, shots, "rules");
  await button(page, "Revert to revision 1").click();
  await stat("Changed").waitFor();
  await button(dialog(), "Save").click();
  await page.getByRole("row").filter({ hasText: "back to revision 1" }).getByText("in force").waitFor();
  assert.deepEqual((await send("GET", "/api/rules")).document, (await send("GET", "/api/rules/history/1")).document);
  assert.deepEqual(page.violations, []);
});

test("a user who may only read the rules can try a change, and cannot save it", async () => {
  await send("POST", "/v1/users", { name: VIEWER.user, password: VIEWER.password });
  const mayRead = (name) => ({ principal: "User:viewer", host: "*", permission: "allow", prefixed: false, resource: "topic", name, operation: "read" });
  await send("POST", "/v1/acls", { rules: ["ingest.rules", "ingest.events"].map(mayRead) });
  const viewer = await openPage(browser);
  await viewer.goto(cluster.http(1));
  await logIn(viewer, VIEWER);
  await viewer.getByRole("link", { name: "Ingest", exact: true }).click();
  await viewer.getByRole("tab", { name: "Rules" }).click();
  await replace("decimal_comma = true", "decimal_comma = false", viewer);
  await button(viewer, "Try and save…").click();
  await dialog(viewer).getByRole("region", { name: "Dry run" }).waitFor();
  await dialog(viewer).getByText("You need the permission write on topic ingest.rules").waitFor();
  assert.ok(await button(dialog(viewer), "Save").isDisabled());
  assert.deepEqual(viewer.violations, []);
});
