// The rules of the cluster: an editor, a dry run before each change, and the history.

import type * as Api from "../openapi";
import "./ingest_rules.css";
import { useState } from "react";
import { query, useLoad, useLoaded } from "../api";
import { change } from "../change";
import { compare } from "../diff";
import { dateTime, plural } from "../format";
import { Action, Dialog, TextArea, TextField } from "../forms";
import { useRights } from "../rights";
import { Badge, Empty, ProblemMessage, Prose } from "../ui";
import { Pager, useCursors } from "./ingest_pager";
import { DryRunReport, losses, type DryRun } from "./ingest_rules_report";
import { Diff } from "./schema_diff";

const TOPIC = "ingest.rules";
const LIMIT = 10;

type Summary = Api.IngestRulesSummary;
type Revision = Api.IngestRulesRevision;

/// New rules, and the revision that they build on.
interface Draft {
  base: Revision;
  text: string;
}

const rows = (old: string, fresh: string) => compare(old.trimEnd().split("\n"), fresh.trimEnd().split("\n"));
const title = (revision: number) => (revision === 0 ? "Defaults" : `Revision ${revision}`);
const when = ({ time }: Summary) => (time === null ? "" : dateTime(Date.parse(time)));

/// The unsaved text outlasts a visit to another tab.
let kept: Draft | undefined;

export function Rules() {
  const rights = useRights("topic", TOPIC);
  const { data: current, problem, reload } = useLoad<Revision>(rights.may("read") ? "/api/rules" : null, 3_000);
  const [draft, setDraft] = useState(kept);
  const [review, setReview] = useState<Draft & { comment: string }>();
  const edit = (fresh?: Draft) => setDraft((kept = fresh));
  if (rights.known && !rights.may("read")) return <Empty title="The rules are not visible to you">{rights.refusal("read")}.</Empty>;
  if (current === undefined) return problem === undefined ? null : <ProblemMessage problem={problem} retrying />;
  const isOutdated = draft !== undefined && draft.base.revision !== current.revision;
  const type = (text: string) => {
    const base = draft?.base ?? current;
    edit(text === base.text && !isOutdated ? undefined : { base, text });
  };
  return (
    <div className="rules">
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {current.warning !== undefined && <div className="trouble unknown" role="status"><Prose text={current.warning} /></div>}
      {isOutdated && (
        <div className="trouble unknown" role="alert">
          <strong>{current.author} has saved revision {current.revision} since you began.</strong> Your text lacks that change, which the history shows.{" "}
          <Action onClick={() => edit({ base: current, text: draft.text })}>Keep my text and replace it</Action>
        </div>
      )}
      <div className="rules-editor">
        <TextArea
          label={current.revision === 0 ? "Rules (the cluster has no revision yet)" : `Rules (revision ${current.revision} by ${current.author}, ${when(current)})`}
          hint="TOML or JSON, for all gateways and tenants. Comments are not kept."
          rows={18}
          value={draft?.text ?? current.text}
          set={type}
        />
        <div className="actions">
          <Action kind="primary" refusal={draft === undefined ? "Edit the rules first" : undefined} onClick={() => draft && setReview({ ...draft, comment: "" })}>Try and save…</Action>
          {draft !== undefined && <Action onClick={() => edit()}>Discard edits</Action>}
        </div>
      </div>
      {current.revision > 0 && (
        <History newest={current.revision} revert={({ revision, text }) => setReview({ base: current, text, comment: `back to revision ${revision}` })} />
      )}
      {review !== undefined && <Review {...review} saved={() => review.text === draft?.text && edit()} close={() => (setReview(undefined), reload())} />}
    </div>
  );
}

/// Shows the dry run and the differences, and saves.
function Review({ base, text, saved, close, ...props }: Draft & { comment: string; saved: () => void; close: () => void }) {
  const [comment, setComment] = useState(props.comment);
  const [rules, events] = [useRights("topic", TOPIC), useRights("topic", "ingest.events")];
  const refusal = rules.refusal("write");
  const { data: report, problem } = useLoaded(events.may("read") ? "dry run" : null, () => change<DryRun>("POST", "/api/rules/dry-run", { base: base.revision, text }));
  const isWrong = problem?.status === 409 || problem?.status === 422;
  const isUntried = (events.known && !events.may("read")) || (problem !== undefined && !isWrong);
  const save = async () => {
    const { revision } = await change<Revision>("POST", "/api/rules", { base: base.revision, text, comment });
    saved();
    return revision === base.revision ? "Nothing changed." : `Revision ${revision} is in force.`;
  };
  return (
    <Dialog
      wide
      title="Change the rules"
      action="Save"
      submit={save}
      close={close}
      blocked={refusal !== undefined || (report === undefined && !isUntried)}
      losses={isUntried ? ["The rules were not tried. Events may be rejected, or count again if they are sent again."] : report === undefined ? [] : losses(report)}
    >
      <TextField label="Comment" hint={refusal ?? "The reason for the change, for the history"} maxLength={256} value={comment} set={setComment} />
      {problem?.status === 422 && <pre className="trouble rules-error" role="alert">{problem.message}</pre>}
      {problem !== undefined && problem.status !== 422 && <ProblemMessage problem={problem} />}
      {events.known && !events.may("read") && <p className="muted">{events.refusal("read")} for a dry run.</p>}
      {report === undefined && problem === undefined && !isUntried && <p className="muted" role="status">Trying the rules on the newest events…</p>}
      {report !== undefined && <DryRunReport report={report} />}
      <div className="rules-differences">
        <Diff label="Differences" rows={rows(base.text, text)} oldTitle={<strong>{title(base.revision)}</strong>} newTitle={<strong>New</strong>} />
      </div>
    </Dialog>
  );
}

function History({ newest, revert }: { newest: number; revert: (to: Revision) => void }) {
  const cursors = useCursors();
  const [chosen, setChosen] = useState<number>();
  const { data, problem } = useLoad<Api.IngestRulesHistory>(`/api/rules/history${query({ before: cursors.now, limit: LIMIT })}`, undefined, newest);
  const revisions = data?.revisions ?? [];
  return (
    <>
      <div className="controls">
        <h3>History</h3>
        {newest > LIMIT && <Pager cursors={cursors} next={data?.more === true ? String(revisions.at(-1)?.revision) : undefined} />}
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      <div className="scroll">
        <table aria-label="Revisions">
          <thead>
            <tr><th>Revision</th><th className="extra">Time</th><th className="extra">Author</th><th>Comment</th><th className="extra">Changed</th><th><span className="sr">Actions</span></th></tr>
          </thead>
          <tbody>
            {revisions.map((one) => (
              <tr key={one.revision}>
                <td className="nowrap">{one.revision} {one.revision === newest && <Badge tone="good">in force</Badge>}</td>
                <td className="nowrap extra">{when(one)}</td>
                <td className="rules-text extra">{one.author}</td>
                <td className="rules-text">{one.comment}</td>
                <td className="rules-text extra">{one.changed.slice(0, 3).join(", ")}{one.changed.length > 3 && ` and ${plural(one.changed.length - 3, "other")}`}</td>
                <td className="num">
                  <Action label={`${one.revision === chosen ? "Hide" : "Show"} revision ${one.revision}`} onClick={() => setChosen(one.revision === chosen ? undefined : one.revision)}>
                    {one.revision === chosen ? "Hide" : "Show"}
                  </Action>
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {chosen !== undefined && <Differences key={chosen} number={chosen} newest={newest} revert={revert} />}
    </>
  );
}

/// A revision beside the one before it. Either can become the newest again.
function Differences({ number, newest, revert }: { number: number; newest: number; revert: (to: Revision) => void }) {
  const [old, fresh] = [useLoad<Revision>(`/api/rules/history/${number - 1}`), useLoad<Revision>(`/api/rules/history/${number}`)];
  const refusal = useRights("topic", TOPIC).refusal("write");
  const problem = old.problem ?? fresh.problem;
  if (problem !== undefined) return <ProblemMessage problem={problem} />;
  if (old.data === undefined || fresh.data === undefined) return null;
  const head = (one: Revision) => (
    <>
      <strong>{title(one.revision)}</strong>
      {one.revision !== newest && <Action label={`Revert to revision ${one.revision}`} refusal={refusal} onClick={() => revert(one)}>Revert to this…</Action>}
    </>
  );
  return <Diff label={`Changes of revision ${number}`} rows={rows(old.data.text, fresh.data.text)} oldTitle={head(old.data)} newTitle={head(fresh.data)} />;
}
