//! Invariants of the image, which `apply` asserts and snapshots must satisfy.

use crate::image::{Image, Partition};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};

impl Image {
    /// Checks the invariants of one partition against the brokers of this image. The error names the broken
    /// one.
    pub fn check_partition(&self, tp: TopicPartition, partition: &Partition) -> Result<(), String> {
        let Partition { replicas, leader, isr, elr, .. } = partition;
        let known = self.topics.get(&tp.topic).is_some_and(|t| (0..t.partitions).contains(&tp.partition.0));
        if !known {
            return Err("the partition does not belong to a topic".to_owned());
        }
        if replicas.is_empty() || replicas.iter().collect::<BTreeSet<_>>().len() != replicas.len() {
            return Err("the replicas are not a list of distinct brokers".to_owned());
        }
        if let Some(b) = replicas.iter().find(|b| self.brokers.get(b).is_none()) {
            return Err(format!("replica {b} is not a registered broker"));
        }
        if let Some(b) = isr.iter().chain(elr).find(|b| !replicas.contains(b)) {
            return Err(format!("{b} is in the ISR or ELR but not a replica"));
        }
        if let Some(b) = isr.intersection(elr).next() {
            return Err(format!("{b} is in the ISR and the ELR"));
        }
        if let Some(b) = isr.iter().find(|b| self.brokers.get(b).is_none_or(|b| b.fenced)) {
            return Err(format!("{b} is fenced and in the ISR"));
        }
        match leader {
            Some(leader) if !isr.contains(leader) => {
                return Err(format!("leader {leader} is not in the ISR"));
            }
            None if !isr.is_empty() => return Err("the ISR has members but there is no leader".to_owned()),
            _ => {}
        }
        if partition.unclean_epoch > partition.leader_epoch {
            return Err("the unclean epoch is above the leader epoch".to_owned());
        }
        if let Some(b) = partition.damage_reports.keys().find(|b| !replicas.contains(b)) {
            return Err(format!("a damage report of {b}, which is not a replica"));
        }
        if partition.reassignment.as_ref().is_some_and(Vec::is_empty) {
            return Err("the reassignment has an empty target".to_owned());
        }
        Ok(())
    }

    /// Checks the invariants of the whole image: those of each partition ([`Image::check_partition`]), and
    /// that the maps are consistent with each other and with the table of configurations.
    pub fn check(&self) -> Result<(), String> {
        if self.topics.size() != self.topic_ids.size() {
            return Err("topics and topic names do not match".to_owned());
        }
        let mut partitions = 0;
        for (id, topic) in self.topics.iter() {
            if topic.id != *id || self.topic_ids.get(&topic.name) != Some(id) {
                return Err(format!("topic {id} and its name {} do not match", topic.name));
            }
            if topic.partitions < 1 {
                return Err(format!("topic {id} has no partitions"));
            }
            crate::configs::validate(&topic.configs).map_err(|e| format!("topic {}: {e}", topic.name))?;
            partitions += topic.partitions as usize;
        }
        if partitions != self.partitions.size() {
            return Err("topics and partitions do not match".to_owned());
        }
        for (tp, partition) in self.partitions.iter() {
            self.check_partition(*tp, partition).map_err(|broken| format!("partition {tp}: {broken}"))?;
        }
        if let Some(tp) = self.former_members.keys().find(|tp| self.partitions.get(tp).is_none()) {
            return Err(format!("former members of {tp}, which does not exist"));
        }
        if let Some(id) = self.replication.keys().find(|id| self.topics.get(id).is_none()) {
            return Err(format!("intended replicas of topic {id}, which does not exist"));
        }
        let is_set = |id: &TopicId, key: &Arc<str>| {
            self.topics.get(id).is_some_and(|topic| topic.configs.contains_key(key))
        };
        if let Some((id, _)) =
            self.inherited_configs.iter().find(|(id, keys)| !keys.iter().all(|key| is_set(id, key)))
        {
            return Err(format!("topic {id} inherits settings that it does not have"));
        }
        if let Some(id) = self.awaited_replicas.keys().find(|id| self.replication.get(id).is_none()) {
            return Err(format!("awaited replicas of topic {id}, which does not exist"));
        }
        if let Some(tp) = self.given_up.keys().find(|tp| self.partitions.get(tp).is_none()) {
            return Err(format!("a given up replica of {tp}, which does not exist"));
        }
        if let Some(tp) = self.placement_rules.keys().find(|tp| self.partitions.get(tp).is_none()) {
            return Err(format!("a rule for the placement of {tp}, which does not exist"));
        }
        if let Some((tp, _)) = self.new_replicas.iter().find(|(tp, new)| !self.may_be_new(**tp, new)) {
            return Err(format!("the new replicas of {tp} are not replicas outside the ISR"));
        }
        for (id, replication) in self.replication.iter() {
            let is_under_way = |number: &PartitionId| {
                let tp = TopicPartition { topic: *id, partition: *number };
                self.partition(tp).is_some_and(|partition| partition.reassignment.is_some())
            };
            if let Some(number) = replication.ordered.keys().find(|number| !is_under_way(number)) {
                return Err(format!("an ordered reassignment of {id}-{number}, which has none"));
            }
        }
        if self.users.iter().any(|(_, credentials)| credentials.is_empty()) {
            return Err("a user has no credentials".to_owned());
        }
        let denies_role =
            |acl: &&crate::Acl| acl.role().is_some() && acl.permission == crate::AclPermission::Deny;
        if let Some(acl) = self.acls.iter().find(denies_role) {
            return Err(format!("a rule denies something to {}", acl.principal));
        }
        if let Some((id, _)) = self.brokers.iter().find(|(id, b)| b.id != **id || b.epoch.0 > self.index) {
            return Err(format!(
                "broker {id} is stored under another id, or has an epoch above the image's index"
            ));
        }
        for (id, recorded) in &self.broker_states {
            if self.broker(*id).is_none_or(|broker| broker.fenced != recorded.state.is_fenced()) {
                return Err(format!("broker {id} cannot be in the state {}", recorded.state.name()));
            }
        }
        if let Some((_, tp)) = self.offsets.keys().find(|(_, tp)| self.partitions.get(tp).is_none()) {
            return Err(format!("a committed offset of {tp}, which does not exist"));
        }
        self.registry.check(self.index)?;
        self.check_transactions()?;
        self.check_links()?;
        self.check_shares()?;
        self.check_tiers()?;
        self.check_consumer_groups()
    }

    fn may_be_new(&self, tp: TopicPartition, new: &BTreeSet<BrokerId>) -> bool {
        self.partition(tp).is_some_and(|partition| {
            !new.is_empty()
                && new.iter().all(|id| partition.replicas.contains(id) && !partition.isr.contains(id))
        })
    }

    /// Checks the invariants of all groups of the consumer protocol.
    fn check_consumer_groups(&self) -> Result<(), String> {
        for (name, group) in self.consumer_groups.iter() {
            group.check().map_err(|broken| format!("group {name}: {broken}"))?;
            if group.version > self.index {
                return Err(format!("group {name} has a version above the image's index"));
            }
            if self.groups.get(name).is_some() {
                return Err(format!("group {name} exists in both protocols"));
            }
        }
        Ok(())
    }
}
