// The panel that starts and shows the demonstration: a stream of payments and the groups that read it.

import { useEffect, useRef, useState } from "react";
import { Problem, query, request, useLoad } from "../api";
import { compact, count, millis, plural, rate as perSecond, elapsed } from "../format";
import type * as Api from "../openapi";
import { link } from "../route";
import type { DemoStatus, DemoWork, GroupSummary } from "../types";
import { Badge, Field, Panel, ProblemMessage, type Tone } from "../ui";

const PATH = "/v1/demo";
const FIRST_RATE = 100_000;
/// Number of steps of the slider. Each multiplies the rate by the same factor.
const STEPS = 100;
/// Delay after the last movement of the slider before its rate is requested.
const DEBOUNCE_MS = 300;

const STATES: Record<DemoStatus["state"] | "unknown", [string, Tone]> = {
  stopped: ["Stopped", "plain"],
  starting: ["Starting", "info"],
  running: ["Running", "good"],
  stopping: ["Stopping", "info"],
  elsewhere: ["Running elsewhere", "info"],
  unknown: ["Unknown", "plain"],
};
const ENDED = {
  stopped: "it was stopped",
  timeIsUp: "its time limit was reached",
  lostItsPlace: "the cluster could not be reached for too long",
  broken: "an internal error occurred",
};

const euros = new Intl.NumberFormat("en", { style: "currency", currency: "EUR", notation: "compact", maximumFractionDigits: 1 });
const money = (cents: number) => euros.format(cents / 100);

/// The rate at a step of the slider, rounded to two digits.
function rateAt(step: number, low: number, high: number): number {
  const exact = low * (high / low) ** (step / STEPS);
  const unit = 10 ** (Math.floor(Math.log10(exact)) - 1);
  return Math.min(high, Math.max(low, Math.round(exact / unit) * unit));
}

function stepOf(rate: number, low: number, high: number): number {
  return Math.round((STEPS * Math.log(rate / low)) / Math.log(high / low));
}

function Work({ work }: { work: DemoWork }) {
  if (work.kind === "orders") {
    const most = work.most === null ? "" : `; top account ${work.most.name}: ${money(work.most.cents)}`;
    return <>{plural(work.accounts, "account")} paid {money(work.totalCents)}{most}</>;
  }
  if (work.kind === "notifications") {
    const last = work.latest[0];
    const latest = last === undefined ? "" : `; latest: ${money(last.cents)} by ${last.name}`;
    return <>{plural(work.sent, "payment")} of {money(work.aboveCents)} or more{latest}</>;
  }
  const first = work.merchants[0];
  return (
    <>
      {first === undefined ? "no payments yet" : `top merchant ${first.name}: ${money(first.cents)}, median ${money(first.p50Cents)}`}
      {work.replays > 0 && `; ${plural(work.replays, "replay")}, ${plural(work.partitionsVerified, "partition")} verified`}
      {work.partitionsMismatched > 0 && <b className="wrong"> {plural(work.partitionsMismatched, "partition")} differed</b>}
    </>
  );
}

function Elsewhere({ by }: { by: string }) {
  const isAddress = /^[\w.[\]:-]+:\d+$/.test(by);
  return (
    <p className="note">
      The demonstration is running at {isAddress ? <a href={`http://${by}/`}>{by}</a> : by}. A cluster runs only one at a time: stop it there, or wait until it ends.
    </p>
  );
}

function Figures({ here, active }: { here: NonNullable<DemoStatus["here"]>; active: boolean }) {
  const { written } = here;
  const [p50, p95, p99] = written.latencyMs ?? [];
  const wrong = [
    [written.behind, "waiting to be sent"],
    [written.shed, "dropped, overdue for too long"],
    [written.failed, "failed"],
    [written.unknown, "with unknown outcome"],
  ].filter(([number]) => Number(number) > 0);
  return (
    <p className="note demo-figures">
      {active && (
        <>
          <span><b data-testid="demo-achieved">{count(written.achievedPerMinute)}</b> of {count(here.ratePerMinute)} per minute</span>
          <span>latency <b data-testid="demo-p99">{millis(p99)}</b> (p99), {millis(p95)} (p95), {millis(p50)} (p50)</span>
        </>
      )}
      <span><b data-testid="demo-acknowledged">{count(written.acknowledged)}</b> payments acknowledged</span>
      {wrong.map(([number, what]) => <span key={what} className="wrong">{count(Number(number))} {what}</span>)}
    </p>
  );
}

/// The lag and the rate of a group, from the same source as in the other tables. `listed` has only the largest lags.
function Progress({ group, listed }: { group: string; listed: GroupSummary[] }) {
  const isListed = listed.some((row) => row.group === group);
  const { data } = useLoad<Api.GroupsPage>(isListed ? null : `/v1/cluster/groups${query({ search: group })}`, 2_000);
  const summary = (data?.groups ?? listed).find((row) => row.group === group && !row.pending);
  return (
    <>
      <td className="num">{compact(summary?.lag)}</td>
      <td className="num extra">{perSecond(summary?.rate)}</td>
    </>
  );
}

export function Demo({ listed }: { listed: GroupSummary[] }) {
  const [every, setEvery] = useState(3_000);
  const { data, problem, reload } = useLoad<DemoStatus>(PATH, every);
  const [chosen, setChosen] = useState<number | null>(null);
  const [typed, setTyped] = useState<string | null>(null);
  const [busy, setBusy] = useState(false);
  const [refused, setRefused] = useState<Problem | null>(null);
  const debounce = useRef<ReturnType<typeof setTimeout>>(undefined);
  const state = data?.state ?? "stopped";
  const active = state === "running" || state === "stopping" || state === "starting";
  useEffect(() => setEvery(active ? 1_000 : 3_000), [active]);
  useEffect(() => () => clearTimeout(debounce.current), []);

  const low = data?.minRatePerMinute ?? 10_000;
  const high = data?.maxRatePerMinute ?? 1_000_000;
  const rate = chosen ?? data?.here?.ratePerMinute ?? FIRST_RATE;
  const send = async (method: "PUT" | "DELETE", body?: object) => {
    setBusy(true);
    setRefused(null);
    try {
      await request<DemoStatus>(PATH, {
        method,
        ...(body === undefined ? {} : { body: JSON.stringify(body), headers: { "content-type": "application/json" } }),
      });
    } catch (error) {
      setRefused(error instanceof Problem ? error : new Problem(0, String(error)));
    }
    setBusy(false);
    reload();
  };
  const choose = (next: number) => {
    setChosen(next);
    clearTimeout(debounce.current);
    if (state === "running") debounce.current = setTimeout(() => void send("PUT", { ratePerMinute: next }), DEBOUNCE_MS);
  };
  const type = (text: string) => {
    setTyped(text);
    const next = Number(text);
    if (Number.isInteger(next) && next >= low && next <= high) choose(next);
  };
  if (data === undefined) return problem === undefined ? null : <Panel title="Demonstration"><ProblemMessage problem={problem} retrying /></Panel>;

  const [name, tone] = STATES[data.elsewhereUnknown === true ? "unknown" : state];
  const here = data.here;
  const left = active && here?.endsAt !== undefined ? ` ends in ${elapsed(Date.now(), here.endsAt)}` : "";
  const canControl = data.allowed && state !== "elsewhere";
  return (
    <Panel title="Demonstration" aside={<><Badge tone={tone}>{name}</Badge><span className="muted">{left}</span></>}>
      {!data.allowed && (
        <p className="note">
          Writes a stream of payments and reads it in three groups. Start the gateway with <code>--http-demo-enable true</code> to get a button for it here, or run <code>strandline demo</code>.
        </p>
      )}
      {state === "elsewhere" && data.elsewhere !== undefined && <Elsewhere by={data.elsewhere.by} />}
      {data.elsewhereUnknown === true && <p className="note">No demonstration runs on this gateway. The cluster did not say in time whether one runs on another.</p>}
      {canControl && (
        <form className="controls demo-controls" onSubmit={(event) => (event.preventDefault(), void (active ? send("DELETE") : send("PUT", { ratePerMinute: rate })))}>
          <button type="submit" className={active ? "" : "primary"} disabled={busy || state === "starting" || state === "stopping"}>
            {active ? "Stop the demonstration" : "Start the demonstration"}
          </button>
          <Field label="Payments per minute">
            <input
              type="range"
              aria-label="Payments per minute, slider"
              aria-valuetext={`${count(rate)} per minute`}
              min={0}
              max={STEPS}
              value={stepOf(rate, low, high)}
              onChange={(event) => (setTyped(null), choose(rateAt(Number(event.target.value), low, high)))}
            />
          </Field>
          <Field label={`${compact(low)} to ${compact(high)}`}>
            <input
              type="number"
              aria-label="Payments per minute"
              min={low}
              max={high}
              step={1}
              value={typed ?? rate}
              onChange={(event) => type(event.target.value)}
              onBlur={() => setTyped(null)}
            />
          </Field>
        </form>
      )}
      {refused !== null && <ProblemMessage problem={refused} />}
      {!active && here === undefined && data.allowed && state === "stopped" && (
        <p className="note muted">Writes payments at this rate and reads them in three groups: one whose members join and leave, one that falls behind and catches up, and one that replays what it has read. It stops by itself after 15 minutes.</p>
      )}
      {here !== undefined && state !== "elsewhere" && (
        <>
          {!active && here.ended !== undefined && <p className="note muted">The last demonstration has ended: {ENDED[here.ended]}.</p>}
          <Figures here={here} active={active} />
          {here.written.lastError !== undefined && <p className="note muted">Last error: {here.written.lastError}</p>}
          <div className="scroll">
            <table aria-label="Groups of the demonstration">
              <thead>
                <tr><th>Group</th><th className="num">Members</th><th className="num">Lag</th><th className="num extra">Read rate</th><th className="num">Rebalances</th><th className="num extra">Repeated reads</th></tr>
              </thead>
              <tbody>
                {here.groups.map((group) => (
                  <tr key={group.group} data-group={group.group}>
                    <td>
                      <a href={link("groups", group.group)}>{group.group}</a>
                      {active && <span> {group.phase}</span>}
                      <div className="muted"><Work work={group.work} /></div>
                    </td>
                    <td className="num">{count(group.members)}</td>
                    <Progress group={group.group} listed={listed} />
                    <td className="num">{count(group.rebalances)}</td>
                    <td className="num extra">{compact(group.repeated)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          </div>
        </>
      )}
    </Panel>
  );
}
