// The list of roles, and the dialogues that add one, change its members and delete it.

import { useState } from "react";
import { query, request, segment } from "../api";
import { change } from "../change";
import { count, plural } from "../format";
import { Action, CheckField, Dialog, TextArea, TextField } from "../forms";
import type * as Api from "../openapi";
import type { Me, Rights } from "../rights";
import { Badge, Empty, Names, Panel } from "../ui";
import { SHOWN, Truncated, administers, describe, type Rule } from "./access_rules";

/// Members of each kind that a row shows. The dialogue has all of them.
const SHOWN_MEMBERS = 8;
const NAMED_RULES = 3;

function rolePath(name: string): string {
  return `/v1/roles/${segment(name)}`;
}

function rulesOf(role: string, rules: Rule[] | undefined): Rule[] | undefined {
  return rules?.filter((rule) => rule.principal === `Role:${role}`);
}

/// The names in a text, one in each line, because a group may contain commas and spaces. Members keep their spelling.
function namesIn(text: string, members: string[]): string[] {
  const known = new Set(members);
  const names = text.split("\n").map((line) => (known.has(line) ? line : line.trim()));
  return [...new Set(names.filter((name) => name !== ""))];
}

function without(names: string[], others: string[]): string[] {
  const excluded = new Set(others);
  return names.filter((name) => !excluded.has(name));
}

/// Applies the user's edits to the present members, so that it does not undo what somebody else has changed meanwhile.
function merged(present: string[], before: string[], after: string[]): string[] {
  return [...without(present, without(before, after)), ...without(after, before)];
}

/// Adds a role, or changes the members of `role`.
function MembersDialog(props: { role?: Api.Role; taken: string[]; rules: Rule[] | undefined; me: Me | undefined; close: () => void }) {
  const { role, me } = props;
  const before = role ?? { name: "", users: [], providerGroups: [] };
  const [nameText, setName] = useState(before.name);
  const [groupsText, setGroups] = useState(before.providerGroups.join("\n"));
  const [usersText, setUsers] = useState(before.users.join("\n"));
  const name = nameText.trim();
  const groups = namesIn(groupsText, before.providerGroups);
  const users = namesIn(usersText, before.users);
  const removed = [...without(before.providerGroups, groups), ...without(before.users, users)];
  const added = [...without(groups, before.providerGroups), ...without(users, before.users)];
  const isTaken = role === undefined && props.taken.includes(name);
  const submit = async () => {
    const present = role === undefined ? before : await request<Api.Role>(rolePath(name));
    await change("PUT", rolePath(name), {
      users: merged(present.users, before.users, users),
      providerGroups: merged(present.providerGroups, before.providerGroups, groups),
    });
    return role === undefined ? `Added role ${name}.` : `Changed the members of role ${name}.`;
  };
  const losses = [
    removed.length > 0 && <>Takes the role at once from <Names names={removed} most={SHOWN_MEMBERS} /></>,
    removed.length > 0 && me?.roles.includes(name) && "You have this role, and may lose its permissions.",
    added.length > 0 && rulesOf(name, props.rules)?.some(administers) && "The new members become administrators, who can set every password and grant every permission.",
  ];
  const title = role === undefined ? "Add a role" : `Members of role ${name}`;
  return (
    <Dialog title={title} action={role === undefined ? "Add role" : "Change members"} submit={submit} close={props.close} losses={losses} blocked={name === "" || isTaken}>
      {role === undefined && <TextField label="Name" value={nameText} set={setName} hint="ACLs decide what its members may do" error={isTaken ? "This role exists already" : undefined} />}
      <TextArea label="Groups of the identity provider" rows={4} value={groupsText} set={setGroups} hint="One in each line, exactly as the provider spells them" />
      <TextArea label="Users" rows={4} value={usersText} set={setUsers} hint="One in each line" />
    </Dialog>
  );
}

function DeleteDialog(props: { role: string; rules: Rule[] | undefined; isMine: boolean; close: () => void }) {
  const { role } = props;
  const [keep, setKeep] = useState(false);
  const rules = rulesOf(role, props.rules);
  const submit = async () => {
    const { rulesRemoved } = await change<Api.RemovedRole>("DELETE", rolePath(role) + query({ keep_rules: String(keep) }));
    return `Deleted role ${role}${rulesRemoved === 0 ? "" : ` and ${plural(rulesRemoved, "ACL")}`}.`;
  };
  const named = rules?.slice(0, NAMED_RULES).map(describe).join("; ");
  const losses = [
    props.isMine && <strong>You have this role, and lose its permissions.</strong>,
    <>The members of <strong>{role}</strong> lose its permissions at once, also on open connections.</>,
    !keep && rules === undefined && "Removes the ACLs of the role.",
    !keep && rules !== undefined && rules.length > 0 && <>Removes <strong>{plural(rules.length, "ACL")}</strong>: {named}{rules.length > NAMED_RULES && ` and ${count(rules.length - NAMED_RULES)} more`}.</>,
  ];
  return (
    <Dialog title={`Delete role ${role}`} action="Delete role" submit={submit} close={props.close} losses={losses} typed={role}>
      {rules?.length !== 0 && <CheckField label="Keep the role's ACLs" value={keep} set={setKeep} />}
    </Dialog>
  );
}

export function Roles(props: { roles: Api.Role[] | undefined; rules: Rule[] | undefined; rights: Rights; changed: () => void }) {
  const [search, setSearch] = useState("");
  const [open, setOpen] = useState<{ kind: "add" } | { kind: "members" | "delete"; role: Api.Role }>();
  const close = () => (setOpen(undefined), props.changed());
  const { me } = props.rights;
  const refusal = props.rights.refusal("alter");
  const isMine = (role: Api.Role) => me?.roles.includes(role.name) ?? false;
  const found = props.roles?.filter((role) => [role.name, ...role.providerGroups, ...role.users].some((name) => name.includes(search)));
  const taken = props.roles?.map((role) => role.name) ?? [];
  const counts = new Map<string, number>();
  for (const rule of props.rules ?? []) counts.set(rule.principal, (counts.get(rule.principal) ?? 0) + 1);
  return (
    <Panel
      title="Roles"
      aside={
        <div className="actions">
          <input type="search" placeholder="Search" aria-label="Search roles and their members" value={search} onChange={(event) => setSearch(event.target.value)} />
          <Action kind="primary" refusal={refusal ?? (props.roles === undefined ? "Loading the roles" : undefined)} onClick={() => setOpen({ kind: "add" })}>New role</Action>
        </div>
      }
    >
      {found?.length === 0 && (search === "" ? <Empty title="No roles yet">A role gives the same ACLs to several users, and to groups of your identity provider.</Empty> : <Empty title="No matching roles" />)}
      {found !== undefined && found.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Roles">
            <thead>
              <tr><th>Role</th><th className="extra">Provider's groups</th><th className="extra">Users</th><th className="num extra">Rules</th><th><span className="sr">Changes</span></th></tr>
            </thead>
            <tbody>
              {found.slice(0, SHOWN).map((role) => (
                <tr key={role.name}>
                  <td className="name">
                    {role.name} {isMine(role) && <Badge tone="info">yours</Badge>}
                    <span className="narrow muted">{plural(role.providerGroups.length, "group")}, {plural(role.users.length, "user")}</span>
                  </td>
                  <td className="extra"><Names names={role.providerGroups} most={SHOWN_MEMBERS} /></td>
                  <td className="extra"><Names names={role.users} most={SHOWN_MEMBERS} /></td>
                  <td className="num extra">{count(props.rules && (counts.get(`Role:${role.name}`) ?? 0))}</td>
                  <td>
                    <div className="actions">
                      <Action refusal={refusal} label={`Members of role ${role.name}`} onClick={() => setOpen({ kind: "members", role })}>Members</Action>
                      <Action refusal={refusal} label={`Delete role ${role.name}`} kind="danger" onClick={() => setOpen({ kind: "delete", role })}>Delete</Action>
                    </div>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
          <Truncated total={found.length} what="role" />
        </div>
      )}
      {open?.kind === "add" && <MembersDialog taken={taken} rules={props.rules} me={me} close={close} />}
      {open?.kind === "members" && <MembersDialog role={open.role} taken={taken} rules={props.rules} me={me} close={close} />}
      {open?.kind === "delete" && <DeleteDialog role={open.role.name} rules={props.rules} isMine={isMine(open.role)} close={close} />}
    </Panel>
  );
}
