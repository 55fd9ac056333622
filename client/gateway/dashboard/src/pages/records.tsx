// The records of a topic: the form of a search, its progress and its results. The address holds the search.

import "./records.css";
import { useCallback, useState, type KeyboardEvent } from "react";
import { bytes, count, plural } from "../format";
import { CheckField } from "../forms";
import { setParameters, useParameters } from "../route";
import { Empty, Field, ProblemMessage } from "../ui";
import { DECODERS, decoderOf } from "./record_decoders";
import { Download } from "./record_download";
import { RecordRow } from "./record_row";
import { MAX_SHOWN, useSearch, type Results, type Search } from "./record_search";

const STARTS = [["newest", "Newest"], ["oldest", "Oldest"], ["time", "From a time"], ["before", "Before a time"], ["offset", "From an offset"]] as const;
type Start = (typeof STARTS)[number][0];

const EXAMPLES = [
  ['acme "two words"', "Text in the key, the value or a header, in any letter case. All terms must match."],
  ["key=user-17", "The key is exactly this."],
  ["key:user-", "The key contains this."],
  ["header.source=web", "A header has this value."],
  ["value.customer.name:acme", "A field of JSON or of a decoded value. An array stands for each of its elements."],
  ["value.total>=100", "Numbers by value, other text by its characters. Also < <= > and !=."],
  ["value.status~paid|sent", "A regular expression."],
];
const NAMED_PARTITIONS = 5;

function whole(text: string): number | undefined {
  return /^\d{1,15}$/.test(text) ? Number(text) : undefined;
}

function local(ms: number): string {
  const date = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return date.toISOString().slice(0, 19);
}

function searchOf(parameter: (name: string) => string): { search: Search; start: Start } {
  const start = (["offset", "time", "before"] as const).find((name) => whole(parameter(name)) !== undefined) ?? (parameter("start") === "oldest" ? "oldest" : "newest");
  const search: Search = {
    filter: parameter("filter").trim(),
    keyDecoder: decoderOf(parameter("keyDecoder")),
    valueDecoder: decoderOf(parameter("valueDecoder")),
    order: start === "newest" || start === "before" ? "newest" : "oldest",
    partition: whole(parameter("partition")) ?? (start === "offset" ? 0 : undefined),
    offset: start === "offset" ? whole(parameter(start)) : undefined,
    timestamp: start === "time" || start === "before" ? whole(parameter(start)) : undefined,
    isolation: parameter("uncommitted") === "" ? "committed" : "uncommitted",
  };
  return { search, start };
}

interface Draft {
  filter: string;
  keyDecoder: string;
  valueDecoder: string;
  partition: string;
  start: Start;
  time: string;
  offset: string;
}

function draftOf(search: Search, start: Start): Draft {
  const decoders = { keyDecoder: search.keyDecoder ?? "", valueDecoder: search.valueDecoder ?? "" };
  return { filter: search.filter, ...decoders, partition: String(search.partition ?? ""), start, time: local(search.timestamp ?? Date.now() - 3_600_000), offset: String(search.offset ?? 0) };
}

function DecoderField({ label, value, set }: { label: string; value: string; set: (value: string) => void }) {
  return (
    <Field label={label}>
      <select className="decoder" value={value} onChange={(event) => set(event.target.value)}>
        <option value="">Automatic</option>
        {Object.entries(DECODERS).map(([name, title]) => <option key={name} value={name}>{title}</option>)}
      </select>
    </Field>
  );
}

function SearchForm({ search, start, partitions, again }: { search: Search; start: Start; partitions: number; again: () => void }) {
  const address = JSON.stringify(search);
  const [edited, setEdited] = useState({ address, draft: draftOf(search, start) });
  if (edited.address !== address) setEdited({ address, draft: draftOf(search, start) });
  const { draft } = edited;
  const [showsHelp, setShowsHelp] = useState(false);
  const apply = (next: Draft) => {
    const at = (start: Start, value: string) => (next.start === start ? value : "");
    const ms = String(Math.max(0, new Date(next.time).getTime() || 0));
    const partition = next.partition || at("offset", "0");
    const places = { start: at("oldest", "oldest"), time: at("time", ms), before: at("before", ms), offset: at("offset", String(Number(next.offset))) };
    again();
    setParameters({ filter: next.filter.trim(), keyDecoder: next.keyDecoder, valueDecoder: next.valueDecoder, partition, ...places, ...(next.start === "newest" ? {} : { follow: "" }) });
  };
  const edit = (changes: Partial<Draft>, isFinal = false) => {
    setEdited({ address, draft: { ...draft, ...changes } });
    if (isFinal) apply({ ...draft, ...changes });
  };
  const hasTime = draft.start === "time" || draft.start === "before";
  return (
    <form role="search" onSubmit={(event) => (event.preventDefault(), apply(draft))}>
      <div className="controls">
        <label className="field record-filter">
          <span>Filter</span>
          <input type="search" className="mono" autoCapitalize="none" spellCheck={false} placeholder="text   key=user-17   value.total>100" value={draft.filter} onChange={(event) => edit({ filter: event.target.value })} />
        </label>
        <Field label="Partition">
          <select value={draft.partition} onChange={(event) => edit({ partition: event.target.value }, true)}>
            <option value="" disabled={draft.start === "offset"}>All</option>
            {Array.from({ length: partitions }, (_, number) => <option key={number} value={number}>{number}</option>)}
          </select>
        </Field>
        <Field label="Start">
          <select value={draft.start} onChange={({ target: { value } }) => edit({ start: value as Start, partition: draft.partition || (value === "offset" ? "0" : "") }, value === "newest" || value === "oldest")}>
            {STARTS.map(([value, title]) => <option key={value} value={value}>{title}</option>)}
          </select>
        </Field>
        {draft.start === "offset" && <Field label="Offset"><input type="number" min={0} required value={draft.offset} onChange={(event) => edit({ offset: event.target.value })} /></Field>}
        {hasTime && <Field label="Local time"><input type="datetime-local" step={1} max="9999-12-31T23:59:59" required value={draft.time} onChange={(event) => edit({ time: event.target.value })} /></Field>}
        <DecoderField label="Key decoder" value={draft.keyDecoder} set={(keyDecoder) => edit({ keyDecoder }, true)} />
        <DecoderField label="Value decoder" value={draft.valueDecoder} set={(valueDecoder) => edit({ valueDecoder }, true)} />
        <span className="actions">
          <button type="submit" className="primary">Search</button>
          <button type="button" aria-expanded={showsHelp} onClick={() => setShowsHelp(!showsHelp)}>Syntax</button>
        </span>
      </div>
      {showsHelp && <dl className="filter-help">{EXAMPLES.map(([example, meaning]) => <div key={example}><dt><code>{example}</code></dt><dd>{meaning}</dd></div>)}</dl>}
    </form>
  );
}

/// Says how far a search has come. Only a complete one has found everything.
function progressText(search: Search, { records, last, searched, bytes: read, running }: Results): string {
  if (last === undefined) return running ? "Reading…" : "Nothing was searched.";
  const total = searched + last.remaining;
  if (search.filter === "") return `${plural(records.length, "record")}, ${search.order} first${last.remaining > 0 ? `; up to ${count(last.remaining)} more` : ""}.`;
  const extent = last.complete ? `Searched all ${plural(total, "record")}` : `${running ? "Searching:" : "Searched"} ${count(searched)} of ${plural(total, "record")}`;
  return `${extent} (${bytes(read)}). ${plural(records.length, "match", "matches")}${last.complete ? "" : " so far"}.`;
}

function Warnings({ search, results: { last, undecoded, deleted, heldBack, skipped, lacksStart, lacksEnd } }: { search: Search; results: Results }) {
  const unavailable = last?.unavailable ?? [];
  const names = unavailable.slice(0, NAMED_PARTITIONS).map(({ partition }) => partition).join(", ") + (unavailable.length > NAMED_PARTITIONS ? ", …" : "");
  const warnings = [
    unavailable.length > 0 && `${plural(unavailable.length, "partition")} could not be read (${names}): ${unavailable[0]?.error}.`,
    deleted > 0 && `Up to ${plural(deleted, "record")} could not be read: retention or a purge came first.`,
    heldBack > 0 && `An open transaction holds back ${plural(heldBack, "record")}, which may include those of other producers.`,
    last?.schemaError !== undefined && `Shown as stored: ${last.schemaError}.`,
    undecoded > 0 && `${plural(undecoded, "record")} could not be decoded, so the filter saw only the stored bytes.`,
  ];
  const notes = [
    search.timestamp !== undefined && "The list begins where each partition first passes this time. A record that was written later counts as later, whatever its timestamp.",
    skipped > 0 && `Records arrived faster than they can be shown: ${count(skipped)} were left out.`,
    (lacksStart || lacksEnd) && `The list keeps ${count(MAX_SHOWN)} records at most, and has dropped its ${lacksStart ? "first" : "oldest"} ones.`,
  ].filter(Boolean);
  return (
    <>
      {warnings.map((text, index) => text && <p key={index} className="undecoded" role="status">{text}</p>)}
      {notes.length > 0 && <p className="muted note">{notes.join(" ")}</p>}
    </>
  );
}

function NoRecords({ search, results, follows }: { search: Search; results: Results; follows: boolean }) {
  if (results.last?.complete !== true) return results.running || results.last === undefined ? null : <Empty title="Nothing found so far">The search is not complete.</Empty>;
  const isWhole = search.offset === undefined && search.timestamp === undefined;
  const title = search.filter !== "" ? "No record matches" : !isWhole ? `No records ${search.order === "newest" ? "before" : "from"} this position` : `This ${search.partition === undefined ? "topic" : "partition"} has no records to show`;
  return <Empty title={title}>{follows ? "Waiting for new records." : search.isolation === "committed" ? "Records of open and aborted transactions are left out." : undefined}</Empty>;
}

/// Moves the focus between the lines of records.
function moveFocus(event: KeyboardEvent<HTMLElement>) {
  const lines = [...event.currentTarget.querySelectorAll<HTMLElement>(".record")];
  const at = lines.indexOf(event.target as HTMLElement);
  const next = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: lines.length - 1 }[event.key];
  if (at < 0 || next === undefined) return;
  event.preventDefault();
  lines[next]?.focus();
}

function Found({ topic, search, follows, again }: { topic: string; search: Search; follows: boolean; again: () => void }) {
  const results = useSearch(topic, search, follows);
  const { records, last, running, problem, followProblem } = results;
  const continues = last?.complete !== true && !results.lacksEnd && problem?.status !== 400;
  const isFiltered = search.filter !== "";
  const amongSchemas = records.some((record) => record.value?.schema !== undefined);
  return (
    <>
      <div className="record-status">
        {isFiltered && (running || continues) && <button type="button" className="action" onClick={running ? results.stop : results.more}>{running ? "Stop" : "Continue"}</button>}
        {isFiltered && last?.complete === false && <progress aria-label="Searched records" value={results.searched} max={results.searched + last.remaining} />}
        <span className="muted" role="status" data-testid="progress">{progressText(search, results)}</span>
        <Download topic={topic} search={search} shown={records} />
      </div>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {followProblem !== undefined && <ProblemMessage problem={followProblem} retrying />}
      <Warnings search={search} results={results} />
      {records.length === 0 && <NoRecords search={search} results={results} follows={follows} />}
      {records.length > 0 && <div className="record-head" aria-hidden="true"><span>Time</span><span className="place">Partition:offset</span><span>Key</span><span>Value</span></div>}
      <ol className="records" aria-label="Records" onKeyDown={moveFocus}>
        {records.map((record) => <RecordRow key={`${record.partition}-${record.offset}`} topic={topic} record={record} isWanted={record.offset === search.offset} amongSchemas={amongSchemas} keyDecoder={search.keyDecoder} valueDecoder={search.valueDecoder} sent={again} />)}
      </ol>
      {continues && (records.length > 0 || !(isFiltered || running)) && (
        <p className="record-foot">
          <button type="button" aria-disabled={running || undefined} onClick={running ? undefined : results.more}>{search.order === "newest" ? "Older" : "Newer"} {isFiltered ? "matches" : "records"}</button>
        </p>
      )}
    </>
  );
}

/// The switches of the view, for the head of its panel.
export function RecordSwitches() {
  const parameter = useParameters();
  const follow = (on: boolean) => setParameters(on ? { follow: "true", start: "", time: "", before: "", offset: "" } : { follow: "" }, true);
  return (
    <div className="record-switches">
      <CheckField label="Follow live" value={parameter("follow") !== ""} set={follow} />
      <CheckField label="Include uncommitted" value={parameter("uncommitted") !== ""} set={(on) => setParameters({ uncommitted: on ? "true" : "" }, true)} />
    </div>
  );
}

/// The search runs again when `version` changes.
export function Records({ topic, partitions, version }: { topic: string; partitions: number; version: number }) {
  const parameter = useParameters();
  const { search, start } = searchOf(parameter);
  const [runs, setRuns] = useState(0);
  const again = useCallback(() => setRuns((count) => count + 1), []);
  // Only a phone folds the form away.
  const [showsTools, setShowsTools] = useState(search.filter !== "");
  const narrowed = [search.filter, search.partition !== undefined && `partition ${search.partition}`, search.keyDecoder && `keys as ${search.keyDecoder}`, search.valueDecoder && `values as ${search.valueDecoder}`].filter(Boolean).join(", ");
  return (
    <div className={showsTools ? "" : "tools-folded"}>
      <button type="button" className="quiet tools-toggle" aria-expanded={showsTools} onClick={() => setShowsTools(!showsTools)}>
        Search and download{narrowed !== "" && `: ${narrowed}`}
      </button>
      <SearchForm search={search} start={start} partitions={partitions} again={again} />
      <Found key={JSON.stringify([search, runs, version])} topic={topic} search={search} follows={start === "newest" && parameter("follow") !== ""} again={again} />
    </div>
  );
}
