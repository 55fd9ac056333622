// The dialogue that changes the settings of a topic, and tells which records they delete.

import { useState, type ReactNode } from "react";
import { useLoad } from "../api";
import { change } from "../change";
import { bytes, count, plural } from "../format";
import { Dialog, SelectField, TextField } from "../forms";
import { ProblemMessage } from "../ui";
import { Counting, contents, ingestWarning, readers, topicPath, totalBytes, useUsage, type Usage } from "./topic_usage";

export interface Setting {
  name: string;
  value: string;
  isDefault: boolean;
  documentation: string;
}

/// New values by key; null returns a key to the default.
type Edits = Map<string, string | null>;

const UNITS: [number, string][] = [[86_400_000, "day"], [3_600_000, "hour"], [60_000, "minute"], [1_000, "second"]];

export function duration(ms: number): string {
  const [size, unit] = UNITS.find(([size]) => ms >= size && ms % size === 0) ?? [1, "millisecond"];
  return plural(ms / size, unit);
}

/// The effect of edits on the records that the topic has.
interface Cleanup {
  /// Limits that are new or lower.
  ms?: number | undefined;
  bytes?: number | undefined;
  /// Limits that return to a default, which only the nodes know.
  defaults: string[];
  compacts: boolean;
  endsTiering: boolean;
}

function cleanup(settings: Setting[], edits: Edits): Cleanup {
  const old = (name: string) => settings.find((setting) => setting.name === name)?.value ?? "";
  const policy = edits.has("cleanup.policy") ? (edits.get("cleanup.policy") ?? "delete").toLowerCase() : old("cleanup.policy");
  const begins = (kind: string) => policy.includes(kind) && !old("cleanup.policy").includes(kind);
  const limit = (text: string) => (/^\+?\d+$/.test(text) ? Number(text) : Infinity);
  const lowered = (name: string) => {
    const next = edits.has(name) ? limit(edits.get(name) ?? "") : limit(old(name));
    return policy.includes("delete") && next < (begins("delete") ? Infinity : limit(old(name))) ? next : undefined;
  };
  const defaults = ["retention.ms", "retention.bytes"].filter((name) => policy.includes("delete") && edits.get(name) === null);
  const tiering = "remote.storage.enable";
  const endsTiering = old(tiering) === "true" && edits.has(tiering) && edits.get(tiering)?.toLowerCase() !== "true";
  return { ms: lowered("retention.ms"), bytes: lowered("retention.bytes"), defaults, compacts: begins("compact"), endsTiering };
}

function lostRecords(effect: Cleanup, usage: Usage | undefined): ReactNode[] {
  const all = contents(usage);
  const older = usage?.recordsBefore ?? null;
  const excess = usage === undefined || usage.bytes === null || effect.bytes === undefined ? null : Math.max(0, (totalBytes(usage) ?? 0) - effect.bytes * usage.partitions);
  return [
    effect.ms !== undefined && <>Records older than {duration(effect.ms)} will be deleted{older === null ? `, out of ${all}` : <>: now <strong>{count(older)} of {all}</strong></>}.</>,
    effect.bytes !== undefined && <>Each partition loses its oldest records beyond {bytes(effect.bytes)}{excess === null ? `, out of ${all}` : <>: now about <strong>{bytes(excess)} of {all}</strong></>}.</>,
    ...effect.defaults.map((name) => <>The cluster's default of <code>{name}</code> may be lower, and may delete some of <strong>{all}</strong>.</>),
    effect.endsTiering && <>Records that only the bucket has will be deleted{usage?.tier === undefined ? `, out of ${all}` : <>: now <strong>{count(usage.tier.remoteOnlyRecords)} of {all}</strong></>}.</>,
    effect.compacts && <>Compaction keeps only the newest record of each key, out of <strong>{all}</strong>. New records without a key are refused.</>,
  ];
}

/// Changes that put future records at risk.
function risks(settings: Setting[], edits: Edits): (string | false)[] {
  const fewest = Number(settings.find((setting) => setting.name === "min.insync.replicas")?.value);
  return [
    edits.get("unclean.leader.election.enable")?.toLowerCase() === "true" && "A replica that is behind may become the leader, which loses acknowledged records.",
    ["interval", "os"].includes(edits.get("flush") ?? "") && "A power loss on all replicas at once can lose acknowledged records.",
    Number(edits.get("min.insync.replicas") || NaN) < fewest && "Records are acknowledged with fewer copies than before.",
  ];
}

export function Settings({ topic, close }: { topic: string; close: () => void }) {
  const { data, problem } = useLoad<{ configs: Setting[] }>(`${topicPath(topic)}/configs`);
  const settings = data?.configs ?? [];
  const [typed, setTyped] = useState<Edits>(new Map());
  const [opened] = useState(Date.now);
  const [added, setAdded] = useState("");
  const edit = (name: string, value: string | null) => setTyped(new Map(typed).set(name, value));
  const edits: Edits = new Map();
  for (const { name, value, isDefault } of settings) {
    const next = typed.get(name) === null ? null : typed.get(name)?.trim();
    if (next !== undefined && next !== (isDefault ? null : value)) edits.set(name, next);
  }
  const isShown = ({ name, isDefault }: Setting) => (typed.has(name) ? typed.get(name) !== null : !isDefault);
  const effect = cleanup(settings, edits);
  const { usage, counting } = useUsage(topic, effect.ms === undefined ? undefined : Math.max(0, opened - effect.ms));
  const lost = lostRecords(effect, usage).filter(Boolean);
  const deletes = lost.length > 0;
  const unset = [...edits].filter(([, value]) => value === null).map(([name]) => name);
  const isIngest = edits.size > 0 && ingestWarning(topic) !== "";
  const losses = [...(deletes && !counting ? [...lost, readers(usage, "Unread records are deleted too.")] : []), ...risks(settings, edits), isIngest && ingestWarning(topic)];
  const submit = async () => {
    await change("POST", `${topicPath(topic)}/configs`, { set: Object.fromEntries([...edits].filter(([, value]) => value !== null)), unset });
    return `Changed ${plural(edits.size, "setting")} of topic ${topic}.`;
  };
  const others = settings.filter((setting) => !isShown(setting));
  const next = others.find(({ name }) => name === added) ?? others.find(({ name }) => name === "retention.ms") ?? others[0];
  const hint = ({ name, value, documentation }: Setting) => {
    const text = typed.get(name) ?? value;
    return <>{name.endsWith(".ms") && /^\d{4,13}$/.test(text) && <strong>{duration(Number(text))}. </strong>}{documentation}</>;
  };
  return (
    <Dialog wide title={`Settings of ${topic}`} action="Save settings" submit={submit} close={close} losses={losses} typed={deletes || isIngest ? topic : undefined} blocked={edits.size === 0 || (deletes && counting)}>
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
      {deletes && counting && <Counting />}
    </Dialog>
  );
}
