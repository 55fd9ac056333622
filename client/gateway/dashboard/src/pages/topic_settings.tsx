// The dialogue that changes the settings of a topic. A dry run on the server tells which records they delete.

import { useState } from "react";
import { request, useLoad, useLoaded } from "../api";
import { change } from "../change";
import { plural } from "../format";
import { Dialog, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import { ProblemMessage } from "../ui";
import { Counting, ingestWarning, readers, topicPath, useSettled } from "./topic_usage";

export type Setting = Api.TopicSetting;

/// New values by key; null returns a key to the default.
type Edits = Map<string, string | null>;

const UNITS: [number, string][] = [[86_400_000, "day"], [3_600_000, "hour"], [60_000, "minute"], [1_000, "second"]];

export function duration(ms: number): string {
  const [size, unit] = UNITS.find(([size]) => ms >= size && ms % size === 0) ?? [1, "millisecond"];
  return plural(ms / size, unit);
}

type Preview = Api.Preview;

export function Settings({ topic, close }: { topic: string; close: () => void }) {
  const { data, problem } = useLoad<Api.TopicSettings>(`${topicPath(topic)}/configs`);
  const settings = data?.configs ?? [];
  const [typed, setTyped] = useState<Edits>(new Map());
  const [added, setAdded] = useState("");
  const edit = (name: string, value: string | null) => setTyped(new Map(typed).set(name, value));
  const edits: Edits = new Map();
  for (const { name, value, isDefault } of settings) {
    const next = typed.get(name) === null ? null : typed.get(name)?.trim();
    if (next !== undefined && next !== (isDefault ? null : value)) edits.set(name, next);
  }
  const isShown = ({ name, isDefault }: Setting) => (typed.has(name) ? typed.get(name) !== null : !isDefault);
  const unset = [...edits].filter(([, value]) => value === null).map(([name]) => name);
  const wanted = { set: Object.fromEntries([...edits].filter(([, value]) => value !== null)), unset };
  // In the body, where a gateway of an earlier release refuses it. It would ignore a parameter, and make the change.
  const question = edits.size === 0 ? null : JSON.stringify({ ...wanted, dryRun: true });
  const body = useSettled(question) === question ? question : null;
  const { data: preview, problem: refusal } = useLoaded(body, (signal) => request<Preview>(`${topicPath(topic)}/configs`, { method: "POST", body, signal }));
  const counting = edits.size > 0 && preview === undefined && refusal === undefined;
  const deletes = preview !== undefined && preview.losses.length > 0;
  // A value that the dry run refuses is refused by the change too, so it needs no confirmation.
  const isUnknown = refusal !== undefined && (refusal.status !== 400 || refusal.message.includes("dryRun"));
  const isIngest = edits.size > 0 && ingestWarning(topic) !== "";
  const losses = [
    ...(preview?.losses ?? []),
    deletes && readers(preview, "Unread records are deleted too."),
    ...(preview?.risks ?? []),
    isUnknown && "The effect of these settings could not be checked. They may delete records.",
    isIngest && ingestWarning(topic),
  ];
  const submit = async () => {
    await change("POST", `${topicPath(topic)}/configs`, wanted);
    return `Changed ${plural(edits.size, "setting")} of topic ${topic}.`;
  };
  const others = settings.filter((setting) => !isShown(setting));
  const next = others.find(({ name }) => name === added) ?? others.find(({ name }) => name === "retention.ms") ?? others[0];
  const hint = ({ name, value, documentation }: Setting) => {
    const stored = !edits.has(name) && name.endsWith(".ms") && /^\d{4,13}$/.test(value) && duration(Number(value));
    const meaning = preview?.changes.find((one) => one.name === name)?.meaning ?? stored;
    return <>{meaning && <strong>{meaning}. </strong>}{documentation}</>;
  };
  return (
    <Dialog wide title={`Settings of ${topic}`} action="Save settings" submit={submit} close={close} losses={losses} typed={deletes || isUnknown || isIngest ? topic : undefined} blocked={edits.size === 0 || counting}>
      {problem !== undefined && <ProblemMessage problem={problem} />}
      {data !== undefined && others.length === settings.length && <p className="muted">Every setting follows the cluster's default.</p>}
      {settings.filter(isShown).map((setting) => (
        <div className="with-button" key={setting.name}>
          <TextField label={setting.name} required autoFocus={setting.isDefault} value={typed.get(setting.name) ?? setting.value} set={(value) => edit(setting.name, value)} hint={hint(setting)} />
          <button type="button" aria-label={`Use the default of ${setting.name}`} onClick={({ currentTarget }) => (currentTarget.form?.querySelector("select")?.focus(), edit(setting.name, null))}>
            Use default
          </button>
        </div>
      ))}
      {next !== undefined && (
        <div className="with-button">
          <SelectField label="Another setting" options={others.map(({ name, value, isDefault }) => [name, isDefault ? `${name} (${value})` : name])} value={next.name} set={setAdded} />
          <button type="button" onClick={() => edit(next.name, next.value)}>Add</button>
        </div>
      )}
      {unset.length > 0 && <p className="muted">Back to the default: {unset.join(", ")}</p>}
      {refusal !== undefined && <p className="wrong" role="status">{refusal.message}</p>}
      {preview?.notes.map((note) => <p className="muted" role="note" key={note}>Note: {note}</p>)}
      {counting && <Counting />}
    </Dialog>
  );
}
