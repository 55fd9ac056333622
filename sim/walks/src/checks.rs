//! Conditions that must hold after every step (the invariants of hazards.md), and once faults have stopped.

use crate::log::Record;
use crate::world::{BROKERS, Node, Position, TP, World};
use std::collections::BTreeSet;
use strandline_metadata::{Command, Response};
use strandline_record::{BrokerId, LeaderEpoch};

type Check = Result<(), String>;

fn holds(condition: bool, broken: impl FnOnce() -> String) -> Check {
    if condition { Ok(()) } else { Err(broken()) }
}

impl World {
    pub fn check(&mut self) -> Check {
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        let leaders = self.nodes.values().filter(|node| node.leader().is_some()).count();
        self.stats.two_leaders += u64::from(leaders > 1);
        self.note_flushed_records();
        // Not checked from an unclean election until its leader, or a later one, has made records visible.
        if self.committed.since == self.partition().unclean_epoch {
            self.current_leaders_hold_everything()?;
            self.candidates_hold_everything()?;
        }
        if !self.profile.unclean {
            self.high_watermarks_are_true()?;
            self.former_members_had_everything()?;
        }
        self.shells_agree_with_logs()?;
        self.logs_match()?;
        self.maximal_isr_is_a_superset()?;
        self.one_leader_per_epoch()
    }

    /// Returns the first committed offset below `end` that a log of these records lacks or has with another
    /// value. Deleted records may be missing.
    fn lacks(&self, start: i64, end: i64, records: &[Record]) -> Option<i64> {
        if self.committed.may_begin_anywhere() || self.committed.is_wholly_in(start, end, records) {
            return None;
        }
        let get = |offset: i64| records.get(usize::try_from(offset - start).ok()?).copied();
        let differs = |(offset, record): &(i64, Record)| *offset >= end || get(*offset) != Some(*record);
        self.committed.to_be_kept(start).find(differs).map(|(offset, _)| offset)
    }

    /// I1: every replica that may continue to lead has every acknowledged record.
    fn current_leaders_hold_everything(&self) -> Check {
        let epoch = self.partition().leader_epoch;
        for node in self.nodes.values().filter(|node| node.leader().is_some_and(|l| l.epoch() >= epoch)) {
            let lacks = self.lacks(node.log.start, i64::MAX, node.log.records());
            holds(lacks.is_none(), || format!("I1: leader {} lacks {lacks:?}", node.id))?;
        }
        Ok(())
    }

    /// I8: every member of the ISR and the ELR has every acknowledged record on disk.
    fn candidates_hold_everything(&self) -> Check {
        let partition = self.partition();
        for id in partition.isr.iter().chain(&partition.elr) {
            let node = &self.nodes[id];
            let flush_later = self.profile.flush != "ack";
            let unreported = node.replica.is_damaged();
            // After a power loss a node counts as live once it is registered.
            let lost = node.registered != self.agreed().broker(*id).map(|broker| broker.epoch) || !node.up;
            if unreported || flush_later && lost {
                continue;
            }
            let end = if flush_later { i64::MAX } else { node.log.durable };
            let lacks = self.lacks(node.log.start, end, node.log.records());
            holds(lacks.is_none(), || {
                format!("I8: {id} lacks {lacks:?} of {}, {partition:?}", self.committed.end())
            })?;
            // A power loss may restore this log.
            let Some(old) = node.log.old.as_ref().filter(|_| !flush_later) else { continue };
            let lacks = self.lacks(old.start, old.end(), old.records());
            holds(lacks.is_none(), || {
                format!("I8: on the disk of {id} is still {old:?}, without {lacks:?}, {partition:?}")
            })?;
        }
        Ok(())
    }

    /// Notes the records that each replica has on disk now.
    fn note_flushed_records(&mut self) {
        for node in self.nodes.values() {
            let flushed = (node.log.start..node.log.durable).filter_map(|offset| node.log.get(offset));
            self.ever_flushed.extend(flushed.map(|record| (node.id, record.value)));
        }
    }

    /// I8: a former member once had every acknowledged record on disk, because an election counts it as a witness. It may
    /// have lost them even before its admission to the ISR was agreed. In other flush modes than `ack`, a crashed replica
    /// may lack records in any case.
    fn former_members_had_everything(&self) -> Check {
        if self.profile.flush != "ack" {
            return Ok(());
        }
        for id in self.agreed().former_members.get(&TP).into_iter().flatten() {
            for (offset, record) in self.committed.to_be_kept(i64::MAX) {
                let had = self.ever_flushed.contains(&(*id, record.value));
                holds(had, || format!("I8: the former member {id} never had offset {offset}"))?;
            }
        }
        Ok(())
    }

    /// I2 and I5: every record below any high watermark is the committed one.
    fn high_watermarks_are_true(&self) -> Check {
        for node in self.nodes.values() {
            let end = node.high_watermark().get();
            holds(end <= self.committed.end(), || format!("I5: {} has {end}", node.id))?;
            let lacks = self.lacks(node.log.start, i64::MAX, node.log.records());
            let lacks = lacks.filter(|&offset| offset < end);
            holds(lacks.is_none(), || format!("I2: {} differs at {lacks:?} below {end}", node.id))?;
        }
        Ok(())
    }

    /// The offsets that the roles keep match the logs, and no role takes unflushed records for flushed.
    fn shells_agree_with_logs(&self) -> Check {
        for node in self.nodes.values() {
            let (start, end, flushed) = match &node.position {
                Position::Idle => continue,
                Position::Leader(l) => (l.log_start(), l.log_end(), l.flushed_end()),
                Position::Follower(f) => (f.log_start(), f.log_end(), f.flushed_end()),
            };
            let log = (node.log.start, node.log.end());
            if let (Position::Leader(leader), "ack") = (&node.position, self.profile.flush) {
                let visible = leader.high_watermark();
                holds(visible <= flushed.max(start), || {
                    format!("I5: {} shows up to {visible}, {flushed} is on disk", node.id)
                })?;
            }
            // A follower is not told what its own retention deletes.
            let started = start.get() == log.0 || start.get() < log.0 && node.leader().is_none();
            holds(started && end.get() == log.1, || format!("marks: {} has {start}, {end}", node.id))?;
            holds(flushed.get() <= node.log.durable, || {
                format!("flush: {} believes {flushed}, {} is on disk", node.id, node.log.durable)
            })?;
        }
        Ok(())
    }

    /// I7: equal epochs at an offset imply equal records up to there.
    fn logs_match(&self) -> Check {
        for a in self.nodes.values() {
            for b in self.nodes.values().filter(|b| b.id > a.id) {
                let from = a.log.start.max(b.log.start);
                let common = a.log.end().min(b.log.end()) - from;
                if common <= 0 || a.log.between(from, common) == b.log.between(from, common) {
                    continue;
                }
                let epoch = |node: &Node, offset| node.log.get(offset).map(|record| record.epoch);
                let same = |&offset: &i64| epoch(a, offset) == epoch(b, offset);
                let Some(last) = (from..a.log.end().min(b.log.end())).rev().find(same) else { continue };
                let differs = (from..=last).find(|&offset| a.log.get(offset) != b.log.get(offset));
                holds(differs.is_none(), || format!("I7: {} and {} at {differs:?}", a.id, b.id))?;
            }
        }
        Ok(())
    }

    /// I9: the maximal ISR of the epoch's leader contains the agreed ISR.
    fn maximal_isr_is_a_superset(&self) -> Check {
        let partition = self.partition();
        for leader in self.nodes.values().filter_map(Node::leader) {
            let superset = partition.isr.is_subset(&leader.maximal_isr());
            holds(superset || leader.epoch() != partition.leader_epoch, || {
                format!("I9: {:?} is no superset of {:?}", leader.maximal_isr(), partition.isr)
            })?;
        }
        Ok(())
    }

    /// I10: an epoch has at most one leader.
    fn one_leader_per_epoch(&self) -> Check {
        let mut epochs: BTreeSet<LeaderEpoch> = BTreeSet::new();
        for leader in self.nodes.values().filter_map(Node::leader) {
            holds(epochs.insert(leader.epoch()), || format!("I10: two leaders of {}", leader.epoch()))?;
        }
        Ok(())
    }

    /// I19: an accepted AlterPartition ends all proposals of its partition epoch, also if it changes nothing else.
    /// Otherwise a leader could not withdraw an addition, and its high watermark would wait for a replica outside
    /// the ISR. Healing would hide that, because it brings every replica back.
    pub fn check_proposals_end(&mut self, command: &Command, response: &Response) {
        if let Command::AlterPartition { partition_epoch, .. } = command
            && let Response::Partition(partition) = response
            && partition.partition_epoch <= *partition_epoch
        {
            self.broken =
                Some(format!("I19: the proposals of partition epoch {partition_epoch} stay pending"));
        }
    }

    /// I19: stops all faults and delivers everything in flight. Afterwards there must be a leader with a full
    /// ISR, and all replicas must be equal and committed, unless more was lost than the protocol tolerates.
    pub fn heal(&mut self) -> Check {
        self.trace.push("healing".to_owned());
        for _ in 0..40 {
            self.heal_once();
            self.check()?;
        }
        let partition = self.partition();
        let Some(leader) = partition.leader else {
            let bearable = !self.damage_happened && self.profile.flush == "ack";
            return holds(!bearable, || format!("I19: no leader: {partition:?}"));
        };
        let replicas: BTreeSet<BrokerId> = partition.replicas.iter().copied().collect();
        holds(partition.isr == replicas, || format!("I19: the ISR is not full: {partition:?}"))?;
        let end = self.nodes[&leader].log.end();
        for id in &replicas {
            let node = &self.nodes[id];
            let state = (node.log.end(), node.high_watermark().get());
            holds(state == (end, end), || format!("I19: {id} is at {state:?}, not at {end}"))?;
        }
        Ok(())
    }

    /// Adds a replica in place of one that was given up, as the controller does. Until then the lost one counts for
    /// `min.insync.replicas`.
    fn restore_replica(&mut self) {
        let partition = self.partition();
        let is_missing = self.agreed().counted_replicas(TP, partition) > partition.replicas.len();
        let spare = (1..=BROKERS).map(BrokerId).find(|id| !partition.replicas.contains(id));
        if is_missing && let Some(spare) = spare {
            let replicas = partition.replicas.iter().copied().chain([spare]).collect();
            let command =
                Command::SetReplicas { tp: TP, partition_epoch: partition.partition_epoch, replicas };
            let line = self.agree_on(command, false);
            self.trace.push(line);
        }
    }

    fn heal_once(&mut self) {
        self.now_ms += 150;
        self.restore_replica();
        for command in std::mem::take(&mut self.proposals) {
            let line = self.agree_on(command, true);
            self.trace.push(line);
        }
        while !self.responses.is_empty() {
            let line = self.response_arrives(0);
            self.trace.push(line);
        }
        let last = self.history.len() - 1;
        for id in (1..=BROKERS).map(BrokerId) {
            let attended = self.attend_to(id, None, false);
            self.trace.extend(attended);
            if self.nodes[&id].up && self.nodes[&id].image < last {
                self.see_image(id, last);
            }
            self.flush_all(id);
            // Followers without a response repeat their request.
            if let Position::Follower(follower) = &mut self.node(id).position {
                follower.disconnected();
            }
            self.request_of(id);
            self.tick_of(id);
        }
        for _ in 0..2 {
            for message in std::mem::take(&mut self.net) {
                self.deliver_message(message, usize::MAX);
            }
        }
    }
}
