//! Checks that stand in for nodes which ignore the caller of a call: those of an older release, and those without ACLs
//! while a cluster is being secured. They do nothing once all nodes decide.

use super::{Caller, current, on_cluster};
use crate::http::problem::Problem;
use std::collections::BTreeSet;
use strandline_client::{AccessQuestion, AclOperation, AclResource};

/// The caller, if a node may serve its calls with the gateway's permissions.
fn unguarded() -> Result<Option<Caller>, Problem> {
    Ok(current()?.filter(|caller| !caller.nodes_decide))
}

/// Checks that the caller may create all topics, or else this one.
pub(crate) async fn may_create(topic: &str) -> Result<(), Problem> {
    let Some(caller) = unguarded()? else { return Ok(()) };
    let operation = AclOperation::Create;
    let question = match caller.sees_cluster(operation).await? {
        true => AccessQuestion { name: format!("topic {topic}"), ..on_cluster(operation) },
        false => AccessQuestion { operation, resource: AclResource::Topic, name: topic.to_owned() },
    };
    caller.check(vec![question]).await.map(drop)
}

/// Checks permissions that the handler's calls need beyond the rule of its route.
pub(crate) async fn may(
    operations: &[AclOperation],
    resource: AclResource,
    name: &str,
) -> Result<(), Problem> {
    let Some(caller) = unguarded()? else { return Ok(()) };
    let questions: Vec<_> = operations
        .iter()
        .map(|&operation| AccessQuestion { operation, resource, name: name.to_owned() })
        .collect();
    caller.check(questions).await.map(drop)
}

/// Keeps the things whose names the caller may see. They must come from a call of [`App::client()`](crate::App::client()).
pub(crate) async fn visible<T>(
    resource: AclResource,
    things: Vec<T>,
    name: impl Fn(&T) -> String,
) -> Result<Vec<T>, Problem> {
    let Some(caller) = unguarded()? else { return Ok(things) };
    let names: Vec<String> = things.iter().map(name).collect();
    // Partitions of one topic have the same name.
    let distinct: BTreeSet<&String> = names.iter().collect();
    if distinct.is_empty() {
        return Ok(things);
    }
    let ask = |name: &&String| AccessQuestion {
        operation: AclOperation::Describe,
        resource,
        name: (*name).clone(),
    };
    // As over Kafka, the permission to describe the cluster shows every group.
    if resource == AclResource::Group && caller.sees_cluster(AclOperation::Describe).await? {
        return Ok(things);
    }
    let allowed = caller.ask(&distinct.iter().map(ask).collect::<Vec<_>>(), true).await?.allowed;
    let seen: BTreeSet<&String> =
        distinct.into_iter().zip(allowed).filter_map(|(name, allowed)| allowed.then_some(name)).collect();
    Ok(things
        .into_iter()
        .zip(&names)
        .filter_map(|(thing, name)| seen.contains(name).then_some(thing))
        .collect())
}
