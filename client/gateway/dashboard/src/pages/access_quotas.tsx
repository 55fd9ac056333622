// Quotas: the byte rates that users and client ids may produce and consume.

import { useState } from "react";
import { useLoad } from "../api";
import { change } from "../change";
import { byteRate } from "../format";
import { Action, Dialog, FieldRow, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import type { Rights } from "../rights";
import { Empty, Panel, ProblemMessage } from "../ui";

const PATH = "/v1/quotas";
const RELOAD_MS = 5_000;
const UNITS = new Map([["", 1], ["b", 1], ["kb", 1e3], ["mb", 1e6], ["gb", 1e9], ["kib", 2 ** 10], ["mib", 2 ** 20], ["gib", 2 ** 30]]);

type Quota = Api.QuotaEntry;
type Match = "named" | "default" | "any";

const MATCHES: [Match, string][] = [["named", "One, by name"], ["default", "Each without its own quota"], ["any", "Any"]];

/// Such as "user billing, client id export".
function entityName({ user, defaultUser, clientId, defaultClientId }: Quota): string {
  const parts = [];
  if (typeof user === "string") parts.push(`user ${user}`);
  if (defaultUser) parts.push("each other user");
  if (typeof clientId === "string") parts.push(`client id ${clientId}`);
  if (defaultClientId) parts.push("each other client id");
  return parts.join(", ");
}

/// The query that selects a quota. An empty client id is a name too, so it must not be left out.
function entityQuery({ user, defaultUser, clientId, defaultClientId }: Quota): string {
  const members = Object.entries({ user, defaultUser, clientId, defaultClientId }).filter(([, value]) => value === true || typeof value === "string");
  return new URLSearchParams(members.map(([name, value]) => [name, String(value)])).toString();
}

const isInBits = (text: string) => /[KMG]b(\/s)?$/.test(text.trim());

/// Reads a rate such as "10 MB". Returns null for an empty text, and undefined for an invalid one.
function parseRate(text: string): number | null | undefined {
  if (text.trim() === "") return null;
  if (isInBits(text)) return undefined;
  const [, number, unit = ""] = /^(\d+(?:\.\d+)?) ?([a-z]*)(?:\/s)?$/.exec(text.trim().toLowerCase()) ?? [];
  const exact = Number(number) * (UNITS.get(unit) ?? NaN);
  // Without a unit, "1.000" may mean a thousand.
  if (UNITS.get(unit) === 1 && number?.includes(".")) return undefined;
  return exact >= 1 && Number.isFinite(exact) ? Math.round(exact) : undefined;
}

/// The digits of a rate, which may be too many for a number (see `parseJson`).
const digits = (rate: number | null | undefined) => (rate === null || rate === undefined ? "" : JSON.stringify(rate));
const limit = (rate: number | null | undefined) => (digits(rate) === "" ? "not set" : byteRate(Number(digits(rate))));

function RateField(props: { label: string; value: string; set: (text: string) => void }) {
  const rate = parseRate(props.value);
  const advice = isInBits(props.value) ? "This unit means bits. Enter bytes, with kB, MB or GB" : "Enter bytes per second, such as 500000, 10 MB or 2 MiB";
  return <TextField {...props} placeholder="not set" hint={rate ? `${byteRate(rate)} at each node` : "Bytes per second, such as 10 MB"} error={rate === undefined ? advice : undefined} />;
}

/// Changes the rates of `quota`, or adds a quota if that is undefined.
function QuotaDialog({ quota, all, close }: { quota: Quota | undefined; all: Quota[]; close: () => void }) {
  const [users, setUsers] = useState<Match>("named");
  const [user, setUser] = useState("");
  const [clients, setClients] = useState<Match>("any");
  const [clientId, setClientId] = useState("");
  const [produce, setProduce] = useState(digits(quota?.producerByteRate));
  const [consume, setConsume] = useState(digits(quota?.consumerByteRate));
  const producerByteRate = parseRate(produce);
  const consumerByteRate = parseRate(consume);
  const entity = quota ?? {
    user: users === "named" ? user.trim() : null,
    defaultUser: users === "default",
    clientId: clients === "named" ? clientId.trim() : null,
    defaultClientId: clients === "default",
  };
  const wanted: Quota = { ...entity, producerByteRate: producerByteRate ?? null, consumerByteRate: consumerByteRate ?? null };
  const lacksEntity = entityQuery(wanted) === "";
  const hasRates = producerByteRate !== undefined && consumerByteRate !== undefined && (producerByteRate ?? consumerByteRate) !== null;
  const replaced = quota === undefined ? all.find((other) => entityQuery(other) === entityQuery(wanted)) : undefined;
  const losses = [replaced !== undefined && `Replaces the existing quota: produce ${limit(replaced.producerByteRate)}, consume ${limit(replaced.consumerByteRate)}.`];
  const submit = async () => {
    await change("PUT", PATH, wanted);
    return `Set the quota of ${entityName(wanted)}.`;
  };
  return (
    <Dialog title={quota === undefined ? "Add a quota" : `Quota of ${entityName(quota)}`} action="Set quota" submit={submit} close={close} losses={losses} blocked={lacksEntity || !hasRates}>
      {quota === undefined && (
        <>
          <FieldRow>
            <SelectField label="Users" options={MATCHES} value={users} set={setUsers} />
            {users === "named" && <TextField label="User" required value={user} set={setUser} />}
          </FieldRow>
          <FieldRow>
            <SelectField label="Client ids" options={MATCHES} value={clients} set={setClients} error={lacksEntity ? "Choose users, client ids or both" : undefined} />
            {clients === "named" && <TextField label="Client id" required value={clientId} set={setClientId} />}
          </FieldRow>
        </>
      )}
      <FieldRow>
        <RateField label="Produce" value={produce} set={setProduce} />
        <RateField label="Consume" value={consume} set={setConsume} />
      </FieldRow>
    </Dialog>
  );
}

function RemoveDialog({ quota, close }: { quota: Quota; close: () => void }) {
  const submit = async () => {
    await change("DELETE", `${PATH}?${entityQuery(quota)}`);
    return `Removed the quota of ${entityName(quota)}.`;
  };
  const losses = ["Its clients get the next quota that matches them, or no limit."];
  return <Dialog title={`Remove the quota of ${entityName(quota)}`} action="Remove quota" submit={submit} close={close} losses={losses} />;
}

export function Quotas({ rights }: { rights: Rights }) {
  const mayList = rights.may("describe-configs");
  const { data, problem, reload } = useLoad<Api.Quotas>(mayList ? PATH : null, RELOAD_MS);
  const [open, setOpen] = useState<{ kind: "set"; quota?: Quota } | { kind: "remove"; quota: Quota }>();
  const refusal = rights.refusal("alter-configs");
  const close = () => (setOpen(undefined), reload());
  const quotas = data?.quotas ?? [];
  return (
    <Panel title="Quotas" aside={<Action kind="primary" refusal={refusal} onClick={() => setOpen({ kind: "set" })}>New quota</Action>}>
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      {rights.known && !mayList && <Empty title="You may not see the quotas">{rights.refusal("describe-configs")}.</Empty>}
      {data?.quotas.length === 0 && <Empty title="No quotas yet">A quota limits the bytes per second that a user or a client id may produce and consume at each node.</Empty>}
      {quotas.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Quotas">
            <thead>
              <tr><th>Applies to</th><th className="num extra">Produce, at each node</th><th className="num extra">Consume, at each node</th><th><span className="sr">Changes</span></th></tr>
            </thead>
            <tbody>
              {quotas.map((quota) => (
                <tr key={entityQuery(quota)}>
                  <td className="name">
                    {entityName(quota)}
                    <span className="narrow muted">produce {limit(quota.producerByteRate)}, consume {limit(quota.consumerByteRate)}</span>
                  </td>
                  <td className="num extra">{limit(quota.producerByteRate)}</td>
                  <td className="num extra">{limit(quota.consumerByteRate)}</td>
                  <td>
                    <div className="actions">
                      <Action refusal={refusal} label={`Change the quota of ${entityName(quota)}`} onClick={() => setOpen({ kind: "set", quota })}>Change</Action>
                      <Action refusal={refusal} label={`Remove the quota of ${entityName(quota)}`} kind="danger" onClick={() => setOpen({ kind: "remove", quota })}>Remove</Action>
                    </div>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {open?.kind === "set" && <QuotaDialog quota={open.quota} all={quotas} close={close} />}
      {open?.kind === "remove" && <RemoveDialog quota={open.quota} close={close} />}
    </Panel>
  );
}
