// The page of users, roles, access rules and quotas.

import { useLoad } from "../api";
import type * as Api from "../openapi";
import { forgetRights, useRights } from "../rights";
import { ProblemMessage } from "../ui";
import { Quotas } from "./access_quotas";
import { Roles } from "./access_roles";
import { AccessRules } from "./access_rules";
import { Users } from "./access_users";
import "./changes.css";

const RELOAD_MS = 5_000;

export function AccessPage() {
  const rights = useRights();
  const users = useLoad<Api.Users>("/v1/users", RELOAD_MS);
  const roles = useLoad<Api.Roles>("/v1/roles", RELOAD_MS);
  const rules = useLoad<Api.AccessRules>("/v1/acls", RELOAD_MS);
  const names = users.data?.users.map((user) => user.name);
  const changed = () => (users.reload(), roles.reload(), rules.reload(), forgetRights());
  const problem = users.problem ?? roles.problem ?? rules.problem;
  const { me } = rights;
  return (
    <div className="access">
      <h1 className="sr">Users, roles, ACLs and quotas</h1>
      {me !== undefined && !(me.loginRequired && me.rulesApply) && (
        <p className="notice">
          {!me.loginRequired && <>Clients need not log in: the nodes run without <code>client.authentication=required</code>. </>}
          {!me.rulesApply && <>ACLs have no effect: the nodes run without <code>authorizer.enable=true</code>.</>}
        </p>
      )}
      {problem !== undefined && <ProblemMessage problem={problem} retrying />}
      <Users names={names} rules={rules.data?.rules} rights={rights} changed={changed} />
      <Roles roles={roles.data?.roles} rules={rules.data?.rules} rights={rights} changed={changed} />
      <AccessRules rules={rules.data?.rules} users={names ?? []} roles={roles.data?.roles.map((role) => role.name) ?? []} rights={rights} changed={changed} />
      <Quotas rights={rights} />
    </div>
  );
}
