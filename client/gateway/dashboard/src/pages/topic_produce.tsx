// The dialogue that writes one record.

import { useState } from "react";
import { change } from "../change";
import { CheckField, Dialog, FieldRow, SelectField, TextArea, TextField } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { useTopicSchemas } from "./topic_schemas";
import { ingestWarning, topicPath } from "./topic_usage";

type Format = "json" | "text" | "base64" | "schema" | "none";

const FORMATS: [Format, string][] = [
  ["json", "JSON"],
  ["text", "Text"],
  ["base64", "Bytes in Base64"],
  ["schema", "JSON, encoded with the topic's schema"],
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

/// The announcement after a write.
export function outcome(written: Api.ProduceResult): string {
  const place = `offset ${written.offset} of partition ${written.partition}`;
  return written.duplicate === true ? `Not written again: the topic has this record at ${place}.` : `Wrote the record at ${place}.`;
}

export function Produce(props: { topic: string; partitions: number; compacted: boolean; produced: (partition: number) => void; close: () => void }) {
  const { topic } = props;
  const [key, setKey] = useState("");
  const [partition, setPartition] = useState("");
  const { data: schemas, problem } = useTopicSchemas(topic, useRights("topic", topic).may("read"));
  const [chosen, setFormat] = useState<Format>();
  const format = chosen ?? (schemas?.value === undefined ? "json" : "schema");
  const [encodesKey, setEncodesKey] = useState(true);
  const keySchema = encodesKey && key !== "" ? schemas?.key?.choice : undefined;
  const keyError = keySchema === undefined || jsonError(key) === undefined ? undefined : 'Enter JSON, such as 7, "text" or {"id":7}';
  const [value, setValue] = useState("");
  const [headerLines, setHeaderLines] = useState("");
  const isJson = format === "json" || format === "schema";
  const invalid = isJson ? jsonError(value) : undefined;
  const headers = pairs(headerLines, ":");
  const submit = async () => {
    const members = JSON.stringify({
      keySchema,
      partition: partition === "" ? undefined : Number(partition),
      headers: headers.values,
      valueEncoding: format === "text" || format === "base64" ? format : undefined,
      valueSchema: format === "schema" ? (schemas?.value?.choice ?? { version: "latest" }) : undefined,
    });
    // JSON is sent as it was typed, so that long numbers keep their digits.
    const text = isJson ? value : JSON.stringify(format === "none" ? null : format === "base64" ? value.replace(/\s/g, "") : value);
    const keyText = keySchema === undefined ? JSON.stringify(key === "" ? null : key) : key;
    const written = await change<Api.ProduceResult>("POST", `${topicPath(topic)}/records`, `${members.slice(0, -1)},"key":${keyText},"value":${text}}`);
    props.produced(written.partition);
    return outcome(written);
  };
  const isTombstone = format === "none" || (isJson && value.trim() === "null");
  const losses = [
    props.compacted && key !== "" && <>The topic is compacted: this record {isTombstone ? "deletes" : "replaces"} the earlier ones with the key <strong>{key}</strong>.</>,
    ingestWarning(topic) !== "" && "The ingest pipeline reads this topic and acts on the record. Send events on the Ingest page instead.",
    schemas?.value !== undefined && format !== "schema" && !isTombstone && `The value is not encoded with ${schemas.value.name}. Consumers that expect a schema may fail on it.`,
    schemas?.key !== undefined && key !== "" && !encodesKey && `The key is not encoded with ${schemas.key.name}. Consumers that expect a schema may fail on it.`,
    problem !== undefined && `The topic may have a schema, which could not be looked up: ${problem.message}.`,
  ];
  const isLoading = schemas === undefined && problem === undefined;
  return (
    <Dialog title={`Produce a record to ${topic}`} action="Produce" submit={submit} close={props.close} losses={losses} blocked={isLoading || (invalid ?? keyError ?? headers.error) !== undefined}>
      <FieldRow>
        <TextField label="Key" value={key} set={setKey} required={props.compacted} placeholder={props.compacted ? "" : "none"} error={keyError} />
        <TextField label="Partition" type="number" min={0} max={props.partitions - 1} placeholder="automatic" value={partition} set={setPartition} />
      </FieldRow>
      {schemas?.key !== undefined && <CheckField label={`Encode the key with ${schemas.key.name}`} value={encodesKey} set={setEncodesKey} />}
      <SelectField label="Format" options={FORMATS} value={format} set={setFormat} hint={format === "schema" && schemas?.value !== undefined && `Encoded with ${schemas.value.name}`} />
      {format !== "none" && <TextArea label="Value" value={value} set={setValue} error={value === "" ? undefined : invalid} />}
      <TextArea label="Headers" rows={2} placeholder="source: dashboard" value={headerLines} set={setHeaderLines} hint="Optional; one name: value on each line" error={headers.error} />
    </Dialog>
  );
}
