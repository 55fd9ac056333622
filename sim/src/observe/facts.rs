//! Everything in a node's metadata that a backup must keep, as text.

use super::{Logs, NodeView};
use std::collections::BTreeMap;

/// Values by a description such as `flush of topic events`.
pub type Facts = BTreeMap<String, String>;

impl NodeView {
    pub fn facts(&self) -> Facts {
        let view = &self.image;
        let mut facts = Facts::new();
        let mut replicas: BTreeMap<&str, usize> = BTreeMap::new();
        for (tp, intended) in &view.intended {
            let most = replicas.entry(&tp.topic).or_default();
            *most = (*most).max(*intended);
        }
        for (topic, most) in replicas {
            facts.insert(format!("replicas of topic {topic}"), most.to_string());
        }
        for ((group, tp), offset) in &view.offsets {
            facts.insert(format!("offset of {tp} in group {group}"), offset.to_string());
        }
        for (user, credentials) in &view.access.users {
            if !strandline_metadata::access::is_reserved(user) {
                facts.insert(format!("user {user}"), credentials.clone());
            }
        }
        facts.extend(view.access.rules.iter().map(|rule| (format!("rule {rule}"), "present".to_owned())));
        for (subject, versions) in &view.registry.subjects {
            for (number, version) in versions {
                let schema = view.registry.schemas.get(&(subject.context.clone(), version.id));
                facts.insert(format!("version {number} of {subject:?}"), format!("{version:?} {schema:?}"));
            }
        }
        for (subject, level) in &view.registry.levels {
            facts.insert(format!("level of {subject:?}"), level.to_string());
        }
        let Logs::Live(_, image) = &self.logs else { return facts };
        for topic in image.topics.values() {
            facts.insert(format!("partitions of topic {}", topic.name), topic.partitions.to_string());
            for (key, value) in topic.configs.iter() {
                facts.insert(format!("{key} of topic {}", topic.name), value.to_string());
            }
        }
        for (entity, limits) in image.quotas.iter() {
            facts.insert(format!("quota of {entity:?}"), format!("{limits:?}"));
        }
        for (node, settings) in &image.node_configs {
            for (key, value) in settings.iter() {
                facts.insert(format!("setting {key} of {node:?}"), value.to_string());
            }
        }
        facts
    }
}
