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

use super::{Controller, Effect, Subject, propose_all};
use crate::disk::DiskHealth;
use strandline_metadata::configs::DEDUP_KEY;
use strandline_metadata::{Command, Election, Image};
use strandline_record::{BrokerId, TopicPartition};

impl Controller {
    /// Continues the controlled shutdown of broker `id`: moves leadership, then fences the broker.
    pub(super) fn hand_over(&mut self, id: BrokerId, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let can_move = self.move_leadership(id, None, image, now_ms, effects);
        let broker = image.broker(id).filter(|broker| !broker.fenced);
        if let Some(broker) = broker
            && !can_move
            && self.proposals.is_due(Subject::Fence(id), now_ms)
        {
            effects.push(Effect::Propose(Command::FenceBroker { id, epoch: broker.epoch }));
        }
    }

    /// Moves leadership away from slow brokers, without the pauses of balancing.
    pub(super) fn leave_slow_brokers(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        for id in image.slow.keys().copied().filter(|id| image.is_relieved(*id)) {
            self.move_leadership(id, None, image, now_ms, effects);
        }
    }

    /// Whether `leader` is slow but accepts the records of this partition, which `to` would refuse.
    pub(super) fn is_better_slow(
        &self,
        leader: BrokerId,
        to: BrokerId,
        tp: TopicPartition,
        image: &Image,
    ) -> bool {
        let accepts =
            |id: BrokerId| self.sessions.disk(id).accepts_records() && !self.is_unready(id, tp, image);
        image.is_relieved(leader) && accepts(leader) && !accepts(to)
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
                let can_lead = |to: &BrokerId| {
                    !self.is_unready(*to, tp, image)
                        && partition.isr.contains(to)
                        && self.may_lead(*to, image)
                };
                let able = partition.replicas.iter().copied().filter(can_lead);
                let successor = able.min_by_key(|to| self.sessions.disk(*to));
                if let Some(to) = successor.filter(|_| self.proposals.is_due(Subject::Leader(tp), now_ms)) {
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
        // A successor that only some clients reach is better than a leader that serves none.
        let serves_nobody = !self.sessions.disk(id).accepts_records();
        let mut can_move = false;
        let mut commands = vec![];
        for tp in self.index.led_by(id) {
            let Some(partition) = image.partition(tp) else { continue };
            let can_lead = |to: &&BrokerId| {
                // A leader that accepts records on a poor disk is better than one that refuses them.
                let better = worse_than.is_none_or(|health| {
                    let refuses = health.accepts_records() && self.is_unready(**to, tp, image);
                    self.sessions.disk(**to) < health && !refuses
                });
                let better = better && !self.is_better_slow(id, **to, tp, image);
                let is_fit = if serves_nobody {
                    self.is_able_to_lead(**to, image)
                } else {
                    self.may_lead(**to, image)
                };
                **to != id && better && partition.isr.contains(to) && is_fit
            };
            // Of equal brokers the first in assignment order.
            let rank = |to: &&BrokerId| self.rank_as_successor(**to, tp, image);
            let best = partition.replicas.iter().filter(can_lead).min_by_key(rank);
            let Some(&to) = best else { continue };
            can_move = true;
            if commands.len() == self.config.hand_over_batch {
                break;
            }
            if self.proposals.is_due(Subject::Leader(tp), now_ms) {
                commands.push(Command::ElectLeader { tp, kind: Election::To(to) });
            }
        }
        propose_all(commands, effects);
        can_move
    }
}
