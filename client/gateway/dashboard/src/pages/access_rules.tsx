// The list of access rules, and the dialogues that add and remove them.

import { useId, useState } from "react";
import { change } from "../change";
import { plural } from "../format";
import { Action, CheckField, Dialog, FieldRow, SelectField, TextField } from "../forms";
import type * as Api from "../openapi";
import type { Me, Rights } from "../rights";
import { Badge, Empty, Panel } from "../ui";

export type Rule = Api.AccessRule;

/// Rows of a list. The search finds the others.
export const SHOWN = 200;

/// The operations that requests need on each kind of resource.
const OPERATIONS = {
  topic: ["read", "write", "describe", "create", "delete", "alter", "describe-configs", "alter-configs", "all"],
  group: ["read", "describe", "delete", "all"],
  subject: ["describe", "write", "delete", "describe-configs", "alter-configs", "all"],
  cluster: ["describe", "create", "alter", "describe-configs", "alter-configs", "cluster-action", "idempotent-write", "all"],
  "transactional-id": ["write", "describe", "all"],
};
type Resource = keyof typeof OPERATIONS;

const EVERYBODY = "User:*";
const ROLE = "Role:";

/// Such as "alice", "role payments" or "everybody".
function userOf(principal: string): string {
  if (principal.startsWith(ROLE)) return `role ${principal.slice(ROLE.length)}`;
  return principal === EVERYBODY ? "everybody" : principal.replace(/^User:/, "");
}

function target(rule: Rule): string {
  if (rule.resource === "cluster") return "the cluster";
  return rule.name === "*" && !rule.prefixed ? `every ${rule.resource}` : `${rule.resource} ${rule.name}${rule.prefixed ? "*" : ""}`;
}

/// Such as "read on topic orders.*".
export function describe(rule: Rule): string {
  return `${rule.operation} on ${target(rule)}${rule.host === "*" ? "" : ` from ${rule.host}`}`;
}

function text(rule: Rule): string {
  return `${rule.permission} ${userOf(rule.principal)} ${describe(rule)}`;
}

function isAbout(rule: Rule, me: Me | undefined): boolean {
  return me?.rulesApply === true && [EVERYBODY, me.principal, ...me.roles.map((role) => ROLE + role)].includes(rule.principal);
}

export function administers(rule: Rule): boolean {
  return rule.resource === "cluster" && ["alter", "all"].includes(rule.operation);
}

const LOCKED_OUT = <strong>You lock yourself out: unless you are in super.users, you can no longer change users or ACLs, and cannot undo this.</strong>;

export function Truncated({ total, what }: { total: number; what: string }) {
  return total > SHOWN ? <p className="muted note">Showing the first {SHOWN} of {plural(total, what)}. Search for the others.</p> : null;
}

function AddDialog({ users, roles, me, close }: { users: string[]; roles: string[]; me: Me | undefined; close: () => void }) {
  const list = useId();
  const [user, setUser] = useState("");
  const [role, setRole] = useState("");
  const [permission, setPermission] = useState<Rule["permission"]>("allow");
  const [resource, setResource] = useState<Resource>("topic");
  const [pattern, setPattern] = useState("");
  const [chosen, setChosen] = useState<string[]>([]);
  const [host, setHost] = useState("");
  const isCluster = resource === "cluster";
  const prefixed = !isCluster && pattern.length > 1 && pattern.endsWith("*");
  const name = isCluster ? "kafka-cluster" : prefixed ? pattern.slice(0, -1) : pattern;
  const typedPrincipal = user.startsWith("User:") || user.startsWith(ROLE) ? user : `User:${user}`;
  const principal = role === "" ? typedPrincipal : ROLE + role;
  const isRole = principal.startsWith(ROLE);
  const operations = OPERATIONS[resource].filter((operation) => chosen.includes(operation));
  const rules = operations.map((operation): Rule => ({ principal, host: host.trim() || "*", permission, operation, resource, name, prefixed }));
  const denies = permission === "deny";
  const isComplete = (isRole ? !denies : user !== "") && name !== "" && rules.length > 0;
  const locksOut = denies && rules.some((rule) => isAbout(rule, me) && administers(rule));
  const covers = (topic: string) => resource === "topic" && (prefixed ? topic.startsWith(name) : name === "*" || name === topic);
  const who = <strong>{userOf(principal)}</strong>;
  const losses = [
    locksOut && LOCKED_OUT,
    denies && <>Takes this from {who} at once, whatever other ACLs allow.{rules.some((rule) => isAbout(rule, me)) && " That includes you, unless you are in super.users."}</>,
    !denies && rules.some(administers) && <>Makes {isRole && "each member of "}{who} an administrator, who can set every password and grant every permission.</>,
    !denies && covers("ingest.events") && operations.some((operation) => ["read", "write", "all"].includes(operation)) && <>Includes <code>ingest.events</code>, and so the ingested events of all tenants.</>,
    !denies && covers("ingest.rules") && operations.some((operation) => ["write", "all"].includes(operation)) && <>Includes <code>ingest.rules</code>, which decide about the tenant of each user and the retention of events.</>,
  ];
  const typed = locksOut ? userOf(me?.principal ?? "") : principal === EVERYBODY && (denies || rules.some(administers)) ? "everybody" : undefined;
  const submit = async () => {
    await change("POST", "/v1/acls", { rules });
    return `Added ${plural(rules.length, "ACL")} for ${userOf(principal)}.`;
  };
  const isUnknown = user !== "" && !isRole && principal !== EVERYBODY && !users.includes(userOf(principal));
  return (
    <Dialog title="Add ACLs" action="Add ACLs" submit={submit} close={close} losses={isComplete ? losses : []} typed={isComplete ? typed : undefined} blocked={!isComplete}>
      {roles.length > 0 && <SelectField label="Applies to" options={[["", "A user"], ...roles.map((one): [string, string] => [one, `Role ${one}`])]} value={role} set={setRole} />}
      <FieldRow>
        {role === "" && <TextField label="User" list={list} value={user} set={setUser} hint={isUnknown ? "No user of this name has a password" : "* stands for everybody"} />}
        <SelectField label="Permission" options={[["allow", "Allow"], ["deny", "Deny"]]} value={permission} set={setPermission} error={isRole && denies ? "A role can only be allowed something" : undefined} />
      </FieldRow>
      <datalist id={list}>{users.filter((one) => one.includes(user)).slice(0, SHOWN).map((one) => <option key={one} value={one} />)}</datalist>
      <FieldRow>
        <SelectField label="Resource" options={(Object.keys(OPERATIONS) as Resource[]).map((kind) => [kind, kind])} value={resource} set={(kind) => (setResource(kind), setChosen([]))} />
        {!isCluster && <TextField label="Name" value={pattern} set={setPattern} hint="End a prefix with *, as in orders.*" />}
      </FieldRow>
      <fieldset className="choices">
        <legend>Operations</legend>
        {OPERATIONS[resource].map((operation) => (
          <CheckField key={operation} label={operation} value={chosen.includes(operation)} set={(on) => setChosen(on ? [...chosen, operation] : chosen.filter((one) => one !== operation))} />
        ))}
      </fieldset>
      <TextField label="From IP address" placeholder="any" value={host} set={setHost} />
    </Dialog>
  );
}

function RemoveDialog({ rule, rules, me, close }: { rule: Rule; rules: Rule[]; me: Me | undefined; close: () => void }) {
  const isMyPower = (one: Rule) => one.permission === "allow" && isAbout(one, me) && administers(one);
  // A rule for one address may not be for this browser's.
  const locksOut = isMyPower(rule) && !rules.some((one) => isMyPower(one) && one.host === "*" && text(one) !== text(rule));
  const who = <strong>{userOf(rule.principal)}</strong>;
  const losses = [
    locksOut && LOCKED_OUT,
    rule.permission === "allow" ? (
      <>Takes <strong>{describe(rule)}</strong> from {who} at once, unless another ACL allows it.{isAbout(rule, me) && " That includes you."}</>
    ) : (
      <>Stops denying <strong>{describe(rule)}</strong> to {who}. Rules that allow it take effect.</>
    ),
  ];
  const submit = async () => {
    const removed = await change<Api.AccessRules>("POST", "/v1/acls/remove", { rules: [rule] });
    return removed.rules.length === 0 ? "The ACL had been removed already." : `Removed the ACL: ${text(rule)}.`;
  };
  return <Dialog title="Remove an ACL" action="Remove ACL" submit={submit} close={close} losses={losses} typed={locksOut ? userOf(me?.principal ?? "") : undefined} />;
}

function Principal({ principal }: { principal: string }) {
  if (principal.startsWith(ROLE)) return <><Badge tone="plain">role</Badge> {principal.slice(ROLE.length)}</>;
  return principal === EVERYBODY ? <i>everybody</i> : userOf(principal);
}

export function AccessRules(props: { rules: Rule[] | undefined; users: string[]; roles: string[]; rights: Rights; changed: () => void }) {
  const [search, setSearch] = useState("");
  const [open, setOpen] = useState<"add" | Rule>();
  const close = () => (setOpen(undefined), props.changed());
  const [me, refusal] = [props.rights.me, props.rights.refusal("alter")];
  const found = props.rules?.filter((rule) => search.split(" ").every((word) => text(rule).includes(word)));
  const verdict = (rule: Rule) => <Badge tone={rule.permission === "allow" ? "good" : "bad"}>{rule.permission}</Badge>;
  return (
    <Panel
      title="ACLs"
      aside={
        <div className="actions">
          <input type="search" placeholder="Search" aria-label="Search ACLs" value={search} onChange={(event) => setSearch(event.target.value)} />
          <Action kind="primary" refusal={refusal} onClick={() => setOpen("add")}>New ACL</Action>
        </div>
      }
    >
      {found?.length === 0 && <Empty title={search === "" ? "No ACLs yet" : "No matching ACLs"} />}
      {found !== undefined && found.length > 0 && (
        <div className="scroll tall">
          <table aria-label="ACLs">
            <thead>
              <tr><th>User or role</th><th className="extra">Rule</th><th className="extra">Operation</th><th className="extra">On</th><th className="extra">From</th><th><span className="sr">Changes</span></th></tr>
            </thead>
            <tbody>
              {found.slice(0, SHOWN).map((rule) => (
                <tr key={JSON.stringify(rule)}>
                  <td className="name">
                    <Principal principal={rule.principal} />
                    <span className="narrow">{verdict(rule)} <span className="muted">{describe(rule)}</span></span>
                  </td>
                  <td className="extra">{verdict(rule)}</td>
                  <td className="extra">{rule.operation}</td>
                  <td className="extra name">{target(rule)}</td>
                  <td className="extra muted">{rule.host === "*" ? "any address" : rule.host}</td>
                  <td><div className="actions"><Action refusal={refusal} label={`Remove the ACL: ${text(rule)}`} kind="danger" onClick={() => setOpen(rule)}>Remove</Action></div></td>
                </tr>
              ))}
            </tbody>
          </table>
          <Truncated total={found.length} what="ACL" />
        </div>
      )}
      {open === "add" && <AddDialog users={props.users} roles={props.roles} me={me} close={close} />}
      {typeof open === "object" && <RemoveDialog rule={open} rules={props.rules ?? []} me={me} close={close} />}
    </Panel>
  );
}
