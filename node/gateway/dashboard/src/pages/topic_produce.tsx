// The dialogue that writes one record.

import { useState } from "react";
import { change } from "../change";
import { Dialog, FieldRow, SelectField, TextArea, TextField } from "../forms";
import type * as Api from "../openapi";
import { ingestWarning, topicPath } from "./topic_usage";

type Format = "json" | "text" | "base64" | "schema" | "none";

const FORMATS: [Format, string][] = [
  ["json", "JSON"],
  ["text", "Text"],
  ["base64", "Bytes in Base64"],
  ["schema", "JSON, encoded with the topic's latest schema"],
  ["none", "No value (tombstone)"],
];

/// Reads lines that each have a name, the `separator` and a value.
export function pairs(text: string, separator: string): { values: Record<string, string>; error?: string } {
  const values = new Map<string, string>();
  for (const [index, line] of text.split("\n").entries()) {
    if (line.trim() === "") continue;
    const name = line.slice(0, Math.max(0, line.indexOf(separator))).trim();
    if (name === "") return { values: {}, error: `Line ${index + 1} needs a name, “${separator}” and a value` };
    if (values.has(name)) return { values: {}, error: `Line ${index + 1} repeats ${name}` };
    values.set(name, line.slice(line.indexOf(separator) + 1).trim());
  }
  return { values: Object.fromEntries(values) };
}

function jsonError(text: string): string | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch (error) {
    return `Not valid JSON: ${(error as Error).message}`;
  }
}

export function Produce(props: { topic: string; partitions: number; compacted: boolean; produced: (partition: number) => void; close: () => void }) {
  const { topic } = props;
  const [key, setKey] = useState("");
  const [partition, setPartition] = useState("");
  const [format, setFormat] = useState<Format>("json");
  const [value, setValue] = useState("");
  const [headerLines, setHeaderLines] = useState("");
  const isJson = format === "json" || format === "schema";
  const invalid = isJson ? jsonError(value) : undefined;
  const headers = pairs(headerLines, ":");
  const submit = async () => {
    const members = JSON.stringify({
      key: key === "" ? undefined : key,
      partition: partition === "" ? undefined : Number(partition),
      headers: headers.values,
      valueEncoding: format === "text" || format === "base64" ? format : undefined,
      valueSchema: format === "schema" ? { version: "latest" } : undefined,
    });
    // JSON is sent as it was typed, so that long numbers keep their digits.
    const text = isJson ? value : JSON.stringify(format === "none" ? null : format === "base64" ? value.replace(/\s/g, "") : value);
    const written = await change<Api.ProduceResult>("POST", `${topicPath(topic)}/records`, `${members.slice(0, -1)},"value":${text}}`);
    props.produced(written.partition);
    const place = `offset ${written.offset} of partition ${written.partition}`;
    return written.duplicate === true ? `Not written again: the topic has this record at ${place}.` : `Wrote the record at ${place}.`;
  };
  const isTombstone = format === "none" || (format === "json" && value.trim() === "null");
  const losses = [
    props.compacted && key !== "" && <>The topic is compacted: this record {isTombstone ? "deletes" : "replaces"} the earlier ones with the key <strong>{key}</strong>.</>,
    ingestWarning(topic) !== "" && "The ingest pipeline reads this topic and acts on the record. Send events on the Ingest page instead.",
  ];
  return (
    <Dialog title={`Produce a record to ${topic}`} action="Produce" submit={submit} close={props.close} losses={losses} blocked={invalid !== undefined || headers.error !== undefined}>
      <FieldRow>
        <TextField label="Key" value={key} set={setKey} required={props.compacted} placeholder={props.compacted ? "" : "none"} />
        <TextField label="Partition" type="number" min={0} max={props.partitions - 1} placeholder="automatic" value={partition} set={setPartition} />
      </FieldRow>
      <SelectField label="Format" options={FORMATS} value={format} set={setFormat} />
      {format !== "none" && <TextArea label="Value" value={value} set={setValue} error={value === "" ? undefined : invalid} />}
      <TextArea label="Headers" rows={2} placeholder="source: dashboard" value={headerLines} set={setHeaderLines} hint="Optional; one name: value on each line" error={headers.error} />
    </Dialog>
  );
}
