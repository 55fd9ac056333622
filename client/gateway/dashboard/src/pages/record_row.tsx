// One record: a line that opens to its key, value and headers.

import { memo, useMemo, useState } from "react";
import { query } from "../api";
import { jsonLines } from "../diff";
import { bytes, count, dateTime, unreordered } from "../format";
import { announce } from "../forms";
import { link, recordLink } from "../route";
import { Badge, Excerpt, Tabs } from "../ui";
import { bytesOf, hex, hexDump, isBinary, isJson, preview, save, timeOf, type StoredBytes, type StoredRecord } from "./record_bytes";
import type { Decoder } from "./record_decoders";
import { Resend } from "./record_resend";

/// Longer contents are cut, because a browser needs seconds to lay them out.
const MAX_CHARACTERS = 300_000;
const MAX_HEX_BYTES = 65_536;

type View = "decoded" | "json" | "text" | "hex";

/// The views that fit the bytes, the most readable first.
function viewsOf(part: StoredBytes): [View, string][] {
  const plain: [View, string][] = [["text", "Text"], ["hex", "Hex"]];
  const views = isBinary(part) ? plain.toReversed() : plain;
  if (part.text !== undefined && /^\s*[{[]/.test(part.text) && isJson(part.text.trim())) views.unshift(["json", "JSON"]);
  if (part.decoded !== undefined) views.unshift(["decoded", "Decoded"]);
  return views;
}

function render(part: StoredBytes, raw: Uint8Array, view: View): string {
  if (view === "hex") return hexDump(raw.subarray(0, MAX_HEX_BYTES));
  if (view === "text") return part.text ?? new TextDecoder().decode(raw);
  return jsonLines((view === "decoded" ? part.decoded : part.text) ?? "").join("\n");
}

function headerText(value: StoredBytes): string {
  if (!isBinary(value)) return value.text ?? "";
  const raw = bytesOf(value);
  return hex(raw.subarray(0, MAX_HEX_BYTES)) + (raw.length > MAX_HEX_BYTES ? ` … (${bytes(raw.length)})` : "");
}

function Part({ name, topic, record, part }: { name: "Key" | "Value"; topic: string; record: StoredRecord; part: StoredBytes }) {
  const views = useMemo(() => viewsOf(part), [part]);
  const [view, setView] = useState(views[0]?.[0] ?? "hex");
  const raw = useMemo(() => bytesOf(part), [part]);
  const text = useMemo(() => render(part, raw, view), [part, raw, view]);
  const isCut = view === "hex" ? raw.length > MAX_HEX_BYTES : text.length > MAX_CHARACTERS;
  const { schema } = part;
  const word = name.toLowerCase();
  const copy = () => navigator.clipboard.writeText(text).then(() => announce(`Copied the ${word}.`), () => announce("The browser does not allow copying.", "warn"));
  return (
    <section className={`part ${word}-part`} aria-label={name}>
      <header>
        <h3>{name}</h3>
        <Tabs label={`View of the ${word}`} tabs={views} now={view} go={setView} />
        <span className="muted" title={`${count(raw.length)} bytes`}>
          {bytes(raw.length)}
          {schema !== undefined && <>, decoded with <a href={link("schemas") + query({ id: schema.id, guid: schema.guid, prefer: `${topic}-${word}` })}>schema {schema.id}</a></>}
          {part.decoder !== undefined && <>, as {part.decoder}</>}
          {schema?.message !== undefined && <>, message <code>{schema.message}</code></>}
        </span>
        <span className="pager">
          {isSecureContext && <button type="button" className="quiet" aria-label={`Copy the ${word}`} onClick={copy}>Copy</button>}
          <button type="button" className="quiet" aria-label={`Save the ${word}`} onClick={() => save(`${topic}-${record.partition}-${record.offset}.${word}`, [raw])}>Save</button>
        </span>
      </header>
      {part.error !== undefined && <p className="undecoded"><strong>{name} not decoded:</strong> {part.error}</p>}
      <pre className={view} tabIndex={0}>{view === "hex" ? text : unreordered(text.slice(0, MAX_CHARACTERS))}</pre>
      {view === "text" && part.text === undefined && <p className="muted">The bytes are not UTF-8. Hex shows those that are replaced here.</p>}
      {isCut && <p className="muted">This is the beginning. Save has all bytes.</p>}
    </section>
  );
}

function SchemaBadge({ value, amongSchemas }: { value: StoredBytes; amongSchemas: boolean }) {
  if (value.error !== undefined) return <Badge tone="warn" title={value.error}>not decoded</Badge>;
  if (value.schema !== undefined) return <Badge tone="info" title="Decoded with this schema">schema {value.schema.id}</Badge>;
  return amongSchemas ? <Badge tone="warn" title="Stored without a schema id, unlike other records">no schema</Badge> : null;
}

/// `amongSchemas` tells that other values of the list have a schema. `sent` is called when the topic has got a copy.
export const RecordRow = memo(function RecordRow(props: { topic: string; record: StoredRecord; isWanted: boolean; amongSchemas: boolean; keyDecoder: Decoder | undefined; valueDecoder: Decoder | undefined; sent: () => void }) {
  const { topic, record, isWanted } = props;
  const { keyDecoder, valueDecoder } = props;
  const [open, setOpen] = useState(isWanted);
  const { key, value, headers } = record;
  const time = dateTime(timeOf(record));
  return (
    <li className={open ? "open" : ""}>
      <button type="button" className="record" aria-expanded={open} onClick={() => setOpen(!open)}>
        <time>{time}</time>
        <span className="place"><span className="partition">{record.partition}</span>:<span className="offset">{record.offset}</span></span>
        <span className="key">
          {key?.error !== undefined && keyDecoder !== undefined && <Badge tone="warn" title={key.error}>not decoded</Badge>}
          {key === null ? <i>no key</i> : <Excerpt text={preview(key)} />}
        </span>
        <span className="value">
          {value !== null && <SchemaBadge value={value} amongSchemas={props.amongSchemas} />}
          {value === null ? <i>no value (tombstone)</i> : <Excerpt text={preview(value)} />}
        </span>
      </button>
      {open && (
        <div className="record-more">
          {value !== null && <Part name="Value" topic={topic} record={record} part={value} />}
          <div className="record-side">
            {key !== null && <Part name="Key" topic={topic} record={record} part={key} />}
            {headers.length > 0 && (
              <section className="part" aria-label="Headers">
                <header><h3>Headers</h3></header>
                <dl>
                  {headers.map((header, index) => (
                    <div key={index}>
                      <dt><Excerpt text={header.name} /></dt>
                      <dd>{header.value === null ? <i>no value</i> : <Excerpt text={headerText(header.value)} />}</dd>
                    </div>
                  ))}
                </dl>
              </section>
            )}
            <a href={recordLink(topic, record.partition, record.offset) + query({ keyDecoder, valueDecoder }).replace("?", "&")}>Link to offset {record.offset} of partition {record.partition}</a>
            <Resend topic={topic} record={record} sent={props.sent} />
          </div>
        </div>
      )}
    </li>
  );
});
