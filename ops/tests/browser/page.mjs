// The browser of the tests: pages that record what must never happen, the login, and pictures.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { chromium } from "playwright-core";
import { serveBuild } from "./cluster.mjs";

const DESKTOP = { width: 1280, height: 860 };
const PHONE = { width: 390, height: 844 };

export function launch() {
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: ["--no-sandbox"] });
}

/// Opens a page with cookies of its own. `page.violations` collects script errors, breaches of the content security
/// policy, and alerts, which only injected markup would open. `options` are those of Playwright's `newContext`.
export async function openPage(browser, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, colorScheme: "light", locale: "en-GB", ignoreHTTPSErrors: true, ...options });
  await serveBuild(context);
  const page = await context.newPage();
  page.setDefaultTimeout(30_000);
  page.violations = [];
  page.on("pageerror", (error) => page.violations.push(`script: ${error.message}`));
  page.on("console", (message) => message.text().includes("Content Security Policy") && page.violations.push(message.text()));
  page.on("dialog", (dialog) => {
    if (dialog.type() === "alert") page.violations.push(`alert: ${dialog.message()}`);
    dialog.accept().catch(() => {});
  });
  return page;
}

/// Fills in and sends the login form that the page shows.
export async function logIn(page, { user, password }) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/// Takes NAME-light.png, NAME-dark.png and NAME-phone.png of the page as it is, and checks that it fits the width of
/// a phone. They show the whole page, or the window if a dialogue is open.
export async function pictures(page, directory, name) {
  mkdirSync(directory, { recursive: true });
  const before = page.viewportSize();
  const fullPage = (await page.locator("dialog[open]").count()) === 0;
  try {
    for (const [kind, colorScheme, size] of [["light", "light", DESKTOP], ["dark", "dark", DESKTOP], ["phone", "light", PHONE]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(size);
      if (fullPage) await page.evaluate(() => window.scrollTo(0, 0));
      // Charts draw themselves again in the frame after a change.
      await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
      await page.screenshot({ path: join(directory, `${name}-${kind}.png`), fullPage });
    }
    const excess = await page.evaluate(() =>
      Math.max(...[document.documentElement, ...document.querySelectorAll(".dialog-body")].map((box) => box.scrollWidth - box.clientWidth)),
    );
    assert.ok(excess <= 0, `${name} is ${excess} px wider than a phone`);
  } finally {
    await page.setViewportSize(before);
  }
}
