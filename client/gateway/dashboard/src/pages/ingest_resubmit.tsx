// The buttons that send rejected events through the current rules again.

import { useState } from "react";
import { query } from "../api";
import { change, useChange } from "../change";
import { count } from "../format";
import { Action, ChangeProblem, Dialog, announce } from "../forms";
import type * as Api from "../openapi";
import { useRights } from "../rights";
import type { IngestEvent } from "../types";
import { Badge } from "../ui";

type Step = Api.Resubmitted;

const OUTCOMES = [["resubmitted", "resubmitted"], ["already", "already written"], ["rejected", "still rejected"], ["failed", "failed"]] as const;

interface Props {
  tenant: string | undefined;
  reload: () => void;
}

function useRefusal(): string | undefined {
  const [all, own] = [useRights("topic", "ingest.events"), useRights("topic", "ingest.tenant")];
  return all.may("write") ? undefined : own.refusal("write");
}

function summary(totals: Step): string {
  const parts = OUTCOMES.filter(([key]) => key === "resubmitted" || totals[key] > 0).map(([key, text]) => `${count(totals[key])} ${text}`);
  return `${parts.join(", ")}.`;
}

/// The button of one rejected event, or the note that it was resubmitted.
export function ResubmitOne({ event, tenant, reload }: Props & { event: IngestEvent }) {
  const refusal = useRefusal();
  const { run, problem } = useChange();
  if (event.resubmitted === true) return <Badge tone="good">resubmitted</Badge>;
  const resubmit = async () => {
    const step = await change<Step>("POST", `/api/events/resubmit${query({ tenant })}`, { ids: [event.id] });
    const reason = step.results[0]?.reason ?? "";
    if (step.rejected > 0) announce(`Still rejected: ${reason}`, "warn");
    else if (step.failed > 0) announce(`Not resubmitted: ${reason}`, "warn");
    else announce(step.resubmitted > 0 ? "Resubmitted." : "It was written already.");
    reload();
  };
  return (
    <>
      <Action label={`Resubmit ${event.id.slice(0, 12)}`} refusal={refusal} onClick={() => void run(resubmit)}>Resubmit</Action>
      <ChangeProblem problem={problem} />
    </>
  );
}

/// The button for all rejected events that the list's filter selects. The gateway takes them in steps.
export function ResubmitAll({ filter, tenant, reload }: Props & { filter: { clientId: string; startDate: string; endDate: string } }) {
  const refusal = useRefusal();
  const [open, setOpen] = useState(false);
  const [progress, setProgress] = useState<string>();
  const resubmit = async () => {
    const totals: Step = { resubmitted: 0, already: 0, rejected: 0, failed: 0, results: [] };
    let before: string | undefined;
    let failure: string | undefined;
    do {
      const step: Step = await change<Step>("POST", `/api/events/resubmit${query({ ...filter, tenant, before })}`, { all: true });
      for (const [key] of OUTCOMES) totals[key] += step[key];
      failure ??= step.results.find(({ status }) => status === "failed")?.reason;
      setProgress(summary(totals));
      before = step.next;
    } while (before !== undefined);
    announce(`${summary(totals)} ${failure ?? ""}`.trim(), totals.rejected + totals.failed > 0 ? "warn" : "good");
  };
  const { clientId, startDate, endDate } = filter;
  return (
    <>
      <Action refusal={refusal} onClick={() => (setProgress(undefined), setOpen(true))}>Resubmit all</Action>
      {open && (
        <Dialog title="Resubmit rejected events" action="Resubmit" submit={resubmit} close={() => (setOpen(false), reload())}>
          <p>
            All rejected events{clientId !== "" && <> of the client <strong>{clientId}</strong></>}{tenant !== undefined && <> of the tenant <strong>{tenant}</strong></>}
            {startDate !== "" && ` from ${startDate}`}{endDate !== "" && ` to ${endDate}`} go through the current rules again. Those that fit count once, and
            rejected records are written to their topics. This cannot be undone.
          </p>
          {progress !== undefined && <p role="status">So far: {progress}</p>}
        </Dialog>
      )}
    </>
  );
}
