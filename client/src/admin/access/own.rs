//! The permissions of this client, and the objects that lists omit for lack of one.

use super::{AclOperation, CLUSTER_NAME, ResourceType};
use crate::admin::Admin;
use crate::call::Effect;
use crate::error::Result;
use std::fmt;
use strandline_wire::v1;

/// Most permissions in one request. With the longest names, it stays below a node's limit for a message.
const QUESTIONS_AT_ONCE: usize = 1000;

/// An operation on one resource, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Permission {
    /// Kind of the resource.
    pub resource: ResourceType,
    /// Its whole name.
    pub name: String,
    /// The operation.
    pub operation: AclOperation,
}

impl Permission {
    /// Creates the permission for an operation on the resource with exactly this name.
    pub fn new(operation: AclOperation, resource: ResourceType, name: &str) -> Self {
        Permission { resource, name: name.to_owned(), operation }
    }

    /// Creates the permission for an operation on the cluster as a whole.
    pub fn on_cluster(operation: AclOperation) -> Self {
        Permission::new(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    fn wire(&self) -> v1::AclRule {
        v1::AclRule {
            resource: self.resource.wire(),
            name: Some(self.name.clone()),
            operation: self.operation.wire(),
            ..Default::default()
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.resource == ResourceType::Cluster {
            return write!(f, "{} on the cluster", self.operation);
        }
        write!(f, "{} on {} {}", self.operation, self.resource, self.name)
    }
}

/// The kinds of objects of which a list omits at least one. Returned by [`Admin::hidden_kinds`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HiddenKinds {
    /// A topic that the client may not describe.
    pub topics: bool,
    /// Settings of a group on which the client lacks `DescribeConfigs`.
    pub group_settings: bool,
    /// A subject that the client may not describe.
    pub subjects: bool,
    /// Settings of a subject on which the client lacks `DescribeConfigs`.
    pub subject_settings: bool,
    /// A topic that the client may not describe, of a queue whose settings it may read.
    pub queue_topics: bool,
}

impl HiddenKinds {
    fn parse(wire: v1::HiddenKinds) -> Self {
        let v1::HiddenKinds { topics, group_settings, subjects, subject_settings, queue_topics } = wire;
        HiddenKinds { topics, group_settings, subjects, subject_settings, queue_topics }
    }
}

impl Admin {
    /// Returns those of the permissions that this client lacks. Asking needs no permission, and changes nothing.
    /// Returns `None` if the node runs a release that cannot tell.
    pub async fn missing_permissions(&self, wanted: &[Permission]) -> Result<Option<Vec<Permission>>> {
        let mut missing = Vec::new();
        for some in wanted.chunks(QUESTIONS_AT_ONCE) {
            let questions = some.iter().map(Permission::wire).collect();
            let response = self.ask_about_self(v1::WhoAmIRequest { questions, find_hidden: false }).await?;
            if response.allowed.len() != some.len() {
                return Ok(None);
            }
            for (permission, is_allowed) in some.iter().zip(response.allowed) {
                if !is_allowed {
                    missing.push(permission.clone());
                }
            }
        }
        Ok(Some(missing))
    }

    /// Tells which lists are incomplete for this client. Lists omit the objects that it may not see, without an error.
    /// Returns `None` if the client may not describe the cluster, or if the node runs a release that cannot tell.
    pub async fn hidden_kinds(&self) -> Result<Option<HiddenKinds>> {
        let response =
            self.ask_about_self(v1::WhoAmIRequest { questions: Vec::new(), find_hidden: true }).await?;
        Ok(response.hidden.map(HiddenKinds::parse))
    }

    async fn ask_about_self(&self, request: v1::WhoAmIRequest) -> Result<v1::WhoAmIResponse> {
        let what = "ask for the own permissions".to_owned();
        self.access(what, Effect::ReadOnly, |mut wire| wire.who_am_i(request.clone())).await
    }
}
