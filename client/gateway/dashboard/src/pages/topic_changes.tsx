// The buttons and dialogues that create, extend, purge and delete topics.

import { useState } from "react";
import { change } from "../change";
import { count, plural } from "../format";
import { Action, Dialog, FieldRow, TextArea, TextField } from "../forms";
import type * as Api from "../openapi";
import { useRights, type Rights } from "../rights";
import { go, link } from "../route";
import "./changes.css";
import { pairs, Produce } from "./topic_produce";
import { Settings } from "./topic_settings";
import { Counting, contents, ingestWarning, readers, topicPath, useSettled, useUsage } from "./topic_usage";

export const TOPIC_NAME = /^(?!\.\.?$)[\w.-]{1,249}$/;
export const TOPIC_NAME_RULE = "Use 1 to 249 letters, digits, dots, underscores and hyphens";
const MAX_INT = 2 ** 31 - 1;

function CreateDialog({ close }: { close: () => void }) {
  const [name, setName] = useState("");
  const [partitions, setPartitions] = useState("");
  const [replicas, setReplicas] = useState("");
  const [settings, setSettings] = useState("");
  const isValid = TOPIC_NAME.test(name);
  const asked = useSettled(isValid ? name : "");
  const onCluster = useRights();
  const onTopic = useRights(asked === "" || onCluster.may("create") ? "cluster" : "topic", asked);
  const refusal = isValid && asked === name && onTopic.known ? onTopic.refusal("create") : undefined;
  const configs = pairs(settings, "=");
  const submit = async () => {
    const number = (text: string) => (text === "" ? undefined : Number(text));
    await change("POST", "/v1/topics", { name, partitions: number(partitions), replicationFactor: number(replicas), configs: configs.values });
    go(link("topics", name));
    return `Created topic ${name}.`;
  };
  return (
    <Dialog title="Create a topic" action="Create topic" submit={submit} close={close} blocked={!isValid || refusal !== undefined || configs.error !== undefined}>
      <TextField label="Name" value={name} set={setName} error={name === "" || isValid ? refusal : TOPIC_NAME_RULE} />
      <FieldRow>
        <TextField label="Partitions" type="number" min={1} max={MAX_INT} placeholder="default" value={partitions} set={setPartitions} hint="Can be raised later, never lowered" />
        <TextField label="Replicas" type="number" min={1} max={MAX_INT} placeholder="default" value={replicas} set={setReplicas} hint="Copies of each partition" />
      </FieldRow>
      <TextArea label="Settings" rows={3} placeholder="retention.ms=86400000" value={settings} set={setSettings} hint="Optional; one key=value on each line" error={configs.error} />
    </Dialog>
  );
}

/// The right to create depends on the name, so the dialogue checks it.
export function CreateTopic() {
  const [open, setOpen] = useState(false);
  return (
    <>
      <Action kind="primary" onClick={() => setOpen(true)}>New topic</Action>
      {open && <CreateDialog close={() => setOpen(false)} />}
    </>
  );
}

function AddPartitions({ topic, now, close }: { topic: string; now: number; close: () => void }) {
  const [total, setTotal] = useState(String(now + 1));
  const isIngest = ingestWarning(topic) !== "";
  const submit = async () => {
    await change("POST", `${topicPath(topic)}/partitions`, { partitions: Number(total) });
    return `Topic ${topic} has ${plural(Number(total), "partition")} now.`;
  };
  const losses = [
    "Partitions cannot be removed again.",
    "New records of a key may go to another partition than its old ones, so readers may see them out of order. Compaction and deduplication do not work across partitions.",
    isIngest && "The ingest pipeline relies on finding the records of a key in one partition.",
  ];
  return (
    <Dialog title={`Add partitions to ${topic}`} action="Add partitions" submit={submit} close={close} losses={losses} typed={isIngest ? topic : undefined}>
      <TextField label="New number of partitions" type="number" required min={now + 1} max={MAX_INT} value={total} set={setTotal} hint={`It has ${count(now)} now`} />
    </Dialog>
  );
}

function Delete({ topic, close }: { topic: string; close: () => void }) {
  const { usage, counting } = useUsage(topic);
  const submit = async () => {
    await change("DELETE", topicPath(topic));
    go(link("topics"));
    return `Deleted topic ${topic}.`;
  };
  const losses = [
    <>Deletes <strong>{contents(usage)}</strong>{usage !== undefined && ` in ${plural(usage.partitions, "partition")}`}. This cannot be undone.</>,
    readers(usage, "Their offsets in it are lost."),
    ingestWarning(topic),
  ];
  return (
    <Dialog title={`Delete topic ${topic}`} action="Delete topic" submit={submit} close={close} losses={counting ? [] : losses} typed={topic} blocked={counting}>
      {counting && <Counting />}
    </Dialog>
  );
}

function Purge({ topic, purged, close }: { topic: string; purged: () => void; close: () => void }) {
  const { usage, counting } = useUsage(topic);
  const submit = async () => {
    // A purge that fails may have emptied some partitions.
    const { deleted } = await change<Api.PurgedTopic>("DELETE", `${topicPath(topic)}/records`).finally(purged);
    return `Deleted ${plural(deleted, "record")} of topic ${topic}.`;
  };
  const losses = [
    <>Deletes <strong>{contents(usage)}</strong>, and those that are written until you confirm. This cannot be undone.</>,
    readers(usage, "Unread records are deleted too."),
    ingestWarning(topic),
  ];
  return (
    <Dialog title={`Purge topic ${topic}`} action="Purge topic" submit={submit} close={close} losses={counting ? [] : losses} typed={topic} blocked={counting}>
      <p className="muted">The topic keeps its partitions and settings, and its offsets continue.</p>
      {counting && <Counting />}
    </Dialog>
  );
}

/// `changed` is called when a dialogue closes, `produced` with the partition of a new record, and `purged` after a purge.
export function TopicActions(props: { topic: string; partitions: number; compacted: boolean; rights: Rights; changed: () => void; produced: (partition: number) => void; purged: () => void }) {
  const { topic, partitions, rights } = props;
  const [open, setOpen] = useState<"produce" | "settings" | "partitions" | "purge" | "delete">();
  const close = () => (setOpen(undefined), props.changed());
  return (
    <div className="actions" role="group" aria-label="Changes of this topic">
      <Action refusal={rights.refusal("write")} onClick={() => setOpen("produce")}>Produce a record</Action>
      <Action refusal={rights.refusal("alter-configs")} onClick={() => setOpen("settings")}>Change settings</Action>
      <Action refusal={rights.refusal("alter")} onClick={() => setOpen("partitions")}>Add partitions</Action>
      <Action refusal={rights.refusal("delete")} onClick={() => setOpen("purge")} kind="danger">Purge topic</Action>
      <Action refusal={rights.refusal("delete")} onClick={() => setOpen("delete")} kind="danger">Delete topic</Action>
      {open === "produce" && <Produce topic={topic} partitions={partitions} compacted={props.compacted} produced={props.produced} close={close} />}
      {open === "settings" && <Settings topic={topic} close={close} />}
      {open === "partitions" && <AddPartitions topic={topic} now={partitions} close={close} />}
      {open === "purge" && <Purge topic={topic} purged={props.purged} close={close} />}
      {open === "delete" && <Delete topic={topic} close={close} />}
    </div>
  );
}
