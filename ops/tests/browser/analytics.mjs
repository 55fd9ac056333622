// Tests of the tabs Charts and Live, and of the pages of the events list, in a real browser. Started by `run`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2);
const MARKUP = "=<img src=x onerror=alert(1)>";
const CLIENTS = ["web-shop", "mobile-app", "kiosk", "partner-api", "call-centre", MARKUP];
const DAY = 86_400_000;
const APRIL = "from=2024-04-01&to=2024-04-30";

let cluster, browser, page, http;

/// Purchases from March to May 2024, fewer at weekends, and a few refunds.
const EVENTS = Array.from({ length: 92 }, (_, day) =>
  CLIENTS.flatMap((client, rank) => {
    const count = Math.round((([1, 2].includes(day % 7) ? 9 : 16) + day / 7 + ((day * (rank + 5)) % 4)) / (1 + rank * rank * 0.5));
    return Array.from({ length: count }, (_, n) => {
      const amount = (500 + ((day * 7919 + n * 104_729 + rank * 31) % 9000)) / 100;
      const ts = Date.parse("2024-03-01T06:00Z") + day * DAY + Math.round((n / count) * 14 * 3_600_000) + rank;
      return n % 9 === 8 ? { client, metric: "refund", amount: -amount, ts } : { client, metric: "purchase", amount, ts };
    });
  }),
).flat();
const between = (first, last) => EVENTS.filter(({ ts }) => ts >= Date.parse(first) && ts < Date.parse(last) + DAY).length.toLocaleString("en");

before(async () => {
  cluster = await start(binary, ["--nodes", "1"]);
  http = cluster.http(1);
  await fetch(`${http}/api/rules`, { method: "POST", body: JSON.stringify({ merge: true, document: { rules: { time_zone: "Europe/Berlin" } } }) });
  browser = await launch();
  page = await openPage(browser, { timezoneId: "Europe/Berlin", hasTouch: true });
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

async function go(parameters) {
  await page.emulateMedia({ colorScheme: "light" });
  await page.goto("about:blank");
  await page.goto(`${http}/#/ingest?${parameters}`);
}

const field = (label) => page.getByLabel(label, { exact: true });
const button = (name) => page.getByRole("button", { name, exact: true });
const totals = (text) => page.locator('.chart-result[aria-busy="false"] .chart-totals').getByText(text, { exact: true }).first().waitFor();
const send = (events) => call("POST", `${http}/api/events`, events);

/// The middle of the interval with this index among `count`.
async function point(index, count) {
  await page.locator(".chart").scrollIntoViewIfNeeded();
  const grid = await page.locator(".chart-grid").first().boundingBox();
  return { x: grid.x + ((index + 0.5) / count) * grid.width, y: grid.y };
}

test("a chart shows all events, and its choices are in the URL", async () => {
  await go("tab=charts");
  await page.getByText("No processed events").waitFor();
  await send(EVENTS);
  await go("tab=charts");
  await page.getByRole("heading", { name: "Events by day" }).waitFor();
  await totals(between("2024-03-01", "2024-05-31"));
  await pictures(page, shots, "charts");
  await field("Statistic").selectOption("sum");
  await field("Metric").fill("refund");
  await field("Interval").selectOption("week");
  await page.waitForURL(/metric=refund/);
  await page.reload();
  await page.getByRole("heading", { name: "Sum by week" }).waitFor();
  assert.match(await page.locator(".chart-totals td.num").innerText(), /^-/);
  await field("Interval").selectOption("minute");
  await button("Show by day").click();
  await page.getByRole("heading", { name: "Sum by day" }).waitFor();
  await field("Period").selectOption("week");
  await page.getByText("No processed events").waitFor();
});

test("a range is selected with the mouse, the keyboard and a finger", async () => {
  await go(`tab=charts&interval=day&${APRIL}`);
  await totals("1 Apr 2024 – 30 Apr 2024");
  const [from, to] = [await point(16, 30), await point(7, 30)];
  await page.mouse.move(from.x, from.y);
  await page.mouse.down();
  await page.mouse.move(to.x, to.y, { steps: 4 });
  await page.mouse.up();
  await totals("8 Apr 2024 – 17 Apr 2024");
  await totals(between("2024-04-08", "2024-04-17"));
  await button("Earlier").click();
  await totals("29 Mar 2024 – 7 Apr 2024");
  await page.goBack();
  await totals("8 Apr 2024 – 17 Apr 2024");

  await page.locator(".chart").focus();
  for (const key of ["Home", "ArrowRight", "Shift+ArrowRight", "Shift+ArrowRight", "Enter"]) await page.keyboard.press(key);
  await totals("9 Apr 2024 – 11 Apr 2024");
  await button("Zoom out").click();
  await totals("6 Apr 2024 – 14 Apr 2024");

  const touch = await page.context().newCDPSession(page);
  for (const [type, index] of [["touchStart", 1], ["touchMove", 3], ["touchMove", 4], ["touchEnd"]]) {
    await touch.send("Input.dispatchTouchEvent", { type, touchPoints: index === undefined ? [] : [await point(index, 9)] });
  }
  await totals("7 Apr 2024 – 10 Apr 2024");
  await field("To (inclusive)").fill("2024-04-20T23:59");
  await totals("7 Apr 2024 – 20 Apr 2024");
});

test("the top clients are compared with the period before", async () => {
  await go(`tab=charts&${APRIL}`);
  await page.getByLabel("Compare with the period before").check();
  await totals(between("2024-03-02", "2024-03-31"));
  await page.locator(".chart").focus();
  for (const key of ["Home", "PageDown"]) await page.keyboard.press(key);
  await page.getByText(/compared with Tue,? 12 Mar 2024/).waitFor();
  await pictures(page, shots, "charts-compared");
  await field("Split by").selectOption("clientId");
  await field("Top").selectOption("3-sum");
  await field("Statistic").selectOption("sum");
  await page.waitForFunction(() => document.querySelectorAll('[aria-busy="false"] .chart-totals tbody tr').length === 3);
  assert.deepEqual((await page.locator(".chart-totals td:first-child").allInnerTexts()).map((text) => text.trim()), CLIENTS.slice(0, 3));
  await pictures(page, shots, "charts-top");
  await field("Statistic").selectOption("p95");
  await totals("95th percentile, within 1 %");
});

test("the table has every hour of a short day, and the export executes nothing", async () => {
  await go("tab=charts&from=2024-03-31&to=2024-03-31&by=clientId&top=10-count");
  await totals(MARKUP);
  await page.getByRole("tab", { name: "Table" }).click();
  await page.waitForFunction(() => document.querySelectorAll('table[aria-label="Values"] tbody tr').length === 23);
  await pictures(page, shots, "charts-table");
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Export CSV" }).click()]);
  const file = readFileSync(await download.path(), "utf8");
  assert.ok(file.startsWith("\ufeffclientId,start,") && file.includes(`\r\n"'${MARKUP}",2024-03-31 03:00:00,UTC+02:00,`), file);
});

test("the list of events pages by cursor, so new events do not shift it", async () => {
  await go("tab=processed");
  const newest = EVENTS.map(({ ts }) => ts).sort((a, b) => b - a);
  const first = (ts) => page.locator("tbody tr:first-child").getByText(new Date(ts).toISOString()).waitFor();
  await first(newest[0]);
  await button("Older").click();
  await first(newest[50]);
  await send({ client: "late", amount: 1, ts: newest[0] + 1 });
  await button("Older").click();
  await first(newest[100]);
  await button("Newer").click();
  await first(newest[50]);
});

test("live events are filtered, and a pause loses none", async () => {
  await go("tab=live");
  const event = (amount, client = "web-shop") => ({ client, metric: "purchase", amount, order_id: `A-${amount}` });
  const received = (text) => page.getByTestId("received").getByText(text, { exact: true }).waitFor();
  await page.getByText("Following").waitFor();
  await send([event(12.5), event(80, "kiosk"), event(7, MARKUP), event(12.5), { amount: "many" }]);
  await received("3 events");
  await button("Pause").click();
  await send([event(1), event(2)]);
  await page.getByText("Paused").waitFor();
  await received("3 events");
  await button("Resume").click();
  await received("5 events");
  await pictures(page, shots, "live");
  await field("Client").fill("kiosk");
  await received("0 events");
  await page.getByText("Following").waitFor();
  await send(Array.from({ length: 600 }, (_, n) => event(100 + n, CLIENTS[1 + (n % 2)])));
  await received("300 events");
  assert.equal(await page.locator(".live-events tbody tr").count(), 200);
  assert.deepEqual(page.violations, []);
});
