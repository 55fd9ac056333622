//! The section `acls`. An entry has the options of `strandline acl add`, and stands for all their combinations.

use super::declaration::Prefixes;
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::Operation;
use super::permissions::Requester;
use super::plan::{Action, Change, Comparison, Plan, SparedObject};
use super::roles::{self, Roles};
use super::state::ClusterState;
use super::usage::Usage;
use crate::commands::acl::{short_principal, unknown_user_note};
use crate::commands::role;
use crate::exit::Failure;
use std::collections::BTreeMap;
use strandline_client::{AccessRule, AclOperation, Client, ResourceType};
use strandline_metadata::access::{self, MAX_ACLS};
use strandline_metadata::roles::check_role_name;

/// The principal that stands for all.
pub const EVERYBODY: &str = "User:*";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const KEYS: [&str; 12] = [
    "user",
    "role",
    "topic",
    "group",
    "subject",
    "transactional_id",
    "user_principal",
    "cluster",
    "allow",
    "deny",
    "host",
    "literal",
];
/// The resources that have names, with their keys.
const RESOURCES: [(&str, ResourceType); 5] = [
    ("topic", ResourceType::Topic),
    ("group", ResourceType::Group),
    ("subject", ResourceType::Subject),
    ("transactional_id", ResourceType::TransactionalId),
    ("user_principal", ResourceType::User),
];

/// Adds the rules of a section.
pub fn read(section: &Node, rules: &mut BTreeMap<AccessRule, Location>) -> Result<(), Failure> {
    for entry in section.items() {
        let fields = Fields::of(entry, &KEYS)?;
        let host = fields.get("host").map_or(Ok("*"), Node::text)?;
        let permissions = read_permissions(&fields)?;
        let principal = read_principal(&fields)?;
        for mut rule in read_resources(&fields)? {
            rule.principal.clone_from(&principal);
            rule.host = host.to_owned();
            for &(operation, allow) in &permissions {
                rule.operation = operation;
                rule.allow = allow;
                rules.insert(rule.clone(), fields.location.clone());
            }
            if rules.len() > MAX_ACLS {
                return Err(fields.location.mistake(format_args!("a cluster has at most {MAX_ACLS} ACLs")));
            }
        }
    }
    Ok(())
}

/// Returns the operations of an entry, and whether each is allowed.
fn read_permissions(fields: &Fields) -> Result<Vec<(AclOperation, bool)>, Failure> {
    let mut permissions = Vec::new();
    for (key, allow) in [("allow", true), ("deny", false)] {
        for item in fields.items(key) {
            for word in item.text()?.split(',') {
                let operation =
                    word.trim().parse::<AclOperation>().map_err(|error| item.location.mistake(error))?;
                permissions.push((operation, allow));
            }
        }
    }
    if permissions.is_empty() {
        return Err(fields
            .location
            .mistake("this ACL needs `allow` or `deny` with operations, such as read"));
    }
    Ok(permissions)
}

/// Returns the principal of the entry's user or role.
fn read_principal(fields: &Fields) -> Result<String, Failure> {
    fields.refuse_both("user", "role")?;
    let Some(name) = fields.get("role") else {
        let node =
            fields.require("user").map_err(|failure| failure.hint("an ACL names a `user` or a `role`"))?;
        return Ok(format!("User:{}", roles::read_user(node, "write `role` in place of `user`")?));
    };
    if let Some(denied) = fields.items("deny").first() {
        return Err(denied.location.mistake(role::ONLY_ALLOWS).hint("deny it to single users"));
    }
    // No release has stored an ACL for a role with an invalid name, so this is more than a warning of `check`.
    let role_name = role::bare_name(name.text()?);
    check_role_name(role_name).map_err(|rejection| name.location.rejected(rejection))?;
    Ok(role::principal(role_name))
}

/// Returns a rule without a principal for each resource of an entry.
fn read_resources(fields: &Fields) -> Result<Vec<AccessRule>, Failure> {
    let mut rules = Vec::new();
    for (key, resource) in RESOURCES {
        for name in fields.items(key) {
            let mut rule = AccessRule::allow("", AclOperation::All, resource, name.text()?);
            if fields.flag("literal")? {
                rule.name = rule.pattern();
                rule.prefixed = false;
            }
            rules.push(rule);
        }
    }
    if fields.flag("cluster")? {
        rules.push(AccessRule::allow_cluster("", AclOperation::All));
    }
    if rules.is_empty() {
        return Err(fields
            .location
            .mistake("this ACL protects nothing; add `topic`, `group`, `subject` or `cluster`"));
    }
    Ok(rules)
}

/// Plans the missing rules. Those that deny come first, so that an interrupted run allows no more than a whole one.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    let mut missing = bundled(file.acls.keys().filter(|rule| !cluster.acls.contains(*rule)));
    if missing.is_empty() {
        return Ok(());
    }
    // Only a note depends on this.
    let allows_everyone = allows_everyone(client).await.unwrap_or(false);
    missing.sort_by_key(|rules| rules[0].allow);
    for rules in missing {
        let rule = &rules[0];
        let location = &file.acls[rule];
        check_names(rule).map_err(|rejection| location.rejected(rejection))?;
        let mut details = Vec::new();
        if allows_everyone && !cluster.acls.iter().any(|other| covers(other, rule)) {
            details.push(format!(
                "Closes {} {} to all users whom no ACL allows it; without ACLs, it is open ({ALLOW_EVERYONE}).",
                rule.resource,
                rule.pattern()
            ));
        }
        if let Some(name) = role::named_by(&rule.principal) {
            if !cluster.roles.contains_key(name) && !file.roles.contains_key(name) {
                details.push(role::unknown_role_note(name));
            }
        } else if rule.principal != EVERYBODY
            && !cluster.users.contains(user(rule))
            && !file.users.contains_key(user(rule))
        {
            details.push(unknown_user_note(user(rule)));
        }
        let name = describe(&rules);
        let change = Change::new(Action::Create, "acl", &name, Operation::AddAcls(rules));
        plan.changes.push(change.at(location).with_details(details));
    }
    Ok(())
}

/// Returns a warning for each rule that a node would refuse to add. It is no error, because a cluster may have the
/// rule from an earlier release.
pub fn check(rules: &BTreeMap<AccessRule, Location>) -> Vec<String> {
    let mut warnings = Vec::new();
    for bundle in bundled(rules.keys()) {
        if let Err(rejection) = check_names(&bundle[0]) {
            let message = rules[&bundle[0]].rejected(rejection).message;
            warnings.push(format!("{message}; a run fails unless the cluster already has this ACL"));
        }
    }
    warnings
}

/// Makes a node's checks of a new rule. They depend on its names, and on whether it is for topics.
fn check_names(rule: &AccessRule) -> Result<(), strandline_metadata::Rejection> {
    let is_for_topics = rule.resource == ResourceType::Topic;
    let acl = access::Acl {
        resource: if is_for_topics { access::ResourceType::Topic } else { access::ResourceType::Group },
        pattern: if rule.prefixed { access::PatternType::Prefixed } else { access::PatternType::Literal },
        name: rule.name.as_str().into(),
        principal: rule.principal.as_str().into(),
        host: rule.host.as_str().into(),
        operation: access::AclOperation::All,
        permission: access::AclPermission::Allow,
    };
    acl.check()?;
    access::check_reach(&acl)
}

/// Plans the removal of the rules that the file lacks. Those that deny go last.
pub async fn prune(
    comparison: &Comparison<'_>,
    usage: &Usage,
    me: &Requester,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, options } = comparison;
    let pruned = &options.pruned;
    let mut surplus =
        bundled(cluster.acls.iter().filter(|rule| is_within(rule, pruned) && !file.acls.contains_key(*rule)));
    if surplus.is_empty() {
        return Ok(());
    }
    let allows_everyone = allows_everyone(client).await?;
    let mut remaining: Vec<&AccessRule> = file.acls.keys().collect();
    remaining.extend(cluster.acls.iter().filter(|rule| !is_within(rule, pruned)));
    surplus.sort_by_key(|rules| !rules[0].allow);
    let roles = &roles::after(cluster, &plan.changes);
    // The principals of the spared rules that allow something.
    let mut still_allowed = Vec::new();
    // The rules that stay for the caller's roles, and so for their other members.
    let mut of_own_roles = Vec::new();
    for rules in surplus {
        let name = describe(&rules);
        if rules[0].allow && roles::is_own(&rules[0].principal, me) {
            plan.warnings.push(format!("the ACL `{name}` is not pruned, because this run may need it"));
            if role::named_by(&rules[0].principal).is_some() {
                of_own_roles.push(rules[0].clone());
            }
        } else if let Some(kept) = of_own_roles.iter().find(|kept| limits(roles, &rules[0], kept)) {
            plan.warnings.push(format!(
                "the ACL `{name}` is not pruned, because it limits an ACL of {} that stays; declare that ACL, or use \
                 `strandline acl remove`",
                kept.principal
            ));
        } else if allows_everyone && !remaining.iter().any(|other| covers(other, &rules[0])) {
            plan.warnings.push(format!(
                "the ACL `{name}` is not pruned, because its resource would be open to everybody \
                 ({ALLOW_EVERYONE}); declare another ACL for it, or use `strandline acl remove`"
            ));
        } else if let Some(group) = rules.iter().find_map(|rule| usage.dependent_of(rule)) {
            plan.spare("acl", &name, format_args!("the members of group {group} may need it"));
            still_allowed.push(rules[0].principal.clone());
        } else if limits_spared_access(roles, &rules[0], &still_allowed, &plan.spared) {
            plan.spare("acl", &name, "it limits a user, a role, an ACL, a topic or a group that stays");
        } else {
            plan.changes.push(Change::new(Action::Delete, "acl", &name, Operation::RemoveAcls(rules)));
        }
    }
    Ok(())
}

/// Whether removing the rule would give access that neither the cluster nor the file gives, because other objects
/// are spared.
fn limits_spared_access(
    roles: &Roles,
    rule: &AccessRule,
    still_allowed: &[String],
    spared: &[SparedObject],
) -> bool {
    if rule.allow {
        return false;
    }
    let is_limited = |object: &SparedObject| match object.kind {
        "user" => shares_users(roles, rule, &format!("User:{}", object.name)),
        "role" => shares_users(roles, rule, &role::principal(&object.name)),
        "topic" => applies_to(rule, ResourceType::Topic, &object.name),
        "queue" | "group" => applies_to(rule, ResourceType::Group, &object.name),
        _ => false,
    };
    still_allowed.iter().any(|principal| shares_users(roles, rule, principal))
        || spared.iter().any(is_limited)
}

/// Whether a rule may deny something that `allowing` allows.
fn limits(roles: &Roles, rule: &AccessRule, allowing: &AccessRule) -> bool {
    let shares_names = covers(rule, allowing) || covers(allowing, rule);
    !rule.allow && shares_names && shares_users(roles, rule, &allowing.principal)
}

/// Whether a rule for users may apply to a client that has this principal.
fn shares_users(roles: &Roles, rule: &AccessRule, principal: &str) -> bool {
    if rule.principal == principal || rule.principal == EVERYBODY || principal == EVERYBODY {
        return true;
    }
    let Some(role) = role::named_by(principal).and_then(|name| roles.get(name)) else { return false };
    // Anybody may be in a provider's group.
    role.users.contains(user(rule)) || !role.provider_groups.is_empty()
}

/// Whether a node opens the resources without ACLs to all users.
async fn allows_everyone(client: &Client) -> Result<bool, Failure> {
    let nodes = client.admin().describe_nodes().await?;
    // A report has only the keys that differ from their defaults.
    Ok(nodes
        .into_iter()
        .filter_map(|node| node.report)
        .any(|report| report.config.contains_key(ALLOW_EVERYONE)))
}

/// Whether a rule applies to the resource with this name.
pub fn applies_to(rule: &AccessRule, resource: ResourceType, name: &str) -> bool {
    let is_named =
        if rule.prefixed { name.starts_with(&rule.name) } else { rule.name == "*" || rule.name == name };
    rule.resource == resource && is_named
}

/// Whether `wide` protects all names that `narrow` protects.
fn covers(wide: &AccessRule, narrow: &AccessRule) -> bool {
    if wide.resource != narrow.resource {
        return false;
    }
    if wide.prefixed {
        return narrow.name.starts_with(&wide.name);
    }
    wide.name == "*" || (!narrow.prefixed && wide.name == narrow.name)
}

/// Whether the name or the prefix of a rule is within the prefixes. The owner of a resource decides who may use it.
fn is_within(rule: &AccessRule, prefixes: &Prefixes) -> bool {
    if rule.resource == ResourceType::Cluster {
        prefixes.cover_everything()
    } else {
        prefixes.cover(&rule.name)
    }
}

/// Groups the rules that differ only in their operation. No group is empty.
fn bundled<'a>(rules: impl Iterator<Item = &'a AccessRule>) -> Vec<Vec<AccessRule>> {
    let mut bundles: BTreeMap<_, Vec<AccessRule>> = BTreeMap::new();
    for rule in rules {
        let key = (&rule.principal, rule.resource, &rule.name, rule.prefixed, &rule.host, rule.allow);
        bundles.entry(key).or_default().push(rule.clone());
    }
    bundles.into_values().collect()
}

fn permission(rule: &AccessRule) -> &'static str {
    if rule.allow { "allow" } else { "deny" }
}

/// Returns the user as a file writes it.
fn user(rule: &AccessRule) -> &str {
    short_principal(&rule.principal)
}

/// Describes rules as the lines of a plan do.
pub fn describe_all<'a>(rules: impl Iterator<Item = &'a AccessRule>) -> Vec<String> {
    bundled(rules).iter().map(|bundle| describe(bundle)).collect()
}

fn describe(bundle: &[AccessRule]) -> String {
    let rule = &bundle[0];
    let operations: Vec<String> = bundle.iter().map(|rule| rule.operation.to_string()).collect();
    let host = if rule.host == "*" { String::new() } else { format!(" from {}", rule.host) };
    format!(
        "{} {} {} on {} {}{host}",
        permission(rule),
        user(rule),
        operations.join(","),
        rule.resource,
        rule.pattern()
    )
}

/// Returns the entries of the rules for the selected resources.
pub fn export(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut entries = Vec::new();
    for bundle in bundled(cluster.acls.iter().filter(|rule| is_within(rule, selected))) {
        let rule = &bundle[0];
        let mut entry = TableBuilder::default();
        match role::named_by(&rule.principal) {
            Some(name) => entry.text("role", name),
            None => entry.text("user", user(rule)),
        }
        match RESOURCES.iter().find(|(_, resource)| *resource == rule.resource) {
            Some((key, _)) => entry.text(key, rule.pattern()),
            None => entry.text("cluster", true),
        }
        if !rule.prefixed && rule.name != "*" && rule.name.ends_with('*') {
            entry.text("literal", true);
        }
        entry.texts(permission(rule), bundle.iter().map(|rule| rule.operation));
        if rule.host != "*" {
            entry.text("host", &rule.host);
        }
        entries.push(entry.build());
    }
    entries
}
