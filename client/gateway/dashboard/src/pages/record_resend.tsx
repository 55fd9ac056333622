// Writes a stored record again, with the same bytes, to its own topic or to another one. A dead letter leads to its
// queue instead, where a redrive is counted.

import { useState } from "react";
import { query, useLoad } from "../api";
import { change } from "../change";
import { Action, Dialog, TextField } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { link } from "../route";
import { bytesOf, hex, type StoredBytes, type StoredRecord } from "./record_bytes";
import { TOPIC_NAME } from "./topic_changes";
import { outcome } from "./topic_produce";
import { ingestWarning, topicPath, useSettled } from "./topic_usage";

function members(name: "key" | "value", part: StoredBytes | null) {
  if (part === null) return { [name]: null };
  return { [name]: part.base64 ?? part.text, [`${name}Encoding`]: part.base64 === undefined ? "text" : "base64" };
}

/// The stored bytes and not the decoded form, which may be encoded differently. Headers in a list keep their order.
function copyOf(record: StoredRecord) {
  const headers = record.headers.map(({ name, value }) => ({ key: name, value_hex: value && hex(bytesOf(value)).replaceAll(" ", "") }));
  return { ...members("key", record.key), ...members("value", record.value), headers };
}

function ResendDialog({ topic, record, sent, close }: { topic: string; record: StoredRecord; sent: () => void; close: () => void }) {
  const [target, setTarget] = useState(topic);
  const isValid = TOPIC_NAME.test(target);
  const asked = useSettled(isValid ? target : topic);
  const rights = useRights("topic", asked);
  const { data, problem } = useLoad<Api.Topic>(topicPath(asked));
  const isChecked = asked === target && rights.known;
  const error = isChecked ? (rights.refusal("write") ?? problem?.message) : undefined;
  const isSame = target === topic;
  const submit = async () => {
    const written = await change<Api.ProduceResult>("POST", `${topicPath(target)}/records`, { ...copyOf(record), partition: isSame ? record.partition : undefined });
    if (isSame) sent();
    return outcome(written);
  };
  const losses = [
    data?.configs["cleanup.policy"]?.includes("compact") && `The topic is compacted: the copy ${record.value === null ? "deletes" : "replaces"} all records with its key, newer ones too.`,
    ingestWarning(target) !== "" && "The ingest pipeline reads this topic and acts on the record.",
    record.headers.some(({ name }) => name.includes("\uFFFD")) && "The name of a header is not UTF-8, and will differ in the copy.",
  ];
  return (
    <Dialog title={`Send record ${record.partition}:${record.offset} again`} action="Send record" submit={submit} close={close} losses={losses} blocked={!isChecked || data === undefined || error !== undefined}>
      <TextField label="Topic" value={target} set={setTarget} error={isValid ? error : "Enter the name of a topic"} hint={isSame ? `The copy goes to partition ${record.partition}` : "The key chooses the partition"} />
      <p className="muted">The copy has the same key, value and headers, and a new timestamp. Every group that reads the topic will get it.</p>
    </Dialog>
  );
}

/// The address of a dead letter in the list of its queue; undefined for other records.
function letterLink(topic: string, record: StoredRecord): string | undefined {
  const header = (name: string) => record.headers.find((one) => one.name === `__dlq.errors.${name}`)?.value?.text;
  const [source, group] = [header("topic"), header("group")];
  // A job may have the headers of a letter that was copied back.
  if (!source || !group || source === topic) return undefined;
  return link("queues", source, group) + query({ tab: "dead", letter: `${record.partition}:${record.offset}` });
}

/// `sent` is called after a copy was written to the record's own topic.
export function Resend(props: { topic: string; record: StoredRecord; sent: () => void }) {
  const [open, setOpen] = useState(false);
  const letter = letterLink(props.topic, props.record);
  if (letter !== undefined) return <a href={letter}>Redrive or discard this dead letter in its queue</a>;
  return (
    <div className="actions">
      <Action onClick={() => setOpen(true)}>Send again</Action>
      {open && <ResendDialog {...props} close={() => setOpen(false)} />}
    </div>
  );
}
