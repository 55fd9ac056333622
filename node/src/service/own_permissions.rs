//! Tells a client which permissions it has, and whether lists omit objects for it. Nothing is audited, as for lists.

use super::Caller;
use crate::access::Resource;
use crate::registry::is_allowed_on_subject;
use strandline_metadata::AclOperation::{self, Describe, DescribeConfigs};
use strandline_metadata::registry::{Scope, Subject};
use strandline_metadata::{Image, ResourceType};
use strandline_wire::v1::HiddenKinds;

impl Caller {
    /// Whether the client has a permission on the resource with this name, which need not exist.
    pub fn has_permission(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        let resource = match kind {
            ResourceType::Topic => Resource::Topic(name),
            ResourceType::Group => Resource::Group(name),
            ResourceType::Cluster => Resource::Cluster,
            ResourceType::TransactionalId => Resource::TransactionalId(name),
            ResourceType::User => Resource::User(name),
            ResourceType::Subject => return self.sees_subject(operation, &Subject::parse(name)),
        };
        self.sees(operation, resource)
    }

    /// Returns the kinds of objects of which the client cannot see all. Only a client that may describe the cluster
    /// learns that: it can count the topics and list the groups anyway.
    pub fn hidden_kinds(&self, image: &Image) -> Option<HiddenKinds> {
        if !self.sees(Describe, Resource::Cluster) {
            return None;
        }
        let mut hidden = HiddenKinds {
            topics: image.topics.values().any(|topic| !self.sees_topic(&topic.name)),
            ..HiddenKinds::default()
        };
        for (group, configs) in image.group_configs.iter() {
            hidden.group_settings |=
                !configs.is_empty() && !self.sees(DescribeConfigs, Resource::Group(group));
        }
        for group in image.share_groups.keys() {
            if hidden.topics && self.sees(DescribeConfigs, Resource::Group(group)) {
                let mut read =
                    image.progress.of_group(group).filter_map(|(tp, _)| image.topics.get(&tp.topic));
                hidden.queue_topics |= read.any(|topic| !self.sees_topic(&topic.name));
            }
        }
        for (subject, state) in image.registry.subjects().iter() {
            let has_versions = state.living().next().is_some();
            hidden.subjects |= has_versions && !self.sees_subject(Describe, subject);
            let has_settings = state.scope != Scope::default();
            hidden.subject_settings |= has_settings && !self.sees_subject(DescribeConfigs, subject);
        }
        Some(hidden)
    }

    fn sees_subject(&self, operation: AclOperation, subject: &Subject) -> bool {
        let context = self.context();
        let rights = context.config.registry_topic_rights;
        is_allowed_on_subject(&context.access, rights, self.identity(), operation, subject)
    }
}
