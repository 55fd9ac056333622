// The form for submitting events, with the outcome of each.

import { Fragment, useRef, useState } from "react";
import { Problem, query, request } from "../api";
import type { IngestUnreadColumn } from "../openapi";
import type { IngestAnswer, IngestResult } from "../types";
import { Badge, Excerpt, Field, Panel, ProblemMessage, type Tone } from "../ui";

const EXAMPLES: [string, string][] = [
  ["Nested, with the amount as a string", '{"source":"client_A","payload":{"metric":"purchase","amount":"1200","timestamp":"2024/01/01"}}'],
  ["Flat, with other field names", '{"client_id":"client_B","event_type":"click","value":500,"date":"2024-01-15T10:30:00Z"}'],
  [
    "Three events, one of them invalid",
    '[{"origin":"client_C","name":"refund","price":"12.50","ts":1705314600},{"clientId":"client_C","count":"many"},{"client":"client_D","type":"view","quantity":3,"createdAt":1705314600123}]',
  ],
  ["Without a time, so that each submission is a new event", '{"source":"client_A","payload":{"metric":"purchase","amount":7}}'],
];

const PARTS = ["client", "metric", "amount", "time"];
const ENCODINGS = ["windows-1252", "windows-1250", "windows-1251", "macintosh", "shift_jis", "gbk", "big5", "euc-kr"];

export const TONES: Record<string, Tone> = { processed: "good", accepted: "info", rejected: "warn", failed: "bad", error: "bad" };

function indented(text: string): string {
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

/// The gateway advises a header for the encoding, which this form sets by a field.
function forForm(problem: Problem): Problem {
  return new Problem(problem.status, problem.message.replace(/declare its encoding, as in "[^"]*"/, "choose its encoding in this form"), problem.hint);
}

function Result({ result }: { result: IngestResult }) {
  const event = result.event;
  return (
    <tr>
      <td className="num">{result.index}</td>
      <td>
        <Badge tone={TONES[result.status] ?? "plain"}>{result.status}</Badge> {result.isDuplicate === true && <Badge tone="info">duplicate</Badge>}
      </td>
      <td>{event?.clientId ?? "–"}</td>
      <td>{event?.metric ?? "–"}</td>
      <td className="num">{event?.amount === null || event === undefined ? "–" : JSON.stringify(event.amount)}</td>
      <td className="reason">{result.reason ?? event?.timestamp ?? ""}</td>
      <td className="mono extra" title={result.id}>{result.id.slice(0, 12)}</td>
    </tr>
  );
}

function UnreadColumns({ columns }: { columns: IngestUnreadColumn[] }) {
  return (
    <div className="note unread-columns">
      <p><Badge tone="warn">not read</Badge> A sign, a currency or a quantity in these columns does not change the amount:</p>
      <ul aria-label="Columns that are not read">
        {columns.map(({ name, values }, index) => (
          <li key={index}>
            <strong><bdi><Excerpt text={name} /></bdi></strong>{" "}
            {values === undefined ? <span className="muted">many values</span> : values.map((value, at) => <Fragment key={at}>{at > 0 && ", "}“<bdi><Excerpt text={value} /></bdi>”</Fragment>)}
          </li>
        ))}
      </ul>
    </div>
  );
}

export function Submit({ tenant, done }: { tenant: string | undefined; done: () => void }) {
  const [text, setText] = useState(() => indented(EXAMPLES[0]?.[1] ?? ""));
  const [file, setFile] = useState<File>();
  const [sheet, setSheet] = useState("");
  const [encoding, setEncoding] = useState("");
  const [columns, setColumns] = useState<Record<string, string>>({});
  const chooser = useRef<HTMLInputElement>(null);
  const choose = (chosen: File | undefined) => {
    setFile(chosen);
    setSheet("");
    setEncoding("");
    setColumns({});
    if (chosen === undefined && chooser.current !== null) chooser.current.value = "";
  };
  const [fail, setFail] = useState(false);
  const [busy, setBusy] = useState(false);
  const [answer, setAnswer] = useState<IngestAnswer | null>(null);
  const [problem, setProblem] = useState<Problem | null>(null);
  const submit = async (dryRun?: "true") => {
    setBusy(true);
    setProblem(null);
    try {
      // The gateway recognises a file by its content. The type that a browser guesses is often wrong.
      const init = { method: "POST", body: file ?? text, headers: { "content-type": file === undefined ? "application/json" : `application/octet-stream${encoding && `; charset=${encoding}`}` } };
      setAnswer(await request<IngestAnswer>(`/api/events${query({ tenant, sheet, ...columns, dryRun, upload: "true", simulateFailure: fail ? "true" : "" })}`, init));
    } catch (error) {
      setAnswer(null);
      setProblem(error instanceof Problem ? forForm(error) : new Problem(0, String(error)));
    }
    setBusy(false);
    done();
  };
  return (
    <Panel title="Submit events">
      <div className="submit">
        <form onSubmit={(event) => (event.preventDefault(), void submit())}>
          <Field label="Example" wide>
            <select aria-label="Example" value="" onChange={(event) => (choose(undefined), setText(indented(event.target.value)))}>
              <option value="" disabled>Choose an example</option>
              {EXAMPLES.map(([title, json]) => <option key={title} value={json}>{title}</option>)}
            </select>
          </Field>
          {file === undefined && (
            <Field label="One event or an array of events, of any shape" wide>
              <textarea spellCheck={false} rows={11} value={text} onChange={(event) => setText(event.target.value)} />
            </Field>
          )}
          <Field label="Or a file: JSON, CSV or .xlsx, also compressed with gzip" wide>
            <input ref={chooser} type="file" onChange={(event) => choose(event.target.files?.[0])} />
          </Field>
          {file !== undefined && (
            <Field label="Sheet, if a workbook has several" wide>
              <input value={sheet} onChange={(event) => setSheet(event.target.value)} />
            </Field>
          )}
          {file !== undefined && (
            <div className="controls">
              <Field label="Encoding">
                <select aria-label="Encoding" value={encoding} onChange={(event) => setEncoding(event.target.value)}>
                  <option value="">UTF-8 or UTF-16</option>
                  {ENCODINGS.map((name) => <option key={name}>{name}</option>)}
                </select>
              </Field>
              {PARTS.map((part) => (
                <Field key={part} label={`Column of the ${part}`}>
                  <input placeholder="By the rules" value={columns[`${part}Column`] ?? ""} onChange={(event) => setColumns({ ...columns, [`${part}Column`]: event.target.value })} />
                </Field>
              ))}
            </div>
          )}
          <div className="controls">
            <button type="submit" className="primary" disabled={busy}>{busy ? "Submitting" : "Submit"}</button>
            <button type="button" disabled={busy} onClick={() => void submit("true")}>Dry run</button>
            {file !== undefined && <button type="button" onClick={() => choose(undefined)}>Remove the file</button>}
            <label className="check">
              <input type="checkbox" checked={fail} onChange={(event) => setFail(event.target.checked)} /> Simulate a failure of the store
            </label>
          </div>
        </form>
        <div className="results" aria-live="polite">
          {problem !== null && <ProblemMessage problem={problem} />}
          {problem === null && answer === null && <p className="muted note">The outcome of each event appears here. Submit an event twice to see the duplicate recognised.</p>}
          {answer !== null && (
            <>
              <p className="note" data-testid="answer">
                {answer.dryRun && <><Badge tone="info">dry run, nothing was written</Badge> </>}
                <Badge tone={answer.success ? "good" : "warn"}>{answer.success ? "success" : "partial"}</Badge> {answer.processed} processed, {answer.failed} failed
                {answer.pending !== undefined && `, ${answer.pending} pending`}
              </p>
              {answer.columns !== undefined && (
                <p className="note">
                  Columns: {Object.entries(answer.columns).map(([part, name]) => (name === null ? `no ${part}` : `${part} “${name}”`)).join(", ")}. Sum: {JSON.stringify(answer.sum)}
                </p>
              )}
              {answer.unreadColumns !== undefined && <UnreadColumns columns={answer.unreadColumns} />}
              {answer.hint !== undefined && <p className="note">{answer.hint}</p>}
              <div className="scroll">
                <table>
                  <thead>
                    <tr><th className="num">#</th><th>Result</th><th>Client</th><th>Metric</th><th className="num">Amount</th><th>Time or reason</th><th className="extra">Id</th></tr>
                  </thead>
                  <tbody>{answer.results.slice(0, 200).map((result) => <Result key={result.index} result={result} />)}</tbody>
                </table>
              </div>
              <details>
                <summary>Full response</summary>
                <pre tabIndex={0}>{JSON.stringify(answer, null, 2).slice(0, 50_000)}</pre>
              </details>
            </>
          )}
        </div>
      </div>
    </Panel>
  );
}
