// Tests of the ingest page as a tenant and as an operator, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { start } from "./cluster.mjs";
import { launch, logIn, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const ANN = { user: "ann", password: "ann's password" };
const MARKUP = "<img src=x onerror=alert(1)>";
let cluster, browser, operator, tenant;

/// Sends a request with the login of a page.
async function post(page, path, body) {
  const send = async ([path, body]) => {
    const response = await fetch(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });
    return [response.status, await response.text()];
  };
  const [status, text] = await page.evaluate(send, [path, body]);
  assert.ok(status < 300, `${path}: ${status} ${text}`);
}

const event = (client, amount) => ({ client, metric: "purchase", amount, timestamp: `2024-01-15T10:00:${String(amount % 60).padStart(2, "0")}Z` });
const rows = (page, table) => page.locator(`table[aria-label="${table}"] tbody tr`);
const stat = (page, name, value) => page.locator(".stat", { hasText: name }).getByText(value, { exact: true }).waitFor();

before(async () => {
  cluster = await start(binary, ["--secure", "--nodes", "1"]);
  browser = await launch();
  [operator, tenant] = [await openPage(browser), await openPage(browser)];
  await operator.goto(cluster.http(1));
  await logIn(operator, cluster.login());
  await operator.getByRole("link", { name: "Ingest", exact: true }).click();
  await operator.getByRole("tab", { name: "Tenants" }).waitFor();
  await post(operator, "/v1/users", { name: ANN.user, password: ANN.password });
  const allow = (operation) => ({ principal: "User:ann", host: "*", permission: "allow", prefixed: false, resource: "topic", name: "ingest.tenant", operation });
  await post(operator, "/v1/acls", { rules: [allow("read"), allow("write")] });
  const named = { acme: { users: ["ann"], quota: { per_minute: 500, per_day: 1000 } }, globex: { quota: { per_day: 2 } } };
  await post(operator, "/api/rules", { merge: true, document: { tenants: { named } } });
  await post(operator, "/api/events?tenant=globex", [event("globex-shop", 5)]);
  await post(operator, "/api/events?tenant=globex&simulateFailure=true", [event("globex-shop", 6)]);
  await post(operator, `/api/events?tenant=${encodeURIComponent(MARKUP)}`, [event("shop", 1)]);
  await post(operator, "/api/events?tenant=acme", Array.from({ length: 60 }, (_, i) => event("shop", 100 + i)));
  await post(operator, "/api/events?tenant=acme&simulateFailure=true", [event("till", 7), event("till", 8), event(MARKUP, 9)]);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("an operator sees all tenants with their quotas, and chooses one", async () => {
  await operator.getByRole("tab", { name: "Tenants" }).click();
  await rows(operator, "Tenants").filter({ hasText: "63 of 1,000" }).waitFor();
  assert.deepEqual(await rows(operator, "Tenants").locator("td:first-child").allInnerTexts(), ["default", MARKUP, "acme", "globex"]);
  await rows(operator, "Tenants").filter({ hasText: "globex" }).getByText("full").waitFor();
  await pictures(operator, shots, "tenants");
  await operator.getByRole("link", { name: "globex" }).click();
  await rows(operator, "Aggregates").filter({ hasText: "globex-shop" }).waitFor();
  await stat(operator, "Processed", "1");
  assert.deepEqual(operator.violations, []);
});

test("a tenant sees only its own events, page by page, and is refused nothing that the page asks for", async () => {
  await tenant.goto(cluster.http(1));
  const refused = [];
  tenant.on("response", (response) => response.status() === 403 && refused.push(response.url()));
  await logIn(tenant, ANN);
  await stat(tenant, "Processed", "60");
  await stat(tenant, "Tenant", "acme");
  assert.equal(await tenant.getByRole("tab", { name: "Tenants" }).count(), 0);
  for (const tab of await tenant.getByRole("tablist", { name: "View" }).getByRole("tab").all()) {
    await tab.click();
    await tenant.waitForTimeout(300);
    assert.ok(!(await tenant.locator("main").innerText()).includes("globex"), await tab.innerText());
  }
  await tenant.getByRole("tab", { name: "Processed" }).click();
  await rows(tenant, "Events: processed").nth(49).waitFor();
  await tenant.getByRole("button", { name: "Older" }).click();
  await rows(tenant, "Events: processed").filter({ hasText: "10:00:00" }).waitFor();
  assert.equal(await rows(tenant, "Events: processed").count(), 10);
  assert.ok(await tenant.getByRole("button", { name: "Older" }).isDisabled());
  assert.deepEqual(refused, []);
});

test("a tenant redrives one dead letter and then all, and those of others stay", async () => {
  await tenant.getByRole("tab", { name: "Dead letters" }).click();
  await stat(tenant, "Failed", "3");
  await rows(tenant, "Dead letters").nth(2).waitFor();
  await pictures(tenant, shots, "dead-letters");
  await rows(tenant, "Dead letters").first().getByRole("button", { name: "Show" }).click();
  await tenant.getByRole("dialog").getByText(MARKUP).waitFor();
  await pictures(tenant, shots, "dead-letter");
  await tenant.getByRole("dialog").getByRole("button", { name: "Redrive" }).click();
  await stat(tenant, "Processed", "61");
  await tenant.getByRole("button", { name: "Redrive all" }).click();
  await tenant.getByRole("dialog").getByRole("button", { name: "Redrive all" }).click();
  await tenant.getByText("Redrove 2 events.").waitFor();
  await tenant.getByText("No dead letters").waitFor();
  await stat(tenant, "Processed", "63");
  await operator.getByRole("tab", { name: "Dead letters" }).click();
  await rows(operator, "Dead letters").filter({ hasText: "globex-shop" }).waitFor();
  assert.deepEqual(tenant.violations, []);
});
