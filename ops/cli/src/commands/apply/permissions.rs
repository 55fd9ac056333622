//! The permissions that a plan needs. They are all checked before the first change.

use super::execute::Operation;
use super::plan::{Change, Plan};
use super::{acls, roles};
use crate::exit::{Exit, Failure};
use std::collections::BTreeSet;
use std::net::IpAddr;
use strandline_client::AclOperation::{
    self, All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use strandline_client::ResourceType::{Group, Subject, Topic};
use strandline_client::{AccessRule, Admin, Permission, WhoAmI};
use strandline_metadata::registry;

/// A client as ACLs name it.
pub struct Requester {
    pub principal: String,
    pub host: String,
    pub roles: Vec<String>,
}

impl From<WhoAmI> for Requester {
    fn from(client: WhoAmI) -> Requester {
        Requester { principal: client.principal, host: client.host, roles: client.roles }
    }
}

/// Adds an obstacle for each permission that the user lacks.
pub async fn check(admin: &Admin, plan: &mut Plan) -> Result<(), Failure> {
    if plan.changes.is_empty() {
        return Ok(());
    }
    let mut asked = BTreeSet::from([Permission::on_cluster(Create)]);
    asked.extend(plan.changes.iter().flat_map(needed));
    let asked: Vec<Permission> = asked.into_iter().collect();
    let missing = match admin.missing_permissions(&asked).await {
        Ok(missing) => missing,
        // Nodes of the first release have no permissions.
        Err(error) if super::state::is_unsupported(&error) => None,
        Err(error) => return Err(error.into()),
    };
    let Some(missing) = missing else {
        let denial = plan.changes.iter().find_map(|change| change.denial.clone());
        plan.obstacles.extend(denial.map(Failure::from));
        return Ok(());
    };
    let mut missing: BTreeSet<Permission> = missing.into_iter().collect();
    if !missing.remove(&Permission::on_cluster(Create)) {
        missing.retain(|permission| permission.operation != Create);
    }
    if !missing.is_empty() {
        let mut me = admin.who_am_i().await?;
        // Roles change before any ACL that allows something is added.
        me.roles.extend(roles::joined(&plan.changes, &me));
        let user = Requester::from(me);
        plan.obstacles.extend(obstacles(&plan.changes, missing, &user));
    }
    Ok(())
}

/// Names each missing permission with the first change that needs it, unless the plan grants it in time.
fn obstacles(changes: &[Change], mut missing: BTreeSet<Permission>, user: &Requester) -> Vec<Failure> {
    let all_added: Vec<&AccessRule> = changes.iter().flat_map(added_rules).collect();
    let mut added_count = 0;
    let mut obstacles = Vec::new();
    for change in changes {
        for permission in needed(change) {
            // Only the comparison at the end describes the objects.
            let usable_count = if permission.operation == Describe { all_added.len() } else { added_count };
            let in_time = &all_added[..usable_count];
            if missing.remove(&permission) && !in_time.iter().any(|rule| grants(rule, user, &permission)) {
                let message = format!("{} lacks {permission}, which `{change}` needs", user.principal);
                let hint = "`strandline acl add` grants permissions";
                obstacles.push(Failure::new(Exit::Refused, message).hint(hint));
            }
        }
        added_count += added_rules(change).len();
    }
    obstacles
}

fn added_rules(change: &Change) -> &[AccessRule] {
    match &change.operation {
        Operation::AddAcls(rules) => rules,
        _ => &[],
    }
}

/// Whether a rule gives the user a permission, unless another denies it.
pub fn grants(rule: &AccessRule, user: &Requester, permission: &Permission) -> bool {
    let is_implied = matches!(
        (permission.operation, rule.operation),
        (Describe, Read | Write | Delete | Alter) | (DescribeConfigs, AlterConfigs)
    );
    rule.allow
        && (rule.operation == permission.operation || rule.operation == All || is_implied)
        && concerns(rule, user, permission)
}

/// Whether a rule denies the user a permission.
pub fn denies(rule: &AccessRule, user: &Requester, permission: &Permission) -> bool {
    !rule.allow
        && (rule.operation == permission.operation || rule.operation == All)
        && concerns(rule, user, permission)
}

fn concerns(rule: &AccessRule, user: &Requester, permission: &Permission) -> bool {
    (roles::is_own(&rule.principal, user) || rule.principal == acls::EVERYBODY)
        && (rule.host == "*" || is_same_address(&rule.host, &user.host))
        && acls::applies_to(rule, permission.resource, &permission.name)
}

fn is_same_address(first: &str, second: &str) -> bool {
    let parse = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    parse(first) == parse(second)
}

/// Returns the permissions for the calls that `execute` makes for a change.
fn needed(change: &Change) -> Vec<Permission> {
    let on_topic = |operation: AclOperation, name: &str| Permission::new(operation, Topic, name);
    let on_group = |operation: AclOperation| Permission::new(operation, Group, &change.name);
    let on_subject = |operation: AclOperation| Permission::new(operation, Subject, &change.name);
    let name = change.name.as_str();
    let mut needed = Vec::new();
    match &change.operation {
        Operation::CreateTopic(_) => needed.extend([on_topic(Create, name), on_topic(Describe, name)]),
        Operation::CreateDeadLetterTopic { sources, .. } => {
            needed.extend([on_topic(Create, name), on_topic(Describe, name)]);
            needed.extend(sources.iter().map(|source| on_topic(DescribeConfigs, source)));
        }
        Operation::AlterTopic(alteration) => {
            if alteration.more_replicas.or(alteration.fewer_replicas).is_some() {
                needed.push(Permission::on_cluster(Alter));
            }
            if !alteration.settings.is_empty() {
                needed.push(on_topic(AlterConfigs, name));
            }
            if alteration.partitions.is_some() {
                needed.push(on_topic(Alter, name));
            }
        }
        Operation::DeleteTopic => needed.push(on_topic(Delete, name)),
        Operation::PutGroup { settings, create, topics } => {
            if !settings.is_empty() {
                needed.push(on_group(AlterConfigs));
            }
            if *create || !topics.is_empty() {
                needed.push(on_group(Read));
            }
            needed.extend(topics.iter().map(|topic| on_topic(Read, topic)));
        }
        Operation::LeaveTopics(topics) => {
            needed.push(on_group(Delete));
            needed.extend(topics.iter().map(|topic| on_topic(Read, topic)));
        }
        Operation::DeleteQueue(keys) => {
            needed.push(on_group(Delete));
            if !keys.is_empty() {
                needed.push(on_group(AlterConfigs));
            }
        }
        Operation::ConfigureScope { scope, .. } if registry::Subject::parse(scope).is_context() => {
            needed.push(Permission::on_cluster(Alter))
        }
        Operation::ConfigureScope { .. } => needed.push(on_subject(AlterConfigs)),
        Operation::RegisterSchema(_) => needed.push(on_subject(Write)),
        Operation::DeleteSubject => needed.push(on_subject(Delete)),
        Operation::SetClusterSettings(_) | Operation::SetQuota(_) | Operation::ReplaceQuota(_) => {
            needed.push(Permission::on_cluster(AlterConfigs))
        }
        Operation::AddUser { .. }
        | Operation::SetPassword { .. }
        | Operation::RemoveUser
        | Operation::PutRole(_)
        | Operation::RemoveRole
        | Operation::AddAcls(_)
        | Operation::RemoveAcls(_) => needed.push(Permission::on_cluster(Alter)),
    }
    needed
}
