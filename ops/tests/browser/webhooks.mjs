// Tests the tab of webhooks against a receiver that this script starts on the loopback interface:
//   node ops/tests/browser/webhooks.mjs target/release/strandline SCREENSHOT_DIRECTORY

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2).map((path) => resolve(path));
const MARKUP = "<img src=x onerror=alert(1)>";

/// The status that each path answers, and the bodies that were accepted.
const answers = { "/ops": 500, "/pager": 200, "/retired": 410 };
const accepted = [];
const receiver = createServer(async (request, response) => {
  const [body, status] = [JSON.parse(await text(request)), answers[request.url]];
  if (status === 200) accepted.push(body);
  response.writeHead(status).end();
});
await new Promise((done) => receiver.listen(0, "127.0.0.1", done));
const address = `127.0.0.1:${receiver.address().port}`;

const directory = mkdtempSync(join(tmpdir(), "strandline-webhooks-"));
process.env.STRANDLINE_INGEST_CONFIG = join(directory, "gateway.toml");
writeFileSync(
  process.env.STRANDLINE_INGEST_CONFIG,
  `[ingest.webhooks]\nallow = ["${address}"]\nattempts = 2\nretry_backoff_ms = 20\nsecrets.s = "whsec_${randomBytes(32).toString("base64")}"`,
);
const cluster = await start(binary, ["--nodes", "1"]);
const browser = await launch();
try {
  const http = cluster.http(1);
  const page = await openPage(browser);
  await page.goto(`${http}/#/ingest?tab=webhooks`);
  await page.getByText("No webhooks").waitFor();

  const rule = (name, on, more) => ({ name, url: `http://${address}/${name}`, secret: "s", on, ...more });
  const webhooks = [
    rule("ops", ["rejected", "failed"]),
    rule("pager", ["threshold"], { threshold: { percent: 1, minutes: 5, min_events: 3 } }),
    rule("retired", ["rejected"]),
    rule("unsigned", ["failed"], { secret: "other" }),
  ];
  await call("POST", `${http}/api/rules`, { merge: true, document: { webhooks } });
  await call("POST", `${http}/api/events`, [1, 2, 3, 4].map((number) => ({ client: MARKUP, amount: "many", number })));
  const card = (name) => page.getByRole("listitem", { name, exact: true });
  const rows = page.locator('table[aria-label="Dead letters"] tbody tr');
  const button = (name) => page.getByRole("button", { name, exact: true });
  await rows.nth(3).waitFor();
  await card("ops").getByText("the receiver responded with 500").waitFor();
  await card("pager").getByText("Over the limit: tenant default").waitFor();
  await card("pager").getByText("Last delivery").waitFor();
  await card("retired").getByText("Stopped by the receiver").waitFor();
  await card("unsigned").getByText("ingest.webhooks.secrets.other is missing").waitFor();
  await rows.first().getByRole("button", { name: /^Show/ }).click();
  await page.getByLabel("Body of the message").getByText(MARKUP).waitFor();
  await pictures(page, shots, "webhooks");

  answers["/ops"] = 200;
  await rows.first().getByRole("button", { name: /^Retry/ }).click();
  await rows.nth(3).waitFor({ state: "detached" });
  await rows.first().getByRole("button", { name: /^Discard/ }).click();
  await page.getByRole("dialog").getByText("will never reach the receiver").waitFor();
  await pictures(page, shots, "webhooks-discard");
  await button("Discard").click();
  await rows.nth(2).waitFor({ state: "detached" });
  await button("Retry all").click();
  await page.getByText("The dead-letter queue is empty").waitFor();
  await button("Send a test to ops").click();
  const delivered = (name, count) => card(name).locator("dl div", { hasText: new RegExp(`^Delivered${count}$`) }).waitFor();
  await delivered("ops", 4);
  const types = accepted.filter((body) => body.webhook === "ops").map((body) => body.type);
  assert.deepEqual(types.sort(), ["event.rejected", "event.rejected", "event.rejected", "webhook.test"]);

  await button("Messages of retired").click();
  await page.getByRole("tab", { name: "Pending" }).click();
  await page.locator('table[aria-label="Pending messages"]').getByText("410 Gone").waitFor();
  answers["/retired"] = 200;
  await button("Resume retired").click();
  await delivered("retired", 4);
  await page.getByText("No pending messages").waitFor();
  assert.deepEqual(page.violations, []);
  console.log("webhooks: ok");
} finally {
  await browser.close();
  await cluster.stop();
  receiver.close();
  rmSync(directory, { recursive: true, force: true });
}
