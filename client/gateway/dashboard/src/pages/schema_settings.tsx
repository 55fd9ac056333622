// The dialogue that changes the compatibility level, the normalization and the mode of a subject or a context.

import { useState } from "react";
import { change } from "../change";
import { Action, Dialog, FieldRow, SelectField } from "../forms";
import { segment, type Scope } from "../registry";

/// The choice that removes a setting.
const INHERIT = "inherit";
const LEVELS: Record<string, string> = {
  BACKWARD: "A new schema can read the records of the previous version",
  BACKWARD_TRANSITIVE: "A new schema can read the records of all earlier versions",
  FORWARD: "The previous version can read the records of a new schema",
  FORWARD_TRANSITIVE: "All earlier versions can read the records of a new schema",
  FULL: "A new schema and the previous version can read each other's records",
  FULL_TRANSITIVE: "A new schema and all earlier versions can read each other's records",
  NONE: "New schemas are not compared with earlier ones",
};
const MODES = ["READWRITE", "READONLY"];

function options(values: string[], current: string): [string, string][] {
  return [...new Set([...values, current, INHERIT])].map((value) => [value, value === INHERIT ? "Use the default" : value]);
}

/// Sends only what the user has changed, so that the other settings stay inherited.
function SettingsDialog({ name, scope, close }: { name: string; scope: Scope; close: () => void }) {
  const before = { level: scope.settings?.compatibilityLevel ?? INHERIT, normalize: String(scope.settings?.["normalize"] ?? INHERIT), mode: scope.mode ?? INHERIT };
  const [level, setLevel] = useState(before.level);
  const [normalize, setNormalize] = useState(before.normalize);
  const [mode, setMode] = useState(before.mode);
  const settings: Record<string, unknown> = {};
  if (level !== before.level) settings["compatibility"] = level === INHERIT ? null : level;
  if (normalize !== before.normalize) settings["normalize"] = normalize === INHERIT ? null : normalize === "true";
  const requests: [string, unknown][] = [];
  if (Object.keys(settings).length > 0) requests.push(["/config", settings]);
  if (mode !== before.mode) requests.push(["/mode", { mode: mode === INHERIT ? null : mode }]);
  // A read-only scope refuses changes of its settings.
  if (before.mode.startsWith("READONLY")) requests.reverse();
  const title = name === "" ? "the default context" : name;
  const submit = async () => {
    for (const [path, body] of requests) await change("PUT", name === "" ? path : `${path}/${segment(name)}`, body);
    return `Changed the settings of ${title}.`;
  };
  const losses = [
    level !== before.level && level === "NONE" && "Producers can then register schemas that consumers cannot read.",
    mode !== before.mode && mode === "READONLY" && "Producers that register a new schema will fail.",
  ];
  return (
    <Dialog title={`Settings of ${title}`} action="Save settings" submit={submit} close={close} losses={losses} blocked={requests.length === 0}>
      <SelectField label="Compatibility" options={options(Object.keys(LEVELS), before.level)} value={level} set={setLevel} hint={LEVELS[level]} />
      <FieldRow>
        <SelectField label="Mode" options={options(MODES, before.mode)} value={mode} set={setMode} />
        <SelectField label="Normalize schemas" options={options(["true", "false"], before.normalize)} value={normalize} set={setNormalize} />
      </FieldRow>
    </Dialog>
  );
}

/// `name` is a subject or the prefix of a context, and `scope` has the settings in force.
export function ChangeScope({ name, scope, changed }: { name: string; scope: Scope | undefined; changed: () => void }) {
  const [opened, setOpened] = useState<Scope>();
  if (scope === undefined) return null;
  return (
    <>
      <Action refusal={scope.settings === undefined ? "You may not read these settings" : undefined} onClick={() => setOpened(scope)}>Change settings</Action>
      {opened !== undefined && <SettingsDialog name={name} scope={opened} close={() => (setOpened(undefined), changed())} />}
    </>
  );
}
