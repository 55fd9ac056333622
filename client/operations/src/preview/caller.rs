//! Limits a preview to the resources that its caller may see.
//!
//! A command makes its calls as itself, so the nodes check it. A gateway makes them on behalf of another user, and
//! supplies the checks.

use futures::future::BoxFuture;
use std::collections::BTreeSet;
use strandline_client::{AccessQuestion, AclOperation, AclResource, Admin};

type Names = BTreeSet<String>;

/// The permission checks for the user on whose behalf a preview runs. A client that acts for itself skips them.
#[derive(Clone, Copy, Debug)]
pub struct CallerChecks {
    /// Returns whether the caller has a permission; false if that is unknown.
    pub is_allowed: fn(AccessQuestion) -> BoxFuture<'static, bool>,
    /// Keeps the names that the caller may see; `None` if that is unknown.
    pub visible: fn(AclResource, Names) -> BoxFuture<'static, Option<Names>>,
}

impl CallerChecks {
    /// The checks for a client that acts for itself, such as a command. They allow nothing on behalf of another user.
    pub const OWN_USER: CallerChecks =
        CallerChecks { is_allowed: |_| Box::pin(async { false }), visible: |_, _| Box::pin(async { None }) };

    /// Whether the caller has this permission on a topic.
    pub(super) async fn may(self, admin: &Admin, operation: AclOperation, topic: &str) -> bool {
        let question = AccessQuestion { operation, resource: AclResource::Topic, name: topic.to_owned() };
        admin.acts_for_itself() || (self.is_allowed)(question).await
    }

    pub(super) async fn may_describe_cluster(self, admin: &Admin) -> bool {
        let operation = AclOperation::Describe;
        let question = AccessQuestion { operation, resource: AclResource::Cluster, name: String::new() };
        admin.acts_for_itself() || (self.is_allowed)(question).await
    }

    /// Keeps the items whose names the caller may see.
    pub(super) async fn keep_visible<T>(
        self,
        admin: &Admin,
        resource: AclResource,
        mut items: Vec<T>,
        name: impl Fn(&T) -> String,
    ) -> Option<Vec<T>> {
        if admin.acts_for_itself() {
            return Some(items);
        }
        let names: Names = items.iter().map(&name).collect();
        let visible_names = (self.visible)(resource, names).await?;
        items.retain(|item| visible_names.contains(&name(item)));
        Some(items)
    }
}
