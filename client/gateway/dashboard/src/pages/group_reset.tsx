// The dialogue that resets the offsets of a group. It commits exactly the offsets of its preview.

import { useState } from "react";
import { request, segment, useLoaded } from "../api";
import { change } from "../change";
import { count, dateTime, plural } from "../format";
import { Action, Dialog, FieldRow, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import { ProblemMessage } from "../ui";
import "./changes.css";
import { Counting, useSettled } from "./topic_usage";

type Preview = Api.Reset;
type To = "earliest" | "latest" | "time" | "offset";

const TARGETS: [To, string][] = [["earliest", "Earliest record"], ["latest", "Latest (the end)"], ["time", "A time"], ["offset", "An offset"]];
const SHOWN = 100;

function PreviewTable({ partitions }: Pick<Preview, "partitions">) {
  return (
    <div className="preview" tabIndex={0} role="region" aria-label="Preview">
      <table>
        <thead>
          <tr><th>Partition</th><th className="num extra">Committed</th><th className="num">New offset</th><th className="num">Skipped</th><th className="num">Read again</th></tr>
        </thead>
        <tbody>
          {partitions.slice(0, SHOWN).map((p) => (
            <tr key={p.partition}>
              <td>{p.partition}</td>
              <td className="num extra">{count(p.committed)}</td>
              <td className="num">{count(p.offset)}</td>
              <td className="num">{count(p.committed === null ? null : p.skipped)}</td>
              <td className="num">{count(p.committed === null ? null : p.readAgain)}</td>
            </tr>
          ))}
        </tbody>
      </table>
      {partitions.length > SHOWN && <p className="muted note">Showing the first {SHOWN} of {plural(partitions.length, "partition")}.</p>}
    </div>
  );
}

function ResetDialog({ group, topics, close }: { group: string; topics: string[]; close: () => void }) {
  const [topic, setTopic] = useState(topics[0] ?? "");
  const [partition, setPartition] = useState("");
  const [kind, setKind] = useState<To>("earliest");
  const [time, setTime] = useState(() => dateTime(Date.now() - 3_600_000).slice(0, 19).replace(" ", "T"));
  const [offset, setOffset] = useState("0");
  const path = `/v1/groups/${segment(group)}`;
  const timestamp = new Date(time).getTime();
  const isComplete = topic !== "" && /^\d{0,9}$/.test(partition) && (kind !== "time" || timestamp >= 0) && (kind !== "offset" || /^\d{1,15}$/.test(offset));
  const to = kind === "time" ? { timestamp } : kind === "offset" ? { offset: Number(offset) } : kind;
  const wanted = isComplete ? JSON.stringify({ topic, to, partitions: partition === "" ? undefined : [Number(partition)], dryRun: true }) : null;
  const body = useSettled(wanted) === wanted ? wanted : null;
  const { data: preview, problem } = useLoaded(body, (signal) => request<Preview>(`${path}/reset`, { method: "POST", body, signal }));
  const rows = preview?.partitions ?? [];
  const submit = async () => {
    await change("PUT", `${path}/offsets`, { offsets: rows.map(({ partition, offset }) => ({ topic, partition, offset })) });
    return `Reset the offsets of group ${group} in ${plural(rows.length, "partition")} of ${topic}.`;
  };
  const { skipped = 0, readAgain = 0 } = preview ?? {};
  const fresh = rows.filter((row) => row.committed === null).length;
  const losses = [
    skipped > 0 && <>Skips <strong>{plural(skipped, "record")}</strong> that the group has not read.</>,
    readAgain > 0 && <>The group reads <strong>{plural(readAgain, "record")}</strong> again, and may repeat their effects.</>,
    fresh > 0 && `In ${plural(fresh, "partition")} without a committed offset, the group will not read the records before the new one.`,
  ];
  return (
    <Dialog wide title={`Reset the offsets of ${group}`} action="Reset offsets" submit={submit} close={close} losses={losses} typed={skipped > 0 ? group : undefined} blocked={preview === undefined}>
      <FieldRow>
        {topics.length > 0 ? <SelectField label="Topic" options={topics.map((name) => [name, name])} value={topic} set={setTopic} /> : <TextField label="Topic" value={topic} set={setTopic} />}
        <TextField label="Partition" inputMode="numeric" placeholder="all" value={partition} set={setPartition} error={/^\d{0,9}$/.test(partition) ? undefined : "Enter one number"} />
      </FieldRow>
      <div className="field-row roomy">
        <SelectField label="Reset to" options={TARGETS} value={kind} set={setKind} />
        {kind === "time" && <TextField label="Local time" type="datetime-local" step={1} required value={time} set={setTime} hint="The first record at or after it" />}
        {kind === "offset" && <TextField label="Offset" inputMode="numeric" value={offset} set={setOffset} hint="The nearer end, if a partition does not have it" error={/^\d{0,15}$/.test(offset) ? undefined : "Enter a whole number"} />}
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {isComplete && preview === undefined && problem === undefined && <Counting />}
      {preview?.notes?.map((note) => <p className="muted" role="note" key={note}>Note: {note}</p>)}
      {preview !== undefined && <PreviewTable partitions={rows} />}
      {preview !== undefined && <p className="muted" role="status">Afterwards the group has {plural(rows.reduce((sum, row) => sum + row.lag, 0), "record")} to read here.</p>}
    </Dialog>
  );
}

/// `topics` are those in which the group has offsets; undefined while they are loading.
export function ResetOffsets(props: { group: string; members: number; topics: string[] | undefined; changed: () => void }) {
  const [topics, open] = useState<string[]>();
  const rights = useRights("group", props.group);
  const busy = props.members > 0 ? `The group has ${plural(props.members, "member")}; stop its consumers first` : undefined;
  return (
    <>
      <Action refusal={rights.refusal("read") ?? busy ?? (props.topics === undefined ? "Loading the offsets" : undefined)} onClick={() => open(props.topics)}>Reset offsets</Action>
      {topics !== undefined && <ResetDialog group={props.group} topics={topics} close={() => (open(undefined), props.changed())} />}
    </>
  );
}
