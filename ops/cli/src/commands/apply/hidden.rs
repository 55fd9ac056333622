//! Finds out which objects the lists of a cluster have omitted. A node leaves out what the user may not see, and
//! reports no error.

use super::declaration::Prefixes;
use super::state::{ClusterState, is_unsupported};
use crate::exit::Failure;
use std::collections::BTreeSet;
use strandline_client::AclOperation::{Describe, DescribeConfigs};
use strandline_client::ResourceType::{self, Group, Subject, Topic};
use strandline_client::{Admin, HiddenKinds, Permission};

/// Makes a name that only the ACLs for a prefix or for `*` apply to.
const UNUSED_ENDING: &str = "\u{1}";

/// Asks which lists are incomplete. None is known to be if the user may not ask, or if the nodes cannot tell.
pub async fn kinds(admin: &Admin) -> Result<HiddenKinds, Failure> {
    match admin.hidden_kinds().await {
        Err(error) if is_unsupported(&error) => Ok(HiddenKinds::default()),
        hidden => Ok(hidden?.unwrap_or_default()),
    }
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
        if admin.missing_permissions(&wanted).await?.is_none_or(|missing| !missing.is_empty()) {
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
