//! Finds out which objects the lists of a cluster have omitted. A node leaves out what the user may not see, and
//! reports no error.

use super::declaration::Prefixes;
use super::permissions::{Requester, denies, grants};
use super::state::{ClusterState, Section, is_unsupported};
use crate::exit::Failure;
use std::collections::BTreeSet;
use strandline_client::AclOperation::{Describe, DescribeConfigs};
use strandline_client::ResourceType::{self, Group, Subject, Topic};
use strandline_client::{Admin, HiddenKinds, Permission, WhoAmI};

/// Makes a name that only the ACLs for a prefix or for `*` apply to.
const UNUSED_ENDING: &str = "\u{1}";

/// Asks which lists are incomplete. A user who may not list the ACLs may not ask either, and none is reported.
pub async fn kinds(admin: &Admin, cluster: &ClusterState) -> Result<HiddenKinds, Failure> {
    match admin.hidden_kinds().await {
        Ok(Some(hidden)) => Ok(hidden),
        Ok(None) if cluster.unread.iter().any(|(section, _)| *section == Section::Acls) => {
            Ok(HiddenKinds::default())
        }
        Ok(None) => possible_kinds(admin, cluster).await,
        Err(error) if is_unsupported(&error) => Ok(HiddenKinds::default()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the lists that may be incomplete by the ACLs, for nodes of earlier releases, which cannot tell.
async fn possible_kinds(admin: &Admin, cluster: &ClusterState) -> Result<HiddenKinds, Failure> {
    let user = admin.who_am_i().await?;
    if !user.rules_apply || is_super_user(admin, &user).await? {
        return Ok(HiddenKinds::default());
    }
    Ok(kinds_by_acls(cluster, &user.into()))
}

fn kinds_by_acls(cluster: &ClusterState, user: &Requester) -> HiddenKinds {
    let mut hidden = HiddenKinds::default();
    let everything = Prefixes { covered: vec![String::new()], exempt: Vec::new() };
    let may_hide = |operation, resource| {
        let names = sample_names(cluster, resource, &everything);
        names.iter().any(|name| !is_allowed(cluster, user, &Permission::new(operation, resource, name)))
    };
    hidden.topics = may_hide(Describe, Topic);
    hidden.queue_topics = hidden.topics;
    hidden.group_settings = may_hide(DescribeConfigs, Group);
    hidden.subjects = may_hide(Describe, Subject);
    hidden.subject_settings = may_hide(DescribeConfigs, Subject);
    hidden
}

async fn is_super_user(admin: &Admin, user: &WhoAmI) -> Result<bool, Failure> {
    let nodes = admin.describe_nodes().await?;
    let listed = nodes.iter().find_map(|node| node.report.as_ref()?.config.get("super.users"));
    Ok(listed.is_some_and(|listed| listed.split(';').any(|principal| principal.trim() == user.principal)))
}

/// Whether the ACLs certainly give the user a permission.
fn is_allowed(cluster: &ClusterState, user: &Requester, permission: &Permission) -> bool {
    let is_denied = |permission: &Permission| cluster.acls.iter().any(|rule| denies(rule, user, permission));
    if permission.resource == Subject
        && let Some(topic) = permission.name.strip_suffix("-value")
        && is_denied(&Permission::new(permission.operation, Topic, topic))
    {
        return false;
    }
    !is_denied(permission) && cluster.acls.iter().any(|rule| grants(rule, user, permission))
}

/// Describes each kind of object that is hidden and may be within the prefixes, such as "topics on which you lack
/// describe". `cluster` must have the ACLs.
pub async fn within(
    admin: &Admin,
    cluster: &ClusterState,
    hidden: HiddenKinds,
    prefixes: &Prefixes,
) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for (is_any_hidden, what, resource, operation) in [
        (hidden.topics, "topics", Topic, Describe),
        (hidden.group_settings, "settings of groups", Group, DescribeConfigs),
        (hidden.subjects, "subjects", Subject, Describe),
        (hidden.subject_settings, "settings of subjects", Subject, DescribeConfigs),
    ] {
        if !is_any_hidden {
            continue;
        }
        let names = sample_names(cluster, resource, prefixes);
        let wanted: Vec<Permission> =
            names.iter().map(|name| Permission::new(operation, resource, name)).collect();
        let lacks_any = match admin.missing_permissions(&wanted).await? {
            Some(missing) => !missing.is_empty(),
            None => {
                let user = Requester::from(admin.who_am_i().await?);
                wanted.iter().any(|permission| !is_allowed(cluster, &user, permission))
            }
        };
        if lacks_any {
            found.push(format!("{what} on which you lack {operation}"));
        }
    }
    Ok(found)
}

/// Returns names that stand for all names within the prefixes: permissions differ only where an ACL begins to apply.
fn sample_names(cluster: &ClusterState, resource: ResourceType, prefixes: &Prefixes) -> BTreeSet<String> {
    let mut names: BTreeSet<String> =
        prefixes.covered.iter().map(|prefix| format!("{prefix}{UNUSED_ENDING}")).collect();
    for rule in cluster.acls.iter().filter(|rule| rule.name != "*") {
        let name = if rule.prefixed { format!("{}{UNUSED_ENDING}", rule.name) } else { rule.name.clone() };
        if rule.resource == resource {
            names.insert(name);
        } else if (rule.resource, resource) == (Topic, Subject) {
            // The ACLs of a topic count for its subjects.
            names.insert(format!("{name}-value"));
        }
    }
    names.retain(|name| prefixes.cover(name));
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::Declaration;
    use std::path::Path;

    #[test]
    fn the_acls_tell_which_lists_an_older_node_may_shorten() {
        let user =
            Requester { principal: "User:job".to_owned(), host: "192.0.2.1".to_owned(), roles: Vec::new() };
        let all = "{user: job, topic: '*', group: '*', subject: '*', allow: [read, alter-configs]}";
        for (acls, expected) in [
            (all.to_owned(), [false; 4]),
            (format!("{all}, {{user: ann, topic: hr, deny: all}}"), [false; 4]),
            (format!("{all}, {{user: job, topic: hr, host: 192.0.2.2, deny: all}}"), [false; 4]),
            (format!("{all}, {{user: '*', topic: hr., deny: describe}}"), [true, false, true, false]),
            (
                format!("{all}, {{user: job, group: hr.*, deny: describe-configs}}"),
                [false, true, false, false],
            ),
            (all.replace("read, alter-configs", "describe"), [false, true, false, true]),
            (all.replace("'*'", "shop.*"), [true; 4]),
        ] {
            let file = Declaration::parse(Path::new("f"), &format!("acls: [{acls}]")).unwrap();
            let cluster = ClusterState { acls: file.acls.into_keys().collect(), ..ClusterState::default() };
            let hidden = kinds_by_acls(&cluster, &user);
            let found = [hidden.topics, hidden.group_settings, hidden.subjects, hidden.subject_settings];
            assert_eq!(found, expected, "{acls}");
        }
    }
}
