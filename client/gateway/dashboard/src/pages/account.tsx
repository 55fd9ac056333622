// The user as the cluster knows it: name, roles, and the groups that grant nothing. This explains a refusal.

import { useRights, type Me } from "../rights";
import { Excerpt, Names, Panel, Prose } from "../ui";
import "./account.css";
import "./changes.css";

export function userOf(me: Me): string {
  return me.principal?.replace(/^User:/, "") ?? "ANONYMOUS";
}

/// Whether roles or an identity provider matter for this user.
export function hasMembership(me: Me | undefined): me is Me {
  return me !== undefined && (me.signedOn || me.roles.length > 0 || me.unmatchedGroups.length > 0 || me.groupsProblem !== undefined);
}

export function Account({ me }: { me: Me }) {
  return (
    <Panel title="Your account" className="account">
      {me.groupsProblem !== undefined && <p className="notice bad"><Prose text={me.groupsProblem} /></p>}
      <dl>
        <dt>Name</dt>
        <dd><Excerpt text={userOf(me)} /></dd>
        {me.email !== undefined && (
          <>
            <dt>E-mail</dt>
            <dd><Excerpt text={me.email} /></dd>
          </>
        )}
        <dt>Roles</dt>
        <dd><Names names={me.roles} /></dd>
        <dt>Groups without a role</dt>
        <dd>
          <Names names={me.unmatchedGroups} />
          {me.unmatchedGroups.length > 0 && (
            <p className="muted">
              These grant nothing. An administrator can add one to a role: <code>strandline role add ROLE --provider-group GROUP</code>
            </p>
          )}
        </dd>
      </dl>
      {me.signedOn && <p className="muted note">Your groups are those of the time of your login. Log in again after they have changed.</p>}
    </Panel>
  );
}

export function AccountPage() {
  const { me } = useRights();
  return (
    <>
      <h1 className="sr">Account</h1>
      {me !== undefined && <Account me={me} />}
    </>
  );
}
