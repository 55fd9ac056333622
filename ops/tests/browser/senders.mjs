// Tests the upload of a workbook, the resubmission of the rows that a schema rejects, taking back and erasing:
//   node ops/tests/browser/senders.mjs target/release/strandline SCREENSHOT_DIRECTORY

import assert from "node:assert/strict";
import { resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { call, start } from "./cluster.mjs";
import { launch, openPage, pictures } from "./page.mjs";

const [binary, shots] = process.argv.slice(2).map((path) => resolve(path));
const MARKUP = "<img src=x onerror=alert(1)>";

/// Little-endian numbers, each given with its length in bytes.
function fields(...pairs) {
  return Buffer.concat(pairs.map(([length, number]) => Buffer.from(Uint32Array.of(number).buffer, 0, length)));
}

/// A ZIP archive of texts by their names.
function zip(files) {
  const [entries, directory] = [[], []];
  for (const [name, text] of Object.entries(files)) {
    // A gzip file is a header, the data as ZIP needs it, its checksum and its length.
    const packed = gzipSync(text);
    const data = packed.subarray(10, -8);
    const sizes = [[4, packed.readUInt32LE(packed.length - 8)], [4, data.length], [4, Buffer.byteLength(text)]];
    const common = fields([2, 20], [2, 0], [2, 8], [2, 0], [2, 33], ...sizes, [2, name.length], [2, 0]);
    const offset = Buffer.concat(entries).length;
    entries.push(fields([4, 0x04034b50]), common, Buffer.from(name), data);
    directory.push(fields([4, 0x02014b50], [2, 20]), common, fields([2, 0], [2, 0], [2, 0], [4, 0], [4, offset]), Buffer.from(name));
  }
  const [body, list, count] = [Buffer.concat(entries), Buffer.concat(directory), Object.keys(files).length];
  return Buffer.concat([body, list, fields([4, 0x06054b50], [4, 0], [2, count], [2, count], [4, list.length], [4, body.length], [2, 0])]);
}

/// A workbook whose sheets all have these rows. The last column has dates.
function workbook(sheets, rows) {
  const link = (kind, target) =>
    `<Relationships><Relationship Id="a" Type="http://schemas.openxmlformats.org/officeDocument/2006/relationships/${kind}" Target="${target}"/></Relationships>`;
  const cell = (value, at, row) =>
    typeof value === "number" ? `<c s="${Number(at === row.length - 1)}"><v>${value}</v></c>` : `<c t="inlineStr"><is><t>${value.replaceAll("<", "&lt;")}</t></is></c>`;
  return zip({
    "_rels/.rels": link("officeDocument", "xl/workbook.xml"),
    "xl/_rels/workbook.xml.rels": link("worksheet", "sheet.xml"),
    "xl/workbook.xml": `<workbook><sheets>${sheets.map((name) => `<sheet name="${name}" r:id="a"/>`).join("")}</sheets></workbook>`,
    "xl/styles.xml": '<styleSheet><cellXfs><xf numFmtId="0"/><xf numFmtId="14"/></cellXfs></styleSheet>',
    "xl/sheet.xml": `<worksheet><sheetData>${rows.map((row) => `<row>${row.map(cell).join("")}</row>`).join("")}</sheetData></worksheet>`,
  });
}

const cluster = await start(binary, ["--nodes", "1"]);
const browser = await launch();
try {
  const http = cluster.http(1);
  const allow = (...currencies) =>
    call("POST", `${http}/api/rules`, { merge: true, document: { schemas: [{ metric: "purchase", schema: { properties: { currency: { enum: currencies } } } }] } });
  await allow("EUR");
  const page = await openPage(browser);
  await page.goto(`${http}/#/ingest?tab=rejected`);
  const button = (name) => page.getByRole("button", { name, exact: true });
  const upload = (name, buffer) => page.getByLabel("Or a file").setInputFiles({ name, mimeType: "application/octet-stream", buffer });

  const buffer = workbook(["January", "Notes"], [
    ["Sales of January"],
    ["client", "type", "currency", "amount", "date"],
    ["Ann", "purchase", "EUR", 12.499999999999998, 45306.4375],
    ["Ben", "purchase", "USD", 3, 45307],
    ["Cem", "purchase", "USD", 4, 45308],
    [MARKUP, "purchase", "CHF", 100, 45309],
  ]);
  await upload("sales.xlsx", buffer);
  await button("Submit").click();
  await page.getByText('several sheets with cells: "January", "Notes"').waitFor();
  await page.getByLabel("Sheet").fill("January");
  await button("Submit").click();
  await page.getByTestId("answer").getByText("1 processed, 3 failed").waitFor();
  await page.locator(".results").getByRole("row", { name: /Ann purchase 12\.5 2024-01-15T10:30:00\.000Z/ }).waitFor();
  const rows = page.locator('table[aria-label="Events: rejected"] tbody tr');
  await rows.nth(2).getByText("schema_mismatch: at /currency").waitFor();
  await pictures(page, shots, "workbook");

  const resubmitBen = () => rows.filter({ hasText: "Ben" }).getByRole("button", { name: /^Resubmit/ }).click();
  await resubmitBen();
  await page.getByText("Still rejected: schema_mismatch").waitFor();
  await allow("EUR", "USD");
  await resubmitBen();
  await rows.filter({ hasText: "Ben" }).getByText("resubmitted").waitFor();
  await button("Resubmit all").click();
  await pictures(page, shots, "resubmit-all");
  await page.getByRole("dialog").getByRole("button", { name: "Resubmit" }).click();
  await page.getByText("1 resubmitted, 1 already written, 1 still rejected.", { exact: true }).waitFor();
  await rows.filter({ hasText: "Cem" }).getByText("resubmitted").waitFor();
  await pictures(page, shots, "resubmitted");

  await upload("sales.csv.gz", gzipSync("client,type,currency,amount,date\nBen,purchase,USD,3,2024-01-16\n"));
  await button("Submit").click();
  await page.locator(".results table").getByText("duplicate").waitFor();
  await button("Remove the file").click();
  await page.getByLabel("One event or an array").waitFor();

  await page.goto(`${http}/#/ingest?tab=uploads`);
  const payments = ["usd", "jpy", "usd", "usd", "usd", "u\u202esd"].map((currency, day) => `2024-01-1${day},49,${currency},note ${day},<b>x</b>\n`);
  await upload("payments.csv", Buffer.from(`Date,Amount,Currency,Note,<i>Tag</i>\n${payments.join("")}`));
  await button("Dry run").click();
  const unread = page.getByRole("list", { name: "Columns that are not read" });
  await unread.waitFor();
  assert.deepEqual(await unread.getByRole("listitem").allTextContents(), ["Currency “usd”, “jpy”, “u⟨U+202E⟩sd”", "Note many values", "<i>Tag</i> “<b>x</b>”"]);
  await pictures(page, shots, "unread-columns");

  await upload("fees.csv", Buffer.from("client,Net,date\nMüller,40,2024-01-15\n", "latin1"));
  await button("Dry run").click();
  await page.getByRole("alert").getByText("choose its encoding in this form").waitFor();
  await page.getByLabel("Encoding").selectOption("windows-1252");
  await page.getByLabel("Column of the amount").fill("Net");
  await button("Dry run").click();
  await page.getByText(/amount “Net”.*Sum: 40/).waitFor();
  assert.equal(await unread.count(), 0, "each column is read");
  await pictures(page, shots, "dry-run");
  const answer = page.waitForResponse((response) => response.request().method() === "POST" && response.url().includes("/api/events"));
  await button("Submit").click();
  await button(`Take back the upload ${(await (await answer).json()).upload}`).click();
  await page.getByText("lose 1 event, with a sum of 40").waitFor();
  await pictures(page, shots, "take-back");
  await button("Take back").click();
  await page.getByText("Removed 1 event.").waitFor();

  await call("POST", `${http}/api/rules`, { merge: true, document: { tenants: { field: "org" } } });
  await call("POST", `${http}/api/events`, [{ org: "acme", amount: 1 }, { org: "acme", amount: 2 }]);
  await page.goto(`${http}/#/ingest?tab=tenants`);
  await button("Erase the events of acme").click();
  await page.getByRole("dialog").getByRole("textbox").fill("acme");
  await pictures(page, shots, "erase");
  await button("Erase").click();
  await page.getByText("Removed 2 events.").waitFor();

  const [{ count, sum }] = (await call("GET", `${http}/api/aggregations`)).aggregations;
  assert.deepEqual([count, sum], [3, 19.5]);
  assert.deepEqual(page.violations, []);
  console.log("senders: ok");
} finally {
  await browser.close();
  await cluster.stop();
}
