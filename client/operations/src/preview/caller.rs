//! Limits a preview to the things that its caller may see.
//!
//! A command makes its calls as itself, so the nodes check it. A gateway makes them for another user, and supplies
//! the checks. Invariant: a preview for another user without [`CallerChecks`] passes no check.

use futures::future::BoxFuture;
use std::collections::BTreeSet;
use strandline_client::{AccessQuestion, AclOperation, AclResource, Admin};

type Names = BTreeSet<String>;

/// A gateway's checks of the caller of the current request.
#[derive(Clone, Copy, Debug)]
pub struct CallerChecks {
    /// Returns whether the caller has a permission; false if that is unknown.
    pub is_allowed: fn(AccessQuestion) -> BoxFuture<'static, bool>,
    /// Keeps the names that the caller may see; `None` if that is unknown.
    pub visible: fn(AclResource, Names) -> BoxFuture<'static, Option<Names>>,
}

tokio::task_local! {
    static CHECKS: CallerChecks;
}

impl CallerChecks {
    /// Runs a preview with these checks.
    pub fn scope<F: Future>(self, preview: F) -> impl Future<Output = F::Output> {
        CHECKS.scope(self, preview)
    }
}

/// Whether the caller has this permission on a topic.
pub(super) async fn may(admin: &Admin, operation: AclOperation, topic: &str) -> bool {
    let question = AccessQuestion { operation, resource: AclResource::Topic, name: topic.to_owned() };
    is_allowed(admin, question).await
}

pub(super) async fn may_describe_cluster(admin: &Admin) -> bool {
    let operation = AclOperation::Describe;
    let question = AccessQuestion { operation, resource: AclResource::Cluster, name: String::new() };
    is_allowed(admin, question).await
}

async fn is_allowed(admin: &Admin, question: AccessQuestion) -> bool {
    if admin.acts_for_itself() {
        return true;
    }
    let Ok(checks) = CHECKS.try_with(|checks| *checks) else { return false };
    (checks.is_allowed)(question).await
}

/// Keeps the things whose names the caller may see.
pub(super) async fn visible<T>(
    admin: &Admin,
    resource: AclResource,
    mut things: Vec<T>,
    name: impl Fn(&T) -> String,
) -> Option<Vec<T>> {
    if admin.acts_for_itself() {
        return Some(things);
    }
    let checks = CHECKS.try_with(|checks| *checks).ok()?;
    let names: Names = things.iter().map(&name).collect();
    let visible_names = (checks.visible)(resource, names).await?;
    things.retain(|thing| visible_names.contains(&name(thing)));
    Some(things)
}
