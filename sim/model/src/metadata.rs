//! The agreed metadata, that is the state machine of Raft. Each command is one atomic function of it.

use crate::rules::Rules;

pub const BROKERS: usize = 3;
pub const NONE: u8 = 3;
pub const EVERYBODY: u8 = 0b111;

pub fn bit(broker: usize) -> u8 {
    1 << broker
}

pub fn has(set: u8, broker: usize) -> bool {
    set & bit(broker) != 0
}

pub fn size(set: u8) -> u8 {
    set.count_ones() as u8
}

/// Sets of brokers are bit sets, and the assignment order is the order of the brokers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Metadata {
    pub broker_epoch: [u8; BROKERS],
    pub fenced: u8,
    pub replicas: u8,
    /// Target replicas of a reassignment, 0 if there is none.
    pub target: u8,
    /// Replicas that have not been in sync since they were added.
    pub new: u8,
    pub leader: u8,
    pub leader_epoch: u8,
    pub partition_epoch: u8,
    pub isr: u8,
    pub elr: u8,
    /// Members of the ELR that have crashed since they were in sync.
    pub crashed: u8,
    /// Replicas that have left the ELR through damage, and still count as witnesses. The real metadata has these only if
    /// a member of the ELR has crashed.
    pub former: u8,
    pub min_isr: u8,
    pub unclean_epoch: u8,
    /// The last rewind. It stays after EndRewind, for the properties.
    pub rewind: Option<Rewind>,
    /// The flush mode is not `ack`, so appended records count without a flush.
    pub flush_later: bool,
    /// See [`crate::state::Bounds::keeps_candidates`].
    pub is_version_14: bool,
    /// Replicas that a ReplicaDamaged command has named. Each replica is damaged at most once in the model.
    pub reported: u8,
}

/// A cut that a link to another cluster has asked for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Rewind {
    pub leader_epoch: u8,
    pub offset: u8,
    /// No EndRewind has been applied for it.
    pub is_pending: bool,
}

/// AlterPartition{requester, leader_epoch, partition_epoch, isr with broker epochs}.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct AlterPartition {
    pub requester: u8,
    pub leader_epoch: u8,
    pub partition_epoch: u8,
    pub isr: u8,
    pub broker_epoch: [u8; BROKERS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Verdict {
    Applied { partition_epoch: u8, isr: u8, has_elr: bool },
    Rejected,
}

impl Metadata {
    /// Effective `min.insync.replicas`: at most the number of target replicas, and of current ones that have
    /// been in sync since they were added.
    pub fn needed(&self) -> u8 {
        let counted = self.replicas & !(self.new & !self.isr);
        self.needed_of_all().min(size(counted)).max(1)
    }

    /// The same if new replicas counted too.
    pub fn needed_of_all(&self) -> u8 {
        let target = if self.target == 0 { self.replicas } else { self.target };
        self.min_isr.min(size(self.replicas)).min(size(target))
    }

    pub fn keeps_candidates(&self) -> bool {
        self.is_version_14 && !self.flush_later
    }

    /// Whether the leader sees members of the ELR, or former ones. Leaders of earlier releases do not look at them.
    pub fn has_elr(&self, rules: &Rules) -> bool {
        let has_former = rules.hw_waits_for_former_members && self.former != 0;
        self.is_version_14 && (self.elr != 0 || has_former)
    }

    /// The record of former members ends with an AlterPartition after which nothing else holds the high watermark.
    fn update_former(&mut self) {
        self.former &= self.replicas & !self.isr;
        if self.elr == 0 && size(self.isr) >= self.needed() {
            self.former = 0;
        }
    }

    fn empty_elr_if(&mut self, rule: bool) {
        if rule && size(self.isr) >= self.needed() && !self.keeps_candidates() {
            self.elr = 0;
        }
    }

    /// Leader := first replica in assignment order that is unfenced and in the ISR, else unfenced and in the
    /// ELR (then ISR := {it}), else none.
    fn elect(&mut self, rules: &Rules) {
        self.leader_epoch += 1;
        let first = |set: u8| (0..BROKERS).find(|&b| has(set & !self.fenced, b));
        if let Some(b) = first(self.isr) {
            self.leader = b as u8;
        } else if let Some(b) = first(self.elr & !self.crashed) {
            self.lead_alone(b, rules);
        } else {
            self.leader = NONE;
        }
    }

    fn lead_alone(&mut self, b: usize, rules: &Rules) {
        self.leader = b as u8;
        self.isr = bit(b);
        self.elr &= !self.isr;
        self.empty_elr_if(rules.elr_emptied_by_election);
    }

    pub fn elect_compared(&self, b: usize, rules: &Rules) -> Self {
        let mut m = *self;
        m.leader_epoch += 1;
        m.lead_alone(b, rules);
        m.seal(self)
    }

    fn leave_isr_as_fenced(&mut self, b: usize, rules: &Rules) {
        if has(self.isr, b) {
            self.isr &= !bit(b);
            let below = size(self.isr) < self.needed();
            let is_kept = rules.fence_keeps_candidates && self.keeps_candidates();
            if rules.elr_filled_on_fence && (below || is_kept || !rules.elr_only_below_min_isr) {
                self.elr |= bit(b);
            }
        }
        if self.leader as usize == b {
            self.elect(rules);
        }
    }

    /// Every change of the partition raises its partition epoch.
    fn seal(mut self, before: &Metadata) -> Self {
        self.new &= !self.isr;
        self.crashed &= self.elr;
        let partition = |m: &Metadata| (m.leader, m.leader_epoch, m.isr, m.elr, m.unclean_epoch, m.replicas);
        if partition(&self) != partition(before) {
            self.partition_epoch = before.partition_epoch + 1;
            self.former &= self.replicas;
        }
        self
    }

    pub fn fence(&self, b: usize, rules: &Rules) -> Self {
        let mut m = *self;
        m.fenced |= bit(b);
        m.leave_isr_as_fenced(b, rules);
        m.seal(self)
    }

    pub fn unfence(&self, b: usize, rules: &Rules) -> Self {
        let mut m = *self;
        m.fenced &= !bit(b);
        if m.leader == NONE && has(m.isr | m.elr & !m.crashed, b) {
            m.elect(rules);
        }
        m.seal(self)
    }

    /// Every restart counts as unclean in the model. Where no disk loses flushed records, any member may win a
    /// comparison, so those scenarios leave it out (`compares`).
    pub fn register(&self, b: usize, compares: bool, rules: &Rules) -> Self {
        let mut m = *self;
        m.broker_epoch[b] += 1;
        m.fenced |= bit(b);
        if rules.register_fences {
            m.leave_isr_as_fenced(b, rules);
        }
        if compares && rules.crashed_members_compared {
            m.crashed |= bit(b);
        }
        if m.flush_later && rules.unclean_leaves_elr {
            m.elr &= !bit(b);
        }
        m.seal(self)
    }

    /// ElectLeader{preferred}. The model accepts any unfenced member of the ISR as the preferred one.
    pub fn elect_preferred(&self, b: usize) -> Option<Self> {
        if !has(self.isr & !self.fenced, b) || self.leader as usize == b {
            return None;
        }
        let mut m = *self;
        m.leader = b as u8;
        m.leader_epoch += 1;
        Some(m.seal(self))
    }

    /// ElectLeader{unclean}.
    pub fn elect_unclean(&self, b: usize) -> Option<Self> {
        if (self.isr | self.elr) & !self.fenced != 0 || !has(self.replicas & !self.fenced, b) {
            return None;
        }
        let mut m = *self;
        m.leader = b as u8;
        m.leader_epoch += 1;
        m.unclean_epoch = m.leader_epoch;
        m.isr = bit(b);
        m.elr = 0;
        Some(m.seal(self))
    }

    /// RewindPartition: an unclean election of the present leader.
    pub fn rewind(&self, offset: u8, rules: &Rules) -> Self {
        let mut m = *self;
        m.leader_epoch += 1;
        m.unclean_epoch = m.leader_epoch;
        if rules.rewind_empties_isr {
            (m.isr, m.elr) = (bit(m.leader as usize), 0);
        }
        m.rewind = Some(Rewind { leader_epoch: m.leader_epoch, offset, is_pending: true });
        m.seal(self)
    }

    pub fn end_rewind(&self) -> Self {
        Metadata { rewind: self.rewind.map(|rewind| Rewind { is_pending: false, ..rewind }), ..*self }
    }

    pub fn replica_damaged(&self, b: usize, rules: &Rules) -> Self {
        let mut m = *self;
        m.reported |= bit(b);
        if rules.damage_leaves_isr {
            m.isr &= !bit(b);
        }
        if rules.damage_leaves_elr {
            m.elr &= !bit(b);
        }
        if rules.damage_raises_epoch || m.leader as usize == b {
            let leader = m.leader as usize;
            if leader != b && leader < BROKERS {
                m.leader_epoch += 1; // the same leader, in a new epoch
            } else {
                m.elect(rules);
            }
        }
        m = m.seal(self);
        if m.keeps_candidates() {
            m.former = self.former | self.elr & bit(b);
        }
        m
    }

    /// The command names each partition of the topic, so it raises their epochs.
    pub fn set_min_isr(&self, min_isr: u8, rules: &Rules) -> Self {
        let mut m = *self;
        m.min_isr = min_isr;
        m.empty_elr_if(rules.elr_emptied_by_min_isr);
        m = m.seal(self);
        if rules.min_isr_moves_partition_epoch {
            m.partition_epoch = self.partition_epoch + 1;
        }
        m
    }

    pub fn set_flush(&self, flush_later: bool, rules: &Rules) -> Option<Self> {
        if rules.flush_never_tightened && !flush_later {
            return None;
        }
        Some(Metadata { flush_later, ..*self })
    }

    /// SetReassignment. The model uses only its effect on `needed`.
    pub fn set_target(&self, target: u8, rules: &Rules) -> Self {
        let mut m = *self;
        m.target = if target == m.replicas { 0 } else { target };
        m.empty_elr_if(rules.elr_emptied_by_min_isr);
        m.partition_epoch += 1;
        m
    }

    /// SetReplicas. The model lets a controller propose any list at any time, because `apply` checks the
    /// proposal again. The comparison of the partition epoch is therefore needed for progress only, not for
    /// safety.
    pub fn set_replicas(&self, replicas: u8, rules: &Rules) -> Option<Self> {
        if replicas == 0 || replicas == self.replicas {
            return None;
        }
        let mut m = *self;
        m.replicas = replicas;
        m.new = (self.new | replicas & !self.replicas) & replicas;
        m.isr &= replicas;
        m.elr &= replicas;
        if m.target == replicas {
            m.target = 0;
        }
        let loses_candidate = (self.isr | self.elr) & !replicas != 0;
        if rules.removal_leaves_enough && loses_candidate && size(m.isr) < m.needed_of_all() {
            return None;
        }
        if m.leader != NONE && !has(replicas, m.leader as usize) {
            m.elect(rules);
        } else if self.replicas & !replicas != 0 && rules.removal_raises_epoch {
            m.leader_epoch += 1;
        }
        m.empty_elr_if(rules.elr_emptied_by_min_isr);
        Some(m.seal(self))
    }

    pub fn alter_partition(&self, alter: &AlterPartition, rules: &Rules) -> Result<Self, Verdict> {
        // Leader and leader epoch need no check for safety: a change of either raises the partition epoch.
        let mut refused = rules.alter_checks_partition_epoch && self.partition_epoch != alter.partition_epoch;
        for b in (0..BROKERS).filter(|&b| has(alter.isr, b)) {
            refused |= !has(self.replicas, b);
            refused |= rules.alter_checks_unfenced && has(self.fenced, b);
            refused |= rules.alter_checks_broker_epoch && self.broker_epoch[b] != alter.broker_epoch[b];
        }
        if refused {
            return Err(Verdict::Rejected);
        }
        let mut m = *self;
        m.isr = alter.isr;
        m.elr &= !m.isr;
        if size(m.isr) < m.needed() {
            m.elr |= self.isr & !m.isr;
        }
        m.new &= !m.isr;
        if rules.elr_emptied_by_alter && size(m.isr) >= m.needed() {
            m.elr = 0;
        }
        m.crashed &= m.elr;
        m.update_former();
        m.partition_epoch += 1; // Also without a change: it ends pending proposals.
        Ok(m)
    }
}
