// Opens each page of the manual's site from the disk, as a reader of a package does:
//   node ops/tests/browser/manual.mjs SITE [SCREENSHOT DIRECTORY]

import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import { launch, openPage, pictures } from "./page.mjs";

const site = resolve(process.argv[2]);
const shots = process.argv[3];
const address = (name) => pathToFileURL(join(site, name)).href;

// Pages that messages and files of the releases name.
const RELEASED_PAGES = [
  "develop/ingest",
  "operate/kubernetes",
  "operate/migrating",
  "operate/mirroring",
  "operate/security",
  "operate/sizing",
  "operate/troubleshooting",
  "reference/configuration",
  "reference/metrics",
  "reference/release-notes",
];
// The first releases named these without their folder.
const WITHOUT_FOLDER = RELEASED_PAGES.filter((name) => !/mirroring|release-notes/.test(name));

/// Returns what the checks need to know of the open page. `excess` is by how much it is wider than the window.
function inspect() {
  return {
    anchors: [...document.querySelectorAll("[id]")].map((element) => element.id),
    links: [...document.querySelectorAll("main a[href]")].map((link) => link.href),
    brokenPictures: [...document.querySelectorAll("main img")].filter((image) => image.naturalWidth === 0).map((image) => image.src),
    showsFence: [...document.querySelectorAll("main p")].some((paragraph) => paragraph.textContent.includes("```")),
    excess: document.documentElement.scrollWidth - document.documentElement.clientWidth,
  };
}

async function checkPages(browser) {
  const page = await openPage(browser, { viewport: { width: 390, height: 844 } });
  const problems = [];
  page.on("request", (request) => {
    const url = request.url();
    const isLocal = url.startsWith("data:") || (url.startsWith("file:") && existsSync(fileURLToPath(url)));
    if (!isLocal) problems.push(`${page.url()} requests ${url}`);
  });

  // The other files in the root are redirects, and the contents for browsers without scripts.
  const names = readdirSync(site, { recursive: true }).filter((name) => /^(\w+\/.*|index|formats)\.html$/.test(name));
  assert.ok(names.length > 40, `only ${names.length} pages`);
  const found = new Map();
  for (const name of names) {
    await page.goto(address(name));
    found.set(join(site, name), await page.evaluate(inspect));
  }

  for (const [path, { links, brokenPictures, showsFence, excess }] of found) {
    if (showsFence) problems.push(`${path} has a block of code that Markdown does not recognize`);
    if (excess > 0) problems.push(`${path} is ${excess} px wider than a phone`);
    problems.push(...brokenPictures.map((picture) => `${path} does not show ${picture}`));
    for (const link of links.filter((link) => link.startsWith("file:"))) {
      const target = fileURLToPath(link);
      const anchor = decodeURIComponent(new URL(link).hash.slice(1));
      const isInSite = target.startsWith(site) && existsSync(target);
      const hasAnchor = anchor === "" || found.get(target)?.anchors.includes(anchor);
      if (!isInSite || !hasAnchor) problems.push(`${path} has the dead link ${link}`);
    }
  }
  assert.deepEqual([...problems, ...page.violations], []);
  console.log(`passed: ${names.length} pages have their links and pictures, fit a phone, and ask no other host`);
}

async function checkReleasedPages(browser) {
  const page = await openPage(browser);
  for (const name of RELEASED_PAGES) {
    assert.ok(existsSync(join(site, `${name}.html`)), `a release names the page ${name}`);
  }
  for (const name of WITHOUT_FOLDER) {
    await page.goto(address(`${name.split("/")[1]}.html`), { waitUntil: "commit" });
    await page.waitForURL(address(`${name}.html`));
  }
  console.log("passed: the pages that releases name resolve");
}

async function checkSearch(browser) {
  const page = await openPage(browser);
  await page.goto(address("index.html"));
  await page.getByRole("button", { name: "Toggle Searchbar" }).click();
  await page.getByRole("searchbox").pressSequentially("dead letters");
  await page.locator('#mdbook-searchresults a[href*="develop/queues.html"]').first().click();
  await page.waitForURL(/develop\/queues\.html/);
  if (shots) await pictures(page, shots, "manual");
  console.log("passed: a search leads to its page");
}

async function checkColours(browser) {
  const backgrounds = new Set();
  for (const colorScheme of ["light", "dark"]) {
    const page = await openPage(browser, { colorScheme });
    await page.goto(address("index.html"));
    backgrounds.add(await page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor));
  }
  assert.equal(backgrounds.size, 2);
  console.log("passed: the site follows the system's choice of light or dark");
}

const browser = await launch();
try {
  await checkPages(browser);
  await checkReleasedPages(browser);
  await checkSearch(browser);
  await checkColours(browser);
} finally {
  await browser.close();
}
