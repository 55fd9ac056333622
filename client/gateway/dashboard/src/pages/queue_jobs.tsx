// Single jobs of a queue: why they wait, and an operator's decision about one.

import { useEffect, useState } from "react";
import type { Problem } from "../api";
import { change } from "../change";
import { NONE, count, elapsed, plural } from "../format";
import { Dialog, FieldRow, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import { recordLink } from "../route";
import { Empty, ProblemMessage, Prose } from "../ui";
import { RowsTable } from "../visible";
import { useSettled } from "./topic_usage";

type Job = Api.JobOfQueue;
type JobsOfPartition = Pick<Api.PartitionOfQueue, "partition" | "jobs" | "holds">;

/// The job with which the dialogue opens.
export interface Place {
  partition: number;
  offset?: number;
}

type Decision = "run" | "reject" | "accept";
const DECISIONS: [Decision, string][] = [["run", "Run now"], ["reject", "Reject: give it up as dead"], ["accept", "Accept: finish it without a run"]];
const WORDS: Record<Decision, [string, string]> = { run: ["Run job", "is available"], reject: ["Reject job", "was rejected"], accept: ["Accept job", "was accepted"] };

const STATE_NAMES: Record<string, string> = { backoff: "in backoff", dead: "awaits its dead letter" };
const stateOf = (job: Job) => (job.behindOffset !== null ? `behind offset ${job.behindOffset}` : (STATE_NAMES[job.state] ?? job.state));

/// One line for each cause, with the first partition as its example. A full partition has a notice of its own.
export function Holds({ partitions }: { partitions: JobsOfPartition[] }) {
  const all = partitions.flatMap(({ partition, holds }) => holds.map((hold) => ({ ...hold, partition }))).filter((hold) => hold.cause !== "open-limit");
  const records = (cause: string) => all.reduce((sum, hold) => sum + (hold.cause === cause ? hold.records : 0), 0);
  return all.filter((hold) => all.find((first) => first.cause === hold.cause) === hold).map((hold) => (
    <p key={hold.cause} className={hold.fault ? "notice bad" : "notice"}>
      <strong>{plural(records(hold.cause), "job")} held back.</strong> <Prose text={`in partition ${hold.partition}, ${hold.explanation}`} />
    </p>
  ));
}

export function Jobs({ partitions, settle }: { partitions: JobsOfPartition[]; settle: (place: Place) => void }) {
  const rows = partitions.flatMap(({ partition, jobs }) => jobs.map((job) => ({ ...job, partition })));
  if (rows.length === 0) return <Empty title="No job is locked, in backoff or delayed" />;
  return (
    <>
      <RowsTable<(typeof rows)[number]>
        label="Jobs"
        rows={rows}
        rowKey={(row) => `${row.partition}/${row.offset}`}
        open={settle}
        columns={[
          { title: "State", sort: "state", cell: stateOf, width: "minmax(5rem, 1fr)" },
          { title: "Member", cell: (row) => row.member ?? NONE, width: "minmax(6rem, 2fr)", extra: true },
          { title: "Partition", sort: "partition", cell: (row) => row.partition, width: "4.5rem", number: true },
          { title: "Offset", sort: "offset", cell: (row) => count(row.offset), width: "6rem", number: true },
          { title: "Deliveries", sort: "deliveries", cell: (row) => row.deliveries, width: "5rem", number: true, extra: true },
          { title: "Remaining", sort: "remainingMs", cell: (row) => (row.remainingMs === null ? NONE : elapsed(0, row.remainingMs)), width: "5.5rem", number: true, extra: true },
        ]}
      />
      <p className="muted note">Up to ten jobs of each partition. Choose one to run, reject or accept it.</p>
    </>
  );
}

/// `letters` is the group's dead-letter topic: empty if it has none, undefined if the user may not know.
export function SettleDialog({ path, topic, letters, place, close }: { path: string; topic: string; letters: string | undefined; place: Place; close: () => void }) {
  const [partition, setPartition] = useState(String(place.partition));
  const [offset, setOffset] = useState(String(place.offset ?? ""));
  const [action, setAction] = useState<Decision>("run");
  const [reason, setReason] = useState("");
  const [checked, setChecked] = useState<{ body: string; job?: Job; problem?: Problem }>();
  const isNumber = (text: string) => /^\d{1,15}$/.test(text);
  const error = (text: string) => (text === "" || isNumber(text) ? undefined : "Enter a whole number");
  const request = { partition: Number(partition), offset: Number(offset), action };
  const wanted = isNumber(partition) && isNumber(offset) ? JSON.stringify(request) : "";
  const body = useSettled(wanted);
  useEffect(() => {
    if (body === "") return undefined;
    let isCurrent = true;
    change<{ before: Job }>("POST", `${path}/settle?dryRun=true`, body).then(
      ({ before }) => isCurrent && setChecked({ body, job: before }),
      (problem: Problem) => isCurrent && setChecked({ body, problem }),
    );
    return () => void (isCurrent = false);
  }, [path, body]);
  const { job, problem } = checked?.body === wanted ? checked : { job: undefined, problem: undefined };
  const submit = async () => {
    await change("POST", `${path}/settle`, action === "reject" && reason !== "" ? { ...request, reason } : request);
    return `Offset ${offset} of partition ${partition} ${WORDS[action][1]}`;
  };
  const losses = job === undefined ? [] : [
    (action === "accept" || (action === "reject" && letters === "")) && "The group will not get this job again, and writes no dead letter.",
    job.state === "locked" && `Its worker loses the lock but is not stopped${action === "run" ? ", so the job may run twice" : ""}.`,
  ];
  return (
    <Dialog title="Settle a job" action={WORDS[action][0]} submit={submit} close={close} losses={losses} blocked={job === undefined}>
      <FieldRow>
        <TextField label="Partition" inputMode="numeric" value={partition} set={setPartition} error={error(partition)} />
        <TextField label="Offset" inputMode="numeric" value={offset} set={setOffset} error={error(offset)} />
      </FieldRow>
      <SelectField label="Decision" value={action} set={setAction} options={DECISIONS} />
      {action === "reject" && letters !== "" && <TextField label="Reason" value={reason} set={setReason} hint="For the dead letter, which keeps 256 bytes" />}
      {job !== undefined && <p>The job is {stateOf(job)}; deliveries so far: {job.deliveries}. <a href={recordLink(topic, request.partition, job.offset)}>Show its record</a></p>}
      {problem !== undefined && <ProblemMessage problem={problem} />}
    </Dialog>
  );
}
