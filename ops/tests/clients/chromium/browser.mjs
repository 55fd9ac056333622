// One person's Chromium, for `company-logins`: a line of JSON in, a line out.
//
//   node browser.mjs PROFILE-DIRECTORY DASHBOARD-URL
//
// Each request returns when the page has what the request expects, and fails with the page's text otherwise.

import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const [profile, dashboard] = process.argv.slice(2);
const context = await chromium.launchPersistentContext(profile, {
  locale: "en-GB",
  ignoreHTTPSErrors: true,
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  // The browser reaches only the test's servers.
  args: ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.*"],
  env: { ...process.env, DBUS_SYSTEM_BUS_ADDRESS: "disabled:", DBUS_SESSION_BUS_ADDRESS: "disabled:" },
});
const page = await context.newPage();
const devtools = await context.newCDPSession(page);

const urls = [];
const referrers = [];
const codes = [];
const violations = [];
page.on("request", (request) => {
  urls.push(request.url());
  referrers.push(request.headers().referer ?? "");
  codes.push(...new URLSearchParams(request.postData() ?? "").getAll("code"));
});
page.on("pageerror", (error) => violations.push(`script: ${error.message}`));
page.on("console", (message) => message.text().includes("Content Security Policy") && violations.push(message.text()));

const pageText = () => page.locator("body").innerText();

/// Loads the page anew, even if only the fragment differs from that of the present one.
async function open(url) {
  const response = await page.goto(url);
  if (response === null) await page.reload();
}

const requests = {
  async open({ url }) {
    await open(url);
  },

  /// Follows the dashboard's link to the provider. Returns the gateway that began the login.
  async begin({ fragment }) {
    await open(dashboard + fragment);
    const [begun] = await Promise.all([
      page.waitForResponse((response) => response.url().includes("/login/begin") && response.url().startsWith(dashboard)),
      page.getByRole("link", { name: "Log in with your company" }).click(),
    ]);
    return { gateway: begun.headers()["x-gateway"] };
  },

  /// Fills in Keycloak's form.
  async authenticate({ user, password }) {
    await page.locator("#username").fill(user);
    await page.locator("#password").fill(password);
    await page.locator("#kc-login").click();
  },

  async click({ role, name }) {
    await page.getByRole(role, { name }).click();
  },

  async read({ text }) {
    await page.getByText(text).first().waitFor();
    return { text: await pageText(), url: page.url() };
  },

  /// The code that the callback shows for `strandline login`.
  async code() {
    return { code: (await page.locator("#code").textContent()).trim() };
  },

  async topics() {
    await open(`${dashboard}#/topics`);
    const links = page.locator('a[href^="#/topics/"]');
    await links.first().waitFor();
    return { topics: await links.allInnerTexts() };
  },

  async cookies() {
    return { cookies: await context.cookies(dashboard) };
  },

  /// Makes Keycloak ask for the password again.
  async forget({ host }) {
    await context.clearCookies({ domain: host });
  },

  /// `history` has the pages to which the buttons Back and Forward lead, and `codes` those that forms have sent.
  async traces() {
    const { entries } = await devtools.send("Page.getNavigationHistory");
    return { history: entries.map((entry) => entry.url), urls, referrers, codes, violations };
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  page.setDefaultTimeout(request.wait_ms);
  try {
    console.log(JSON.stringify({ ok: true, ...(await requests[request.do](request)) }));
  } catch (error) {
    const shown = await pageText().catch(() => "");
    console.log(JSON.stringify({ error: `${error.message.slice(0, 300)}\n${page.url().split("?")[0]} shows: ${shown}` }));
  }
}
await context.close();
