// Takes the pictures of the dashboard that the manual shows:
//   node ops/tests/browser/pictures.mjs target/release/strandline ops/docs/images    (after ops/tests/browser/run, which installs Playwright)
//   pngquant --ext .png --force 64 ops/docs/images/dashboard-*.png

import { join, resolve } from "node:path";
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

const cluster = await start(binary);
const browser = await launch();
const page = await openPage(browser);
page.setDefaultTimeout(60_000);
const seconds = (count) => page.waitForTimeout(count * 1000);
const shot = (name) => page.screenshot({ path: join(images, `dashboard-${name}.png`) });
async function go(hash) {
  await page.goto(`${cluster.http(1)}/#/${hash}`);
  await page.waitForSelector(".live.live");
}

let moving;
try {
  await call("POST", `${cluster.http(1)}/v1/topics`, { name: TOPIC, partitions: 6, replicationFactor: 3 });
  moving = traffic(cluster, TOPIC, 6);
  await go("");
  await seconds(45);
  await shot("overview-light");
  await page.setViewportSize({ width: 390, height: 844 });
  await seconds(2);
  await shot("phone");
  await page.setViewportSize({ width: 1280, height: 860 });

  await go(`topics/${TOPIC}`);
  await page.getByLabel("Filter").fill("key=customer-7 value.total.amount>50");
  await page.keyboard.press("Enter");
  await page.getByText(/^Searched .* matches/).waitFor();
  await page.locator(".record").nth(1).click();
  await shot("records-light");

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

  await go("");
  await page.getByLabel("Payments per minute", { exact: true }).fill("60000");
  await page.getByRole("button", { name: "Start the demonstration" }).click();
  await seconds(45);
  await shot("demo-light");
  await page.getByRole("button", { name: "Stop the demonstration" }).click();

  for (const event of EVENTS) await call("POST", `${cluster.http(1)}/api/events`, event);
  await go("ingest");
  await page.fill("textarea", JSON.stringify(EVENTS, null, 2));
  await page.click("button.primary");
  await page.waitForSelector("[data-testid=answer]");
  await page.locator('table[aria-label="Aggregates"] tbody tr').nth(2).waitFor();
  await shot("ingest-light");
} finally {
  await moving?.stop();
  await browser.close();
  await cluster.stop();
}
