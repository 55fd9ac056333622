// The buttons and dialogues that create a queue, and send its dead jobs again.

import { useState } from "react";
import { change } from "../change";
import { NONE, compact, plural } from "../format";
import { Action, CheckField, Dialog, FieldRow, TextArea, TextField, announce } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { go, link, recordLink } from "../route";
import { Prose } from "../ui";
import { TOPIC_NAME, TOPIC_NAME_RULE } from "./topic_changes";
import { pairs } from "./topic_produce";

const HOUR_MS = 3_600_000;
/// Dead letters that a report names.
const NAMED_LETTERS = 5;

export function deadCount(dead: Pick<Api.DeadJobs, "count" | "upperBound"> | null): string {
  if (dead === null) return NONE;
  return `${dead.upperBound ? "≤ " : ""}${compact(dead.count)}`;
}

function CreateDialog({ close }: { close: () => void }) {
  const [topic, setTopic] = useState("");
  const [group, setGroup] = useState("");
  const [partitions, setPartitions] = useState("");
  const [delayHours, setDelayHours] = useState("");
  const [ordered, setOrdered] = useState(false);
  const [settings, setSettings] = useState("");
  const configs = pairs(settings, "=");
  const submit = async () => {
    const created = await change<Api.CreatedQueue>("POST", "/v1/queues", {
      topic,
      group: group.trim(),
      partitions: partitions === "" ? undefined : Number(partitions),
      maxDelayMs: delayHours === "" ? undefined : Math.round(Number(delayHours) * HOUR_MS),
      ordered,
      configs: configs.values,
    });
    go(link("queues", created.topic, created.group));
    announce([`Created queue ${created.group} on topic ${created.topic}.`, ...created.warnings].join(" "), created.warnings.length > 0 ? "warn" : "good");
  };
  const isValid = TOPIC_NAME.test(topic);
  return (
    <Dialog title="Create a queue" action="Create queue" submit={submit} close={close} blocked={!isValid || group.trim() === "" || configs.error !== undefined}>
      <FieldRow>
        <TextField label="Topic" value={topic} set={setTopic} hint="Holds the jobs; created if it is missing" error={topic === "" || isValid ? undefined : TOPIC_NAME_RULE} />
        <TextField label="Group" value={group} set={setGroup} hint="The name that its workers share" />
      </FieldRow>
      <FieldRow>
        <TextField label="Partitions" type="number" min={1} placeholder="default" value={partitions} set={setPartitions} hint="Of a new topic" />
        <TextField label="Longest delay in hours" type="number" min={0} step="any" placeholder="no delays" value={delayHours} set={setDelayHours} hint="For jobs that are due later" />
      </FieldRow>
      <CheckField label="Run the jobs of each key in order" value={ordered} set={setOrdered} />
      <TextArea label="Settings" rows={2} placeholder="share.delivery.count.limit=5" value={settings} set={setSettings} hint="Optional; one key=value on each line" error={configs.error} />
    </Dialog>
  );
}

/// The rights depend on the names, so only the gateway checks them.
export function CreateQueue() {
  const [open, setOpen] = useState(false);
  return (
    <>
      <Action kind="primary" onClick={() => setOpen(true)}>New queue</Action>
      {open && <CreateDialog close={() => setOpen(false)} />}
    </>
  );
}

/// Repeats the request, which stops after some seconds. The number of jobs at the start bounds the work, because jobs
/// that die again would otherwise go round forever.
async function redriveAll(path: string, jobs: number, progress: (sent: number) => void): Promise<Api.RedriveResponse> {
  for (let sent = 0; ; ) {
    const response = await change<Api.RedriveResponse>("POST", `${path}/redrive`, {});
    sent += response.sent;
    progress(sent);
    if (response.notReached === 0 || response.sent === 0 || sent >= jobs) return { ...response, sent };
  }
}

/// `letters` is the dead-letter topic, and `path` that of the queue.
export function Redrive(props: { path: string; topic: string; letters: string; dead: Api.DeadJobs; done: (result: Api.RedriveResponse) => void }) {
  const { topic, letters, dead } = props;
  const [open, setOpen] = useState(false);
  const [sent, setSent] = useState(0);
  const onTopic = useRights("topic", topic);
  const onLetters = useRights("topic", letters);
  const refusal = onTopic.refusal("write") ?? onLetters.refusal("read") ?? (dead.count === 0 ? "No job is dead" : undefined);
  const submit = async () => {
    const result = await redriveAll(props.path, dead.count, setSent);
    props.done(result);
    const others = result.ofOtherTopics > 0 ? ` The group's other topics still have ${plural(result.ofOtherTopics, "dead job")}.` : "";
    announce(`Sent ${plural(result.sent, "job")} again.${others}`, result.sent > 0 ? "good" : "warn");
  };
  return (
    <>
      <Action refusal={refusal} onClick={() => (setSent(0), setOpen(true))}>Redrive dead jobs</Action>
      {open && (
        <Dialog title="Send the dead jobs again" action="Redrive" submit={submit} close={() => setOpen(false)}>
          <p>The group has {dead.upperBound && "up to "}<strong>{plural(dead.count, "dead job")}</strong> in {letters}. Those that came from <strong>{topic}</strong> are written to it as new records.</p>
          <p className="muted">Other groups that read the topic get them too. Fix the cause first, or the jobs will die again.</p>
          {sent > 0 && <p role="status">Sent {plural(sent, "job")} so far.</p>}
        </Dialog>
      )}
    </>
  );
}

/// The jobs that a redrive has left; nothing if it has sent all.
export function NotRedriven({ letters, result: { notSent, notReached } }: { letters: string; result: Api.RedriveResponse }) {
  if (notSent.length + notReached === 0) return null;
  return (
    <div className="notice bad" role="alert">
      <strong>The redrive has left {plural(notSent.length + notReached, "dead letter")}.</strong>
      <ul>
        {notSent.slice(0, NAMED_LETTERS).map(({ partition, offset, reason }) => (
          <li key={`${partition}:${offset}`}><a href={recordLink(letters, partition, offset)}>{partition}:{offset}</a> <Prose text={reason} /></li>
        ))}
      </ul>
    </div>
  );
}
