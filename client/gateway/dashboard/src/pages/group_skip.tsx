// The dialogue that moves a group past one record. It commits exactly the offset of its preview.

import { request, segment, useLoaded } from "../api";
import { change } from "../change";
import { count } from "../format";
import { Dialog } from "../forms";
import type * as Api from "../openapi";
import { recordLink } from "../route";
import { ProblemMessage } from "../ui";
import { Counting } from "./topic_usage";

export function SkipDialog({ group, topic, partition, close }: { group: string; topic: string; partition: number; close: () => void }) {
  const path = `/v1/groups/${segment(group)}`;
  const body = JSON.stringify({ topic, partitions: [partition], to: { shift: 1 }, dryRun: true } satisfies Api.ResetRequest);
  const { data: preview, problem } = useLoaded(body, (signal) => request<Api.Reset>(`${path}/reset`, { method: "POST", body, signal }));
  const next = preview?.partitions.find((row) => row.skipped > 0)?.offset;
  const submit = async () => {
    await change("PUT", `${path}/offsets`, { offsets: [{ topic, partition, offset: next }] });
    return `Group ${group} continues at offset ${next} of ${topic}-${partition}.`;
  };
  const losses = [next !== undefined && <>The group will not read the record at <a href={recordLink(topic, partition, next - 1)}>offset {count(next - 1)}</a>. The record stays in the topic.</>];
  return (
    <Dialog title={`Skip one record of ${topic}-${partition}`} action="Skip record" submit={submit} close={close} losses={losses} blocked={next === undefined}>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {preview === undefined && problem === undefined && <Counting />}
      {preview !== undefined && next === undefined && <p className="muted">The group has no record to skip in this partition.</p>}
      {preview?.notes.map((note) => <p className="muted" role="note" key={note}>Note: {note}</p>)}
    </Dialog>
  );
}
