// Tests of the dashboard's login in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";
import { start } from "./cluster.mjs";

const [binary, shots] = process.argv.slice(2);
let cluster, browser, page;

before(async () => {
  cluster = await start(binary, ["--secure"]);
  browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: ["--no-sandbox"] });
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 }, locale: "en-GB", ignoreHTTPSErrors: true });
  page = await context.newPage();
  page.setDefaultTimeout(30_000);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

async function logIn({ user, password }) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

test("the dashboard asks for a login, keeps it for each node, and ends it", async () => {
  const admin = cluster.login();
  await page.goto(`${cluster.http(1)}/#/cluster`);
  await logIn({ ...admin, password: "wrong" });
  await page.getByText("User or password is wrong.").waitFor();
  await page.screenshot({ path: join(shots, "login.png") });
  await logIn(admin);
  await page.waitForSelector(".live.live");
  // Browsers send a cookie to all ports of a host.
  await page.goto(cluster.http(2));
  await logIn(admin);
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
  await logIn(limited);
  await page.getByText("may not describe the cluster").first().waitFor();
  await page.screenshot({ path: join(shots, "not-allowed.png") });
  await page.getByRole("link", { name: "Schemas" }).click();
  await page.getByText("No schemas yet").waitFor();
  await page.locator(".stat", { hasText: "Compatibility" }).getByText("you may not read it").waitFor();
});
