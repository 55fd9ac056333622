//! Controlled shutdown. A broker that announces its shutdown first gives up leadership, partition by
//! partition, to members of the ISR; then it is fenced, and then it may stop. A partition without another
//! member in the ISR cannot be handed over: it has no leader until this broker, which is then in the ELR,
//! comes back.
//!
//! A broker whose disk is nearly full, full, failing or stalled gives up leadership in the same way but stays, and
//! leads again when the disk is well. It keeps partitions that no broker with a better disk could lead.
//!
//! A replica is *unready* while it still reads idempotency keys, and so refuses records, or copies damaged records
//! again, and so lets readers wait, or cannot open its log. It leads only if no other replica can, even one with a poor disk.

use super::{Controller, Effect, ProposalKey, propose_all};
use crate::disk::DiskHealth;
use strandline_metadata::configs::DEDUP_KEY;
use strandline_metadata::{Command, Election, Image};
use strandline_record::{BrokerId, TopicPartition};

impl Controller {
    /// Continues the controlled shutdown of broker `id`: moves leadership, then fences the broker.
    pub(super) fn continue_shutdown(
        &mut self,
        id: BrokerId,
        image: &Image,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let can_move = self.move_leadership(id, None, image, now_ms, effects);
        let broker = image.broker(id).filter(|broker| !broker.fenced);
        if let Some(broker) = broker
            && !can_move
            && self.proposals.is_due(ProposalKey::Fence(id), now_ms)
        {
            effects.push(Effect::Propose(Command::FenceBroker { id, epoch: broker.epoch }));
        }
    }

    /// Moves leadership away from slow brokers, without the pauses of balancing.
    pub(super) fn leave_slow_brokers(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        for id in image.slow.keys().copied().filter(|id| image.is_slow_or_demoted(*id)) {
            self.move_leadership(id, None, image, now_ms, effects);
        }
    }

    /// Whether `leader` is slow but accepts the records of this partition, which `to` would refuse.
    pub(super) fn slow_leader_is_better(
        &self,
        leader: BrokerId,
        to: BrokerId,
        tp: TopicPartition,
        image: &Image,
    ) -> bool {
        image.is_slow_or_demoted(leader)
            && self.accepts_records(leader, tp, image)
            && !self.accepts_records(to, tp, image)
    }

    fn accepts_records(&self, id: BrokerId, tp: TopicPartition, image: &Image) -> bool {
        self.sessions.disk(id).accepts_records() && !self.is_unready(id, tp, image)
    }

    /// Moves leadership away from brokers with a poor disk, where one with a better disk is in sync.
    pub(super) fn leave_poor_disks(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let poor = self.sessions.with_poor_disk();
        if poor.is_empty() {
            return;
        }
        let disks = image
            .brokers
            .keys()
            .filter(|id| self.is_able_to_lead(**id, image))
            .map(|id| self.sessions.disk(*id));
        let Some(best) = disks.min() else { return };
        for id in poor {
            let disk = self.sessions.disk(id);
            if disk > best {
                self.move_leadership(id, Some(disk), image, now_ms, effects);
            }
        }
    }

    /// Whether a replica, as the leader, would refuse records or let readers wait.
    pub(super) fn is_unready(&self, id: BrokerId, tp: TopicPartition, image: &Image) -> bool {
        let topic = image.topics.get(&tp.topic);
        self.sessions.lacks_records(id, tp)
            || self.sessions.lacks_keys(id)
                && topic.is_some_and(|topic| topic.configs.contains_key(DEDUP_KEY))
    }

    /// Moves leadership away from unready replicas, where a ready one is in sync.
    pub(super) fn leave_unready(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let mut commands = vec![];
        for id in image.brokers.keys().copied().filter(|id| self.sessions.has_unready_replicas(*id)) {
            for tp in self.index.led_by(id) {
                let Some(partition) = image.partition(tp) else { continue };
                if !self.is_unready(id, tp, image) || commands.len() == self.config.hand_over_batch {
                    continue;
                }
                let in_sync = partition.replicas.iter().copied().filter(|to| partition.isr.contains(to));
                let able = in_sync.filter(|to| !self.is_unready(*to, tp, image) && self.may_lead(*to, image));
                let Some(to) = able.min_by_key(|to| self.sessions.disk(*to)) else { continue };
                if self.proposals.is_due(ProposalKey::Leader(tp), now_ms) {
                    commands.push(Command::ElectLeader { tp, kind: Election::To(to) });
                }
            }
        }
        propose_all(commands, effects);
    }

    /// Moves leadership from broker `id` to the members of the ISR with the best disks, which must be better than
    /// `worse_than`. Returns `false` if no partition is left that another broker could lead.
    fn move_leadership(
        &mut self,
        id: BrokerId,
        worse_than: Option<DiskHealth>,
        image: &Image,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut can_move = false;
        let mut commands = vec![];
        for tp in self.index.led_by(id) {
            let Some(partition) = image.partition(tp) else { continue };
            let in_sync = partition.replicas.iter().copied().filter(|to| partition.isr.contains(to));
            let able = in_sync.filter(|to| self.may_take_over(id, *to, worse_than, tp, image));
            // Of equal brokers the first in assignment order.
            let Some(to) = able.min_by_key(|to| self.rank_as_successor(*to, tp, image)) else { continue };
            can_move = true;
            if commands.len() == self.config.hand_over_batch {
                break;
            }
            if self.proposals.is_due(ProposalKey::Leader(tp), now_ms) {
                commands.push(Command::ElectLeader { tp, kind: Election::To(to) });
            }
        }
        propose_all(commands, effects);
        can_move
    }

    /// Whether the in-sync replica on `to` may take a partition over from `leader`.
    fn may_take_over(
        &self,
        leader: BrokerId,
        to: BrokerId,
        worse_than: Option<DiskHealth>,
        tp: TopicPartition,
        image: &Image,
    ) -> bool {
        if to == leader || self.slow_leader_is_better(leader, to, tp, image) {
            return false;
        }
        if let Some(health) = worse_than {
            // A leader that accepts records on a poor disk is better than one that refuses them.
            let refuses = health.accepts_records() && self.is_unready(to, tp, image);
            if refuses || self.sessions.disk(to) >= health {
                return false;
            }
        }
        if self.sessions.disk(leader).accepts_records() {
            self.may_lead(to, image)
        } else {
            // A successor that only some clients reach is better than a leader that serves none.
            self.is_able_to_lead(to, image)
        }
    }
}
