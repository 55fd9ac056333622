//! The leader of one epoch of a partition. Each epoch gets a new value, so acknowledgements start empty.
//!
//! Invariants (asserted):
//! * log start ≤ high watermark ≤ log end; flushed end ≤ log end; none of them decreases;
//! * the high watermark moves only by [`high_watermark::advance`] over the maximal ISR and the joining followers;
//! * the leader is in its own committed ISR;
//! * once deposed, the state no longer changes, and waiting produce requests end with an *unknown outcome*.

mod clients;
mod exchange;
mod views;

pub use clients::{Acks, ProduceRefusal, ReadCheck};
pub use exchange::{FetchDecision, FollowerAck, FollowerFetch, Refusal};

use super::high_watermark::{self, Inputs};
use super::isr::Isr;
use super::progress::{Ack, Followers, Progress};
use super::{Durability, EpochLookup, FlushToken};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::configs::FlushMode;
use strandline_metadata::{Command, Image, Partition, Rejection, TopicSettings};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch, TopicPartition};

/// A follower may hold the high watermark back if its lag is at most this fraction of `lag_max_ms`.
const JOIN_LAG_DIVISOR: u64 = 5;
/// It may do so for twice its lag and this time, in ms.
const JOIN_SLACK_MS: u64 = 50;

/// Time limits. None of them matters for safety.
#[derive(Clone, Copy, Debug)]
pub struct LeaderConfig {
    /// `replica.lag.time.max.ms`: a follower that has not been caught up for this long leaves the ISR.
    pub lag_max_ms: u64,
    /// An AlterPartition without a response is proposed again after this time.
    pub resend_ms: u64,
}

impl Default for LeaderConfig {
    fn default() -> Self {
        LeaderConfig { lag_max_ms: 10_000, resend_ms: 500 }
    }
}

/// Settings of the topic, read from the same image as the partition.
#[derive(Clone, Copy, Debug)]
struct TopicRules {
    /// The effective `min.insync.replicas` of this partition, computed as in `machine::apply`.
    min_insync: usize,
    /// The same if replicas that have never been in sync counted too.
    min_insync_of_all: usize,
    /// Partition epoch of the image.
    partition_epoch: PartitionEpoch,
    durability: Durability,
}

impl TopicRules {
    fn read(image: &Image, tp: TopicPartition, partition: &Partition) -> Self {
        let topic = image.topics.get(&tp.topic).expect("a partition has a topic");
        let configs = image.agreed_configs(topic);
        let agreed = |counted| TopicSettings::agreed(image.metadata_version, &configs, counted);
        let counted = image.counted_replicas(tp, partition);
        let settings = agreed(counted);
        let durability = match settings.log.flush {
            FlushMode::Ack => Durability::Flushed,
            FlushMode::Interval | FlushMode::Os => Durability::Appended,
        };
        let of_all = agreed(partition.target_replication().max(counted));
        TopicRules {
            min_insync: settings.min_insync_replicas,
            min_insync_of_all: of_all.min_insync_replicas,
            partition_epoch: partition.partition_epoch,
            durability,
        }
    }
}

/// State of the replica when it becomes the leader.
pub struct LeaderStart<'a> {
    pub me: BrokerId,
    pub tp: TopicPartition,
    pub image: &'a Image,
    pub config: LeaderConfig,
    pub log_start: Offset,
    /// The current log end, at which the epoch starts.
    pub log_end: Offset,
    pub flushed: Offset,
    /// The high watermark that this replica knew in an earlier epoch, as follower or leader; any lower bound
    /// is safe. Ignored if an unclean election chose another leader since then: records that were visible
    /// before need not be on this replica's disk.
    pub high_watermark: Offset,
    /// Leader epoch in which the high watermark was learnt; 0 after a restart.
    pub high_watermark_epoch: LeaderEpoch,
    /// Number of truncations of the log since the process started (see [`FlushToken`]).
    pub truncations: u64,
    pub now_ms: u64,
}

/// The leader of one epoch. See the module's documentation.
#[derive(Debug)]
pub struct Leader {
    me: BrokerId,
    tp: TopicPartition,
    epoch: LeaderEpoch,
    /// Log end when the epoch began.
    epoch_start: Offset,
    config: LeaderConfig,
    rules: TopicRules,
    log_start: Offset,
    /// ≤ `high_watermark` ≤ `log_end`.
    high_watermark: Offset,
    /// ≤ `log_end`.
    flushed: Offset,
    log_end: Offset,
    truncations: u64,
    isr: Isr,
    /// Whether the ELR has members, under the partition epoch of `isr`.
    has_elr: bool,
    /// Whether former members are on record, under the same partition epoch. It may be false beside an ISR that is too
    /// small, which holds the high watermark anyway: a lower minimum comes with a higher partition epoch.
    has_former_members: bool,
    /// Followers outside the ISR for which the high watermark waits, and until when.
    joining: BTreeMap<BrokerId, u64>,
    /// Registrations of the replicas' brokers (this one included) in the image; unregistered brokers are
    /// absent.
    brokers: BTreeMap<BrokerId, BrokerStatus>,
    /// Progress of every other replica.
    followers: Followers,
    deposed: Option<DeposeReason>,
}

/// Registration of a replica's broker in the image.
#[derive(Clone, Copy, Debug)]
struct BrokerStatus {
    epoch: BrokerEpoch,
    fenced: bool,
    /// The broker is marked as slow, and no move of replicas waits for it to be in sync.
    slow: bool,
}

/// Why this leader has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeposeReason {
    /// A higher leader epoch exists.
    Epoch(LeaderEpoch),
    /// The partition is no longer in the image.
    Deleted,
}

/// Work for the caller after an event. All three may be set.
#[must_use]
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The high watermark advanced to this offset: wake waiting produce requests and consumers, and tell
    /// followers.
    pub high_watermark: Option<Offset>,
    /// A command to propose to Raft; pass the response to [`Leader::handle_alter_response`].
    pub alter: Option<Command>,
    /// Stop at once: waiting produce requests end with an unknown outcome.
    pub deposed: Option<DeposeReason>,
}

impl Effects {
    pub fn is_empty(&self) -> bool {
        *self == Effects::default()
    }
}

impl Leader {
    /// Starts the leader of the epoch in `start.image`.
    ///
    /// # Panics
    /// If the image does not name `me` as the partition's leader.
    pub fn new(start: LeaderStart<'_>) -> Self {
        let LeaderStart { me, tp, image, config, log_start, log_end, flushed, truncations, .. } = start;
        let partition = image.partition(tp).expect("a leader's partition is in the image");
        assert_eq!(partition.leader, Some(me), "{tp}: the image names another leader");
        let mut leader = Leader {
            me,
            tp,
            epoch: partition.leader_epoch,
            epoch_start: log_end,
            config,
            rules: TopicRules::read(image, tp, partition),
            log_start,
            high_watermark: start.high_watermark,
            flushed,
            log_end,
            truncations,
            isr: Isr::new(partition.isr.clone(), partition.partition_epoch),
            has_elr: !partition.elr.is_empty(),
            has_former_members: image.former_members.contains_key(&tp),
            joining: BTreeMap::new(),
            brokers: BTreeMap::new(),
            followers: Followers::new(),
            deposed: None,
        };
        // Visible records are durable on the whole ISR, and this replica is a member of it. A clean election
        // guarantees that. The leader of an unclean election may have learnt a high watermark above what its
        // own disk holds, and must not spread it. (Deleted records were below the high watermark.)
        let unclean_epoch = partition.unclean_epoch;
        let of_another_history = unclean_epoch > start.high_watermark_epoch && unclean_epoch != leader.epoch;
        let known = if of_another_history { log_start } else { start.high_watermark };
        leader.high_watermark = known.min(leader.own_end()).max(log_start);
        leader.update_replicas(partition, image, start.now_ms);
        leader.check();
        // If the leader is the only member of the ISR, the high watermark may advance at once.
        let _ = leader.advance();
        leader
    }

    fn check(&self) {
        assert!(self.log_start <= self.high_watermark, "{}: log start above the high watermark", self.tp);
        assert!(self.high_watermark <= self.log_end, "{}: high watermark above the log end", self.tp);
        assert!(self.flushed <= self.log_end, "{}: flushed end above the log end", self.tp);
        assert!(self.isr.committed().contains(&self.me), "{}: the leader is not in its ISR", self.tp);
    }

    // ---- the local log ----

    /// The log end has moved after a produce request. The caller hands the bytes to waiting followers at
    /// once.
    pub fn appended(&mut self, log_end: Offset, now_ms: u64) -> Effects {
        assert!(log_end >= self.log_end, "{}: a leader's log never shrinks", self.tp);
        if self.deposed.is_some() || log_end == self.log_end {
            return Effects::default();
        }
        for follower in self.followers.values_mut() {
            follower.log_grows(self.rules.durability, self.log_end, log_end, now_ms);
        }
        self.log_end = log_end;
        let mut effects = self.try_advance();
        if self.should_empty_elr() {
            self.propose(now_ms, &mut effects);
        }
        effects
    }

    /// The token to pass to [`Leader::flushed`] when a flush requested now completes.
    pub fn flush_token(&self) -> FlushToken {
        FlushToken { leader_epoch: self.epoch, truncations: self.truncations }
    }

    /// A flush requested under `token` has made everything below `end` durable.
    pub fn flushed(&mut self, token: FlushToken, end: Offset) -> Effects {
        if self.deposed.is_some() || token != self.flush_token() || end <= self.flushed {
            return Effects::default();
        }
        assert!(end <= self.log_end, "{}: flushed beyond the log end", self.tp);
        self.flushed = end;
        self.try_advance()
    }

    /// Retention or DeleteRecords moved the log start, which may never pass the high watermark.
    pub fn log_start_moved(&mut self, log_start: Offset) {
        assert!(log_start <= self.high_watermark, "{}: deleted beyond the high watermark", self.tp);
        self.log_start = self.log_start.max(log_start);
    }

    // ---- followers ----

    /// Handles a follower's numbered request. `epochs` looks up the leader's own epoch cache.
    pub fn follower_fetch(
        &mut self,
        fetch: &FollowerFetch,
        epochs: impl EpochLookup,
        now_ms: u64,
    ) -> (FetchDecision, Effects) {
        if let Err(refusal) = self.admit(fetch.broker, fetch.broker_epoch, fetch.leader_epoch) {
            return (FetchDecision::Refused(refusal), self.depose_if_newer(fetch.leader_epoch));
        }
        if let Some(divergence) = self.divergence(fetch, epochs) {
            return (divergence, Effects::default());
        }
        let next = fetch.next_offset;
        let ack = Ack {
            broker_epoch: fetch.broker_epoch,
            matched: fetch.number,
            flushed: fetch.flushed_end.min(next),
            next,
        };
        let effects = self.record(fetch.broker, ack, now_ms);
        (FetchDecision::Send { from: next }, effects)
    }

    /// Handles an acknowledgement sent between two numbered requests.
    ///
    /// It is as good as a fetch from the follower's log end. An earlier fetch (by number) matched in this
    /// leader epoch and registration, so the follower's log was a prefix of this one. Since then it can only
    /// have appended what this leader sent: it ignores responses of another epoch or to another state of its
    /// log, damage stops it until a report raises the epoch, and a restart gives it another broker epoch. So
    /// what it has flushed since is a prefix of this log too.
    ///
    /// Without such a fetch the acknowledgement proves nothing and is refused. The number matters: if it was
    /// sent while a request was outstanding that turned out to diverge, it covers records that have been
    /// truncated since, and it may arrive, from an older stream, after a later request has matched.
    pub fn follower_ack(&mut self, ack: &FollowerAck, now_ms: u64) -> (Result<(), Refusal>, Effects) {
        if let Err(refusal) = self.admit(ack.broker, ack.broker_epoch, ack.leader_epoch) {
            return (Err(refusal), self.depose_if_newer(ack.leader_epoch));
        }
        let Some(fetched) = self.followers.get(&ack.broker).and_then(Progress::ack) else {
            return (Err(Refusal::NoFetch), Effects::default());
        };
        let follows_match = fetched.broker_epoch == ack.broker_epoch && fetched.matched <= ack.number;
        if !follows_match {
            return (Err(Refusal::NoFetch), Effects::default());
        }
        // Flushed records have been appended too.
        let flushed = ack.flushed_end.min(self.log_end);
        let new = Ack { flushed, next: fetched.next.max(flushed), ..fetched };
        (Ok(()), self.record(ack.broker, new, now_ms))
    }

    /// Checks epochs and registrations before the logs are compared.
    fn admit(&self, broker: BrokerId, epoch: BrokerEpoch, leader_epoch: LeaderEpoch) -> Result<(), Refusal> {
        if self.deposed.is_some() || leader_epoch > self.epoch {
            return Err(Refusal::NotLeader { epoch: self.epoch });
        }
        if leader_epoch < self.epoch {
            return Err(Refusal::FencedEpoch { current: self.epoch });
        }
        if !self.followers.contains_key(&broker) {
            return Err(Refusal::NotReplica(broker));
        }
        match self.current_epoch(broker) {
            Some(current) if current == epoch => Ok(()),
            _ => Err(Refusal::StaleBroker),
        }
    }

    /// Finds where the follower's log differs from this one, if it does (KIP-101, KIP-279).
    fn divergence(&self, fetch: &FollowerFetch, epochs: impl EpochLookup) -> Option<FetchDecision> {
        let next = fetch.next_offset;
        if next < self.log_start {
            return Some(FetchDecision::BelowLogStart { log_start: self.log_start });
        }
        let none = FetchDecision::Diverging { epoch: None, end: self.log_start };
        let Some(last_epoch) = fetch.last_epoch else {
            // An empty log has no records that could differ. Deleted records were visible, and visible
            // records are present here too. So a log that starts above everything visible, and above what
            // this log held when the epoch began, is from another history.
            let visible = self.epoch_start.max(self.high_watermark);
            return (next > visible && next != self.log_start).then_some(none);
        };
        match epochs(last_epoch) {
            None => Some(none),
            Some((epoch, end)) if epoch != last_epoch || end < next => {
                Some(FetchDecision::Diverging { epoch: Some(epoch), end })
            }
            Some(_) => None,
        }
    }

    fn record(&mut self, broker: BrokerId, ack: Ack, now_ms: u64) -> Effects {
        let progress = self.followers.get_mut(&broker).expect("admitted followers are replicas");
        if let Some(round_ms) = progress.record(ack, self.rules.durability, self.log_end, now_ms) {
            self.begin_join(broker, round_ms, now_ms);
        }
        let mut effects = self.try_advance();
        if !self.isr.committed().contains(&broker) || self.should_empty_elr() {
            self.propose(now_ms, &mut effects);
        }
        effects
    }

    // ---- agreement ----

    /// The broker's image has changed. Must be called for every image in which the partition, its topic or
    /// the broker of one of its replicas changed; additional calls do no harm.
    pub fn image(&mut self, image: &Image, now_ms: u64) -> Effects {
        if self.deposed.is_some() {
            return Effects::default();
        }
        let Some(partition) = image.partition(self.tp) else {
            return self.depose(DeposeReason::Deleted);
        };
        if partition.leader_epoch > self.epoch {
            return self.depose(DeposeReason::Epoch(partition.leader_epoch));
        }
        assert_eq!(partition.leader_epoch, self.epoch, "{}: images never go back", self.tp);
        self.rules = TopicRules::read(image, self.tp, partition);
        self.adopt(partition, image.former_members.contains_key(&self.tp));
        self.update_replicas(partition, image, now_ms);
        self.check();
        let mut effects = self.try_advance();
        self.propose(now_ms, &mut effects);
        effects
    }

    /// Handles Raft's response to one of this leader's AlterPartition proposals, in any order. A rejection ends
    /// nothing: another copy may still be applied.
    pub fn handle_alter_response(
        &mut self,
        response: Result<&Partition, &Rejection>,
        now_ms: u64,
    ) -> Effects {
        if self.deposed.is_some() {
            return Effects::default();
        }
        match response {
            Ok(partition) if partition.leader_epoch > self.epoch => {
                return self.depose(DeposeReason::Epoch(partition.leader_epoch));
            }
            Ok(partition) if partition.leader_epoch == self.epoch => {
                // An AlterPartition leaves former members only beside an ISR that is too small to go on.
                if !self.adopt(partition, false) {
                    return Effects::default();
                }
                self.check();
            }
            // The response belongs to an earlier epoch in which this broker led.
            Ok(_) => return Effects::default(),
            Err(Rejection::StalePartition { leader_epoch, .. }) if *leader_epoch > self.epoch => {
                return self.depose(DeposeReason::Epoch(*leader_epoch));
            }
            Err(_) => return Effects::default(),
        }
        let mut effects = self.try_advance();
        self.propose(now_ms, &mut effects);
        effects
    }

    /// Removes lagging followers from the ISR, stops waiting for late ones, and repeats proposals without a response.
    /// Must be called several times within `lag_max_ms` and `resend_ms`, while [`Leader::needs_ticks`].
    pub fn tick(&mut self, now_ms: u64) -> Effects {
        let mut effects = Effects::default();
        if self.deposed.is_none() {
            self.propose(now_ms, &mut effects);
        }
        effects
    }

    /// A peer named a leader epoch. A higher one than this leader's ends its leadership.
    fn depose_if_newer(&mut self, seen: LeaderEpoch) -> Effects {
        if self.deposed.is_none() && seen > self.epoch {
            return self.depose(DeposeReason::Epoch(seen));
        }
        Effects::default()
    }

    fn depose(&mut self, why: DeposeReason) -> Effects {
        self.deposed = Some(why);
        Effects { deposed: Some(why), ..Effects::default() }
    }

    /// Takes the ISR and the ELR of a higher partition epoch, and returns whether it is one.
    fn adopt(&mut self, partition: &Partition, has_former_members: bool) -> bool {
        let is_newer = self.isr.adopt(&partition.isr, partition.partition_epoch);
        if is_newer {
            self.has_elr = !partition.elr.is_empty();
            self.has_former_members = has_former_members;
        }
        is_newer
    }

    fn update_replicas(&mut self, partition: &Partition, image: &Image, now_ms: u64) {
        self.brokers = (partition.replicas.iter())
            .filter_map(|&id| {
                let broker = image.broker(id)?;
                let is_awaited = || {
                    partition
                        .reassignment
                        .iter()
                        .flatten()
                        .copied()
                        .chain(image.new_replicas(self.tp))
                        .any(|to| to == id)
                };
                let slow = image.is_slow(id) && !is_awaited();
                Some((id, BrokerStatus { epoch: broker.epoch, fenced: broker.fenced, slow }))
            })
            .collect();
        self.followers.retain(|id, _| partition.replicas.contains(id));
        for &id in partition.replicas.iter().filter(|&&id| id != self.me) {
            let in_isr = self.isr.committed().contains(&id);
            self.followers.entry(id).or_insert_with(|| Progress::new(in_isr, self.log_end, now_ms));
        }
    }

    fn current_epoch(&self, broker: BrokerId) -> Option<BrokerEpoch> {
        self.brokers.get(&broker).map(|status| status.epoch)
    }

    // ---- decisions ----

    /// Advances the high watermark if possible. Called after every change that it depends on.
    fn try_advance(&mut self) -> Effects {
        Effects { high_watermark: self.advance(), ..Effects::default() }
    }

    fn advance(&mut self) -> Option<Offset> {
        let others = (self.isr.maximal().filter(|&id| id != self.me)).map(|id| self.acknowledged(id));
        let others = others.chain(self.joining.keys().map(|&id| self.acknowledged(id)));
        let advanced = high_watermark::advance(Inputs {
            current: self.high_watermark,
            own: self.own_end(),
            others,
            committed_isr: self.isr.committed().len(),
            min_insync: self.min_insync(),
            has_elr: self.has_elr,
            has_former_members: self.has_former_members,
        });
        assert!(advanced >= self.high_watermark && advanced <= self.log_end);
        let moved = advanced > self.high_watermark;
        if moved {
            self.high_watermark = advanced;
        }
        moved.then_some(advanced)
    }

    /// Whether an AlterPartition should empty the ELR: it keeps back records that enough replicas have, or a replica
    /// outside the ISR has returned without visible records. Until then its members stay candidates. The same holds for
    /// the record of former members.
    fn should_empty_elr(&self) -> bool {
        let committed = self.isr.committed();
        if !(self.has_elr || self.has_former_members) || committed.len() < self.min_insync() {
            return false;
        }
        let visible = self.high_watermark;
        let is_held = self.log_end > visible
            && committed.iter().all(|&id| id == self.me || self.acknowledged(id) > Some(visible));
        let mut outside = self.followers.keys().filter(|id| !committed.contains(id));
        is_held || outside.any(|&id| self.acknowledged(id).is_some_and(|end| end < visible))
    }

    /// Lets the high watermark wait for a follower that keeps up at a short distance. It would never reach one that
    /// faster replicas move, and once it is a member, every record waits for it as long.
    fn begin_join(&mut self, id: BrokerId, round_ms: u64, now_ms: u64) {
        let is_near = round_ms <= self.config.lag_max_ms / JOIN_LAG_DIVISOR;
        if is_near && self.is_wanted(id, now_ms) {
            self.joining.insert(id, now_ms + 2 * round_ms + JOIN_SLACK_MS);
        }
    }

    /// Stops waiting for followers that have joined, cannot join, or are late.
    fn end_joins(&mut self, now_ms: u64, effects: &mut Effects) {
        let mut joining = std::mem::take(&mut self.joining);
        let count = joining.len();
        joining.retain(|&id, until_ms| now_ms < *until_ms && self.is_wanted(id, now_ms));
        self.joining = joining;
        if self.joining.len() < count {
            effects.high_watermark = self.advance().or(effects.high_watermark);
        }
    }

    /// Whether a follower outside the ISR would be added if it had reached the high watermark.
    fn is_wanted(&self, id: BrokerId, now_ms: u64) -> bool {
        let committed = self.isr.committed();
        !committed.contains(&id)
            && self.brokers.get(&id).is_some_and(|status| !status.fenced)
            && self.acknowledged(id).is_some()
            && !self.lags(id, now_ms)
            && !(self.is_slow(id) && self.has_enough_fast(committed))
    }

    /// The effective `min.insync.replicas`. A response may have admitted a new replica, which then counts, before
    /// the image shows it. Until then all replicas count: with too low a minimum the high watermark could pass
    /// what a member of the ELR holds.
    pub fn min_insync(&self) -> usize {
        match self.isr.epoch() > self.rules.partition_epoch {
            true => self.rules.min_insync_of_all,
            false => self.rules.min_insync,
        }
    }

    /// The leader's own acknowledged end.
    fn own_end(&self) -> Offset {
        match self.rules.durability {
            Durability::Flushed => self.flushed,
            Durability::Appended => self.log_end,
        }
    }

    /// The follower's acknowledged end, if it was acknowledged in this epoch and under the current broker
    /// epoch.
    fn acknowledged(&self, follower: BrokerId) -> Option<Offset> {
        self.followers.get(&follower)?.end_under(self.current_epoch(follower), self.rules.durability)
    }

    /// Whether a follower may join the ISR: it holds everything visible and everything from before this
    /// epoch, its broker is alive, and it is still registered as it was when it acknowledged that. (The lag
    /// check is not needed for safety: it avoids adding a follower that would be removed again at once.)
    fn may_join(&self, id: BrokerId, now_ms: u64) -> bool {
        let alive = self.brokers.get(&id).is_some_and(|status| !status.fenced);
        let complete =
            self.acknowledged(id).is_some_and(|end| end >= self.high_watermark && end >= self.epoch_start);
        alive && complete && !self.lags(id, now_ms)
    }

    fn lags(&self, id: BrokerId, now_ms: u64) -> bool {
        let lag_ms = |p: &Progress| p.lag_ms(self.rules.durability, self.log_end, now_ms);
        let lag_ms = self.followers.get(&id).and_then(lag_ms);
        lag_ms.is_none_or(|lag_ms| lag_ms > self.config.lag_max_ms)
    }

    /// The ISR that this leader wants now: itself, members that keep up, and followers that have caught up.
    /// Slow brokers are left out while enough others remain.
    fn desired_isr(&self, now_ms: u64) -> BTreeSet<BrokerId> {
        let committed = self.isr.committed();
        let belongs = |id: &BrokerId| match committed.contains(id) {
            true => !self.lags(*id, now_ms),
            false => self.may_join(*id, now_ms),
        };
        let mut wanted: BTreeSet<BrokerId> = self.followers.keys().copied().filter(belongs).collect();
        wanted.insert(self.me);
        if self.has_enough_fast(&wanted) {
            wanted.retain(|id| *id == self.me || !self.is_slow(*id));
        }
        wanted
    }

    /// Whether these replicas can do without slow ones. Slow is better than unavailable, and than records on a single
    /// disk.
    fn has_enough_fast(&self, members: &BTreeSet<BrokerId>) -> bool {
        members.iter().filter(|id| !self.is_slow(**id)).count() >= self.rules.min_insync_of_all.max(2)
    }

    fn is_slow(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|status| status.slow)
    }

    fn propose(&mut self, now_ms: u64, effects: &mut Effects) {
        // First, because it may move the high watermark, which a new member must have reached.
        self.end_joins(now_ms, effects);
        let wanted = self.desired_isr(now_ms);
        let empties_elr = !self.isr.has_pending() && self.should_empty_elr();
        if !empties_elr && !self.isr.should_propose(&wanted, self.config.resend_ms, now_ms) {
            return;
        }
        let with_epoch = |&id: &BrokerId| Some((id, self.current_epoch(id)?));
        let isr: BTreeMap<BrokerId, BrokerEpoch> = wanted.iter().filter_map(with_epoch).collect();
        if isr.len() < wanted.len() {
            return; // A member's broker was unregistered: the partition is about to change.
        }
        effects.alter = Some(Command::AlterPartition {
            tp: self.tp,
            requester: self.me,
            leader_epoch: self.epoch,
            partition_epoch: self.isr.epoch(),
            isr,
        });
        self.isr.proposed(&wanted, now_ms);
    }
}
