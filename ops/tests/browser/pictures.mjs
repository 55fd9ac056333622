// Takes the PNG pictures that the README and the manual show. It needs strandline-sim next to the binary, and Playwright,
// which ops/tests/browser/run installs:
//   node ops/tests/browser/pictures.mjs target/debug/strandline ops/docs/images
//   pngquant --ext .png --force 128 ops/docs/images/*.png

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { call, orderSchemas, start, traffic } from "./cluster.mjs";
import { launch, openPage } from "./page.mjs";

const [binary, images] = process.argv.slice(2).map((path) => resolve(path));
const TOPIC = "orders";
const EVENTS = [
  { source: "client_A", payload: { metric: "purchase", amount: "1200", timestamp: "2024/01/01" } },
  { client_id: "client_B", event_type: "click", value: 500, date: "2024-01-15T10:30:00Z" },
  { clientId: "client_C", count: "many" },
  { client: "client_D", type: "view", quantity: 3, createdAt: 1705314600123 },
];

const reports = mkdtempSync(join(tmpdir(), "strandline-pictures-"));
let cluster = await start(binary);
const browser = await launch();
const page = await openPage(browser);
page.setDefaultTimeout(60_000);
const seconds = (count) => page.waitForTimeout(count * 1000);
const shot = (name) => page.screenshot({ path: join(images, `dashboard-${name}.png`) });
async function go(hash) {
  await page.goto(`${cluster.http(1)}/#/${hash}`);
  await page.waitForSelector(".live.live");
}

/// Takes a picture of a report that a command has written into `reports`.
async function shootReport(name, width, height) {
  await page.setViewportSize({ width, height });
  await page.goto(pathToFileURL(join(reports, `${name}.html`)).href);
  await seconds(1);
  await page.screenshot({ path: join(images, `${name}.png`) });
}

let moving;
try {
  // The README shows the demonstration as a new user sees it, on a cluster that does nothing else.
  await go("");
  await page.getByLabel("Payments per minute", { exact: true }).fill("30000");
  await page.getByRole("button", { name: "Start the demonstration" }).click();
  await page.setViewportSize({ width: 1280, height: 764 });
  await seconds(70);
  await shot("demo-light");
  await page.setViewportSize({ width: 1280, height: 860 });
  await page.goto("about:blank");
  await cluster.stop();

  cluster = await start(binary);
  await call("POST", `${cluster.http(1)}/v1/topics`, { name: TOPIC, partitions: 6, replicationFactor: 3 });
  moving = traffic(cluster, TOPIC, 6);
  await go("");
  await seconds(45);
  await shot("overview-light");

  await go(`topics/${TOPIC}`);
  await page.setViewportSize({ width: 390, height: 844 });
  await seconds(2);
  await shot("phone");
  await page.setViewportSize({ width: 1280, height: 860 });
  await page.getByLabel("Filter").fill("key=customer-7 value.total.amount>50");
  await page.keyboard.press("Enter");
  await page.getByText(/^Searched .* matches/).waitFor();
  await page.locator(".record").nth(1).click();
  await page.setViewportSize({ width: 1280, height: 1000 });
  await shot("records-light");
  await page.setViewportSize({ width: 1280, height: 860 });

  await orderSchemas(cluster.http(1));
  await go("schemas/orders-value");
  await page.getByText("2 lines added").waitFor();
  await page.getByText("No other schema").waitFor();
  await shot("schemas-light");

  await go("cluster");
  process.kill(cluster.pid(3), "SIGKILL");
  await page.getByText("Down: fenced").waitFor();
  await page.getByText("Node down").waitFor();
  await page.emulateMedia({ colorScheme: "dark" });
  await seconds(0.5);
  await shot("cluster-dark");
  await page.emulateMedia({ colorScheme: "light" });
  await page.waitForFunction(() => document.querySelector('[data-node="3"]')?.textContent.includes("Serving"));
  await moving.stop();

  for (const event of EVENTS) await call("POST", `${cluster.http(1)}/api/events`, event);
  await go("ingest");
  await page.fill("textarea", JSON.stringify(EVENTS, null, 2));
  await page.click("button.primary");
  await page.waitForSelector("[data-testid=answer]");
  await page.locator('table[aria-label="Aggregates"] tbody tr').nth(2).waitFor();
  await page.evaluate(() => window.scrollTo(0, 0));
  await seconds(3);
  await shot("ingest-light");
  await page.goto("about:blank");

  const search = ["--via", "grpc", "--topic", TOPIC, "--rate", "8000", "--duration", "4s", "--warmup", "1s", "--find-limit"];
  await cluster.run("bench", "load", ...search, "--html", join(reports, "bench-load.html"));
  await shootReport("bench-load", 1100, 1330);

  const timeline = join(reports, "simulation-timeline.html");
  execFileSync(join(dirname(binary), "strandline-sim"), ["run", "--seed", "7", "--seconds", "10", "--timeline", timeline]);
  await shootReport("simulation-timeline", 1500, 1100);
} finally {
  await moving?.stop();
  await browser.close();
  await cluster.stop();
  rmSync(reports, { recursive: true });
}
