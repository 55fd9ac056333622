// The forms in which records are shown and saved. None of them parses and rewrites JSON.

import type * as Api from "../openapi";

const HEX_COLUMNS = 16;
const PREVIEW_CHARACTERS = 300;

/// A key or a value. It has either `text` or `base64`.
export type StoredBytes = Api.StoredBytes;
export type StoredRecord = Api.StoredRecord;

export function timeOf(record: StoredRecord): number {
  return Number(JSON.stringify(record.timestamp));
}

export function bytesOf({ text, base64 }: StoredBytes): Uint8Array<ArrayBuffer> {
  return base64 === undefined ? new TextEncoder().encode(text) : Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

export function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/// Binary data can be valid UTF-8, but then has control characters other than white space and the escape of terminals.
export function isBinary({ text }: StoredBytes): boolean {
  return text === undefined || /[^\P{Cc}\t\n\r]/u.test(text.slice(0, PREVIEW_CHARACTERS).replaceAll("\x1b", ""));
}

export const hex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

/// The beginning of a key or value, for one line.
export function preview(part: StoredBytes): string {
  if (part.decoder === "uuid") return part.decoded?.slice(1, -1) ?? "";
  if (part.decoded !== undefined || !isBinary(part)) return (part.decoded ?? part.text ?? "").slice(0, PREVIEW_CHARACTERS);
  return hex(bytesOf(part.base64 === undefined ? { text: part.text?.slice(0, 100) ?? "" } : { base64: part.base64.slice(0, 132) }));
}

/// Lines of position, bytes and ASCII characters, as `hexdump -C` writes them.
export function hexDump(bytes: Uint8Array): string {
  const lines: string[] = [];
  for (let at = 0; at < bytes.length; at += HEX_COLUMNS) {
    const row = bytes.subarray(at, at + HEX_COLUMNS);
    const characters = Array.from(row, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    lines.push(`${at.toString(16).padStart(8, "0")}  ${hex(row).padEnd(HEX_COLUMNS * 3)} ${characters.join("")}`);
  }
  return lines.join("\n");
}

function members(name: "key" | "value", part: StoredBytes | null): string {
  if (part === null) return `"${name}":null`;
  if (part.decoder !== undefined) return `"${name}":${part.decoded},"${name}Decoder":"${part.decoder}"`;
  if (part.decoded !== undefined) return `"${name}":${part.decoded.replace(/[\r\n]/g, "")},"${name}Schema":${JSON.stringify(part.schema)}`;
  if (part.text === undefined) return `"${name}":"${part.base64}","${name}Encoding":"base64"`;
  const { text } = part;
  if (name === "key") return `"key":${JSON.stringify(text)}`;
  const fitsLine = text !== "null" && text === text.trim() && !/[\r\n]/.test(text) && isJson(text);
  return fitsLine ? `"value":${text}` : `"value":${JSON.stringify(text)},"valueEncoding":"text"`;
}

/// A record as one line of JSON, in the form of the HTTP API. `POST /produce` accepts it unless it names a decoder.
export function eventLine(record: StoredRecord): string {
  const replaced = (["key", "value"] as const).filter((name) => record[name]?.schema !== undefined).map((name) => `__${name}_schema_id`);
  const headers = new Map<string, unknown[]>();
  for (const { name, value } of record.headers) {
    if (!replaced.includes(name)) headers.set(name, [...(headers.get(name) ?? []), value === null ? null : (value.text ?? { base64: value.base64 })]);
  }
  const byName = Object.fromEntries([...headers].map(([name, values]) => [name, values.length === 1 ? values[0] : values]));
  const place = `"partition":${record.partition},"offset":${record.offset},"timestamp":${JSON.stringify(record.timestamp)}`;
  return `{${place},${members("key", record.key)},${members("value", record.value)},"headers":${JSON.stringify(byName)}}\n`;
}

/// Lets the browser save a file.
export function save(name: string, parts: BlobPart[]) {
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
}
