// Tests of the dashboard's login in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { start } from "./cluster.mjs";
import { launch, logIn, openPage } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
let cluster, browser, page;

before(async () => {
  cluster = await start(binary, ["--secure"]);
  browser = await launch();
  page = await openPage(browser);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("the dashboard asks for a login, keeps it for each node, and ends it", async () => {
  const admin = cluster.login();
  await page.goto(`${cluster.http(1)}/#/cluster`);
  await logIn(page, { ...admin, password: "wrong" });
  await page.getByText("User or password is wrong.").waitFor();
  await page.screenshot({ path: join(shots, "login.png") });
  await logIn(page, admin);
  await page.waitForSelector(".live.live");
  // Browsers send a cookie to all ports of a host.
  await page.goto(cluster.http(2));
  await logIn(page, admin);
  await page.waitForSelector(".live.live");
  await page.goto(cluster.http(1));
  await page.waitForSelector(".live.live");
  await page.getByRole("button", { name: `Log out ${admin.user}` }).click();
  await page.getByRole("button", { name: "Log in" }).waitFor();
});

test("a user who may not describe the cluster learns what is missing", async () => {
  await page.goto(cluster.http(1));
  const limited = cluster.login("demo");
  assert.equal(limited.user, "demo");
  await logIn(page, limited);
  await page.getByRole("link", { name: "Topics" }).waitFor();
  await page.goto(`${cluster.http(1)}/#/cluster`);
  await page.getByText("may not describe the cluster").first().waitFor();
  await page.screenshot({ path: join(shots, "not-allowed.png") });
  await page.getByRole("link", { name: "Schemas" }).click();
  await page.getByText("No schemas yet").waitFor();
  await page.locator(".stat", { hasText: "Compatibility" }).getByText("you may not read it").waitFor();
});
