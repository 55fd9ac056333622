// The list of users, and the dialogues that add one, change a password and delete one.

import { useState } from "react";
import { query, segment } from "../api";
import { change } from "../change";
import { count, plural } from "../format";
import { Action, CheckField, Dialog, TextField } from "../forms";
import type * as Api from "../openapi";
import type { Rights } from "../rights";
import { Badge, Empty, Panel } from "../ui";
import { SHOWN, Truncated, describe, type Rule } from "./access_rules";

/// As `strandline user add --generate`: 24 letters and digits that are hard to confuse.
function generated(): string {
  const alphabet = "abcdefghijkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
  return Array.from(crypto.getRandomValues(new Uint32Array(24)), (random) => alphabet[random % alphabet.length]).join("");
}

function userPath(name: string): string {
  return `/v1/users/${segment(name)}`;
}

/// Adds a user, or changes the password of `user`.
function PasswordDialog({ user, principal, close }: { user?: string; principal: string | null | undefined; close: () => void }) {
  const [name, setName] = useState(user ?? "");
  const [password, setPassword] = useState("");
  const [repeated, setRepeated] = useState("");
  const [shown, setShown] = useState(false);
  const isMe = principal === `User:${name}`;
  const submit = async () => {
    if (user === undefined) await change("POST", "/v1/users", { name, password });
    else await change("PUT", `${userPath(user)}/password`, { password });
    return user === undefined ? `Added user ${name}.` : `Changed the password of user ${name}.`;
  };
  const losses = [
    (user !== undefined || isMe) && <>Programs and browsers that use the old password of <strong>{name}</strong> are logged out.</>,
    isMe && "This is your own user: log in again with the new password.",
  ];
  const differs = !shown && repeated !== password;
  const title = user === undefined ? "Add a user" : `New password for ${user}`;
  return (
    <Dialog title={title} action={user === undefined ? "Add user" : "Change password"} submit={submit} close={close} losses={losses} blocked={name === "" || password === "" || differs}>
      {user === undefined && <TextField label="Name" value={name} set={setName} hint="ACLs decide what the user may do" />}
      <div className="with-button">
        <TextField label="Password" type={shown ? "text" : "password"} autoComplete="new-password" value={password} set={setPassword} hint="It cannot be shown again later" />
        <button type="button" onClick={() => (setPassword(generated()), setShown(true))}>Generate</button>
      </div>
      {!shown && <TextField label="Repeat the password" type="password" autoComplete="new-password" value={repeated} set={setRepeated} error={password.startsWith(repeated) ? undefined : "The passwords differ"} />}
      <CheckField label="Show the password" value={shown} set={setShown} />
    </Dialog>
  );
}

const NAMED_RULES = 3;

function DeleteDialog({ user, rules, isMe, close }: { user: string; rules: Rule[] | undefined; isMe: boolean; close: () => void }) {
  const [keep, setKeep] = useState(false);
  const allowing = rules?.filter((rule) => rule.principal === `User:${user}` && rule.permission === "allow");
  const submit = async () => {
    const { rulesRemoved } = await change<Api.RemovedUser>("DELETE", userPath(user) + query({ keep_rules: String(keep) }));
    return `Deleted user ${user}${rulesRemoved === 0 ? "" : ` and ${plural(rulesRemoved, "ACL")}`}.`;
  };
  const named = allowing?.slice(0, NAMED_RULES).map(describe).join("; ");
  const losses = [
    isMe && <strong>This is your own user. You are logged out, and cannot log in with this password again.</strong>,
    <>Programs and browsers that use the password of <strong>{user}</strong> are logged out. Certificates and tokens of this name stay valid.</>,
    !keep && allowing === undefined && "Removes the ACLs that allow the user something.",
    !keep && allowing !== undefined && allowing.length > 0 && <>Removes <strong>{plural(allowing.length, "ACL")}</strong>: {named}{allowing.length > NAMED_RULES && ` and ${count(allowing.length - NAMED_RULES)} more`}.</>,
  ];
  return (
    <Dialog title={`Delete user ${user}`} action="Delete user" submit={submit} close={close} losses={losses} typed={user}>
      {allowing?.length !== 0 && <CheckField label="Keep the user's ACLs" value={keep} set={setKeep} />}
    </Dialog>
  );
}

export function Users(props: { names: string[] | undefined; rules: Rule[] | undefined; rights: Rights; changed: () => void }) {
  const [search, setSearch] = useState("");
  const [open, setOpen] = useState<{ kind: "add" } | { kind: "password" | "delete"; user: string }>();
  const close = () => (setOpen(undefined), props.changed());
  const [principal, refusal] = [props.rights.me?.principal, props.rights.refusal("alter")];
  const found = props.names?.filter((name) => name.includes(search));
  const counts = new Map<string, number>();
  for (const rule of props.rules ?? []) counts.set(rule.principal, (counts.get(rule.principal) ?? 0) + 1);
  return (
    <Panel
      title="Users"
      aside={
        <div className="actions">
          <input type="search" placeholder="Search" aria-label="Search users by name" value={search} onChange={(event) => setSearch(event.target.value)} />
          <Action kind="primary" refusal={refusal} onClick={() => setOpen({ kind: "add" })}>New user</Action>
        </div>
      }
    >
      {found?.length === 0 && (search === "" ? <Empty title="No users yet">Users that log in with a certificate or a token need no entry here.</Empty> : <Empty title="No matching users" />)}
      {found !== undefined && found.length > 0 && (
        <div className="scroll tall">
          <table aria-label="Users">
            <thead>
              <tr><th>User</th><th className="num extra">Rules</th><th><span className="sr">Changes</span></th></tr>
            </thead>
            <tbody>
              {found.slice(0, SHOWN).map((user) => (
                <tr key={user}>
                  <td className="name">{user} {principal === `User:${user}` && <Badge tone="info">you</Badge>}</td>
                  <td className="num extra">{count(props.rules && (counts.get(`User:${user}`) ?? 0))}</td>
                  <td>
                    <div className="actions">
                      <Action refusal={refusal} label={`New password for ${user}`} onClick={() => setOpen({ kind: "password", user })}>New password</Action>
                      <Action refusal={refusal} label={`Delete user ${user}`} kind="danger" onClick={() => setOpen({ kind: "delete", user })}>Delete</Action>
                    </div>
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
          <Truncated total={found.length} what="user" />
        </div>
      )}
      {open?.kind === "add" && <PasswordDialog principal={principal} close={close} />}
      {open?.kind === "password" && <PasswordDialog user={open.user} principal={principal} close={close} />}
      {open?.kind === "delete" && <DeleteDialog user={open.user} rules={props.rules} isMe={principal === `User:${open.user}`} close={close} />}
    </Panel>
  );
}
