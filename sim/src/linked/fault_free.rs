//! The fault-free phases of a run with linked clusters: its beginning, the comparisons between its actions, and its
//! end.

use super::clients::{ClientKind, SUBSCRIBED};
use super::operator::LINK;
use super::{ClusterPair, LOGS, LinkKind};
use crate::conditions::shell::{SETTLING, all_logs};
use crate::history::Tp;
use crate::invariants::i28_backup::Log;
use crate::invariants::i38_moved_records::{ReadLog, check_log};
use crate::invariants::i40_caught_up::{self as i40, WITHIN, all_in_state};
use crate::invariants::link_ledger::Side;
use crate::invariants::{
    Check, Violation, i19_liveness as i19, i36_same_log, i39_moved_groups, i53_tier_bounds,
};
use crate::observe::{Direction, TransactionsView};
use crate::run_plan::GROUP;
use crate::world::Failure;
use rand::RngExt;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_client::TopicPartition;
use strandline_client::links::LackKind;

/// Interval between two checks of a condition that stays true once it holds.
const POLL: Duration = Duration::from_millis(20);

/// All partitions of a cluster, as a reader of committed records gets them.
pub(super) type Logs = BTreeMap<Tp, Log>;

impl ClusterPair<'_, '_> {
    /// Forms both clusters, and gives the old one its topics, clients and first records.
    pub(super) fn begin(&mut self) -> Result<(), Failure> {
        self.note(format_args!("{:?}", self.kind));
        Side::BOTH.into_iter().try_for_each(|side| self.converge(side))?;
        for topic in self.harness.plan.created_topics() {
            self.create_topic(topic)?;
        }
        if self.harness.plan.has_queues {
            self.create_queue()?;
        }
        self.start_writers(Side::Old);
        self.start_members(Side::Old);
        self.await_writes(0)?;
        self.pass(0..2_000)?;
        // The link may find a log that begins above 0.
        if self.rng.random_bool(0.3) { self.delete_records() } else { Ok(()) }
    }

    /// Ends all faults, waits until the copy has caught up, and checks both logs. Returns those of the open cluster.
    pub(super) fn recover_and_compare(&mut self) -> Result<Logs, Failure> {
        self.without_sink(Self::catch_up_and_compare)
    }

    fn catch_up_and_compare(&mut self) -> Result<Logs, Failure> {
        self.without_faults(|pair| {
            let healed_us = pair.now_us();
            pair.note(format_args!("rests"));
            Side::BOTH.into_iter().try_for_each(|side| pair.converge(side))?;
            pair.within(WITHIN, i40::NAME, "the topics did not get their states", &Self::states_are_final)?;
            pair.await_writes(healed_us)?;
            let open = pair.open;
            let complete_until_us = pair.now_us();
            // A commit is acknowledged before its markers are written.
            pair.within(pair.recovers_within, i19::NAME, "transactions did not end", &|pair| {
                pair.image(open)
                    .transactions
                    .closing
                    .first()
                    .map_or(Ok(()), |marker| Err(format!("{marker:?}")))
            })?;
            let until_us = pair.now_us() + WITHIN.as_micros() as u64;
            pair.catch_up()?;
            loop {
                let positions = pair.image(pair.group_side()).offsets.clone();
                let logs = [pair.read_logs(Side::Old)?, pair.read_logs(Side::New)?];
                match pair.check_logs(&logs, complete_until_us) {
                    Err(_) if pair.has_diverged && pair.now_us() < until_us => pair.pass(1_000..2_000)?,
                    checked => {
                        let side = pair.group_side();
                        let position = |tp: &Tp| *positions.get(&(GROUP.into(), tp.clone())).unwrap_or(&0);
                        checked
                            .and_then(|()| pair.check_group(side, &logs[side as usize], position))
                            .map_err(Failure::Safety)?;
                        pair.has_diverged = false;
                        let [old, new] = logs;
                        return Ok(if open == Side::Old { old } else { new });
                    }
                }
            }
        })
    }

    /// Lets all clients end, checks what the link says about itself, and finishes a complete migration.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.recover_and_compare()?;
        Side::BOTH.into_iter().try_for_each(|side| self.stop_clients(side, ClientKind::Writer))?;
        let open = self.open;
        let side = self.group_side();
        if self.billing.is_some() {
            // The application's member writes too.
            self.stop_clients(side, ClientKind::Member)?;
        }
        self.finish_queue()?;
        self.within(self.recovers_within, i19::NAME, "writes did not end", &|pair| pair.is_still(open))?;
        let logs = self.recover_and_compare()?;
        // `recover_and_compare` compares only the offsets that both logs have.
        self.within(WITHIN, i40::NAME, "the logs did not get the same ends", &|pair| {
            i40::same_ends(&pair.bounds(open.other()), &pair.bounds(open))
        })?;
        self.within(self.recovers_within, i19::NAME, "the group did not read all records", &|pair| {
            pair.check_group(side, &logs, |tp| logs[tp].bounds.end).map_err(|unread| unread.what)
        })?;
        self.stop_clients(side, ClientKind::Member)?;
        self.within(WITHIN, i40::NAME, "the group's offsets were not copied", &|pair| {
            let [own, other] = [side, side.other()].map(|side| pair.image(side));
            match own.offsets.iter().find(|(key, offset)| other.offsets.get(*key) != Some(*offset)) {
                Some((key, offset)) => {
                    Err(format!("{key:?}: {offset} in {side}, and {:?}", other.offsets.get(key)))
                }
                None => Ok(()),
            }
        })?;
        self.check_own_reports(&logs)?;
        if self.kind == LinkKind::Migration && open == Side::New {
            self.retry_until_success(open, "finish", async |new, _| {
                match new.admin().links().list().await?.is_empty() {
                    true => Ok(()),
                    false => new.admin().links().finish(LINK, false).await,
                }
            })?;
        }
        if let Some(bucket) = self.harness.world.bucket().cloned() {
            self.within(SETTLING, i53_tier_bounds::NAME, "uploads and deletions did not end", &|pair| {
                let views = pair.harness.world.views();
                Side::BOTH
                    .into_iter()
                    .try_for_each(|side| i53_tier_bounds::drained(&side.views(views), &bucket))
            })?;
        }
        self.within(WITHIN, i19::NAME, "the replicas are not identical", &|pair| {
            Side::BOTH
                .into_iter()
                .try_for_each(|side| i19::identical(&side.views(pair.harness.world.views())))
        })?;
        self.harness.world.finish()
    }

    /// Checks that `status` shows an idle link as complete, and that `verify --all` finds no difference. `logs`: those of
    /// the open cluster.
    fn check_own_reports(&mut self, logs: &Logs) -> Result<(), Failure> {
        let until_us = self.now_us() + WITHIN.as_micros() as u64;
        for side in Side::BOTH.into_iter().filter(|side| self.is_linked(*side)).collect::<Vec<_>>() {
            loop {
                let status = self.status(side)?;
                let is_recent = status.behind().is_some_and(|behind| behind < Duration::from_secs(5));
                match is_recent && status.records_behind() == 0 && !status.is_stopped() {
                    true => break,
                    false if self.now_us() < until_us => self.pass(500..1_000)?,
                    false => {
                        return Err(self.stalled(i40::NAME, format!("{side} reports {:?}", status.topics)));
                    }
                }
            }
        }
        let side = self.copying_side();
        self.check_comparison(side)?;
        for tp in self.partitions() {
            let partition = TopicPartition::new(tp.topic.clone(), tp.partition);
            let verified =
                self.retry_until_success(side, &format!("verify {tp}"), async move |local, _| {
                    local.admin().links().verify(LINK, &partition, true, |_| {}).await
                })?;
            if verified.records == 0 && !logs[&tp].records.is_empty() {
                return Err(
                    self.stalled(i40::NAME, format!("verify compares no record of {tp}: {verified:?}"))
                );
            }
            if let Some(difference) = verified.difference {
                return Err(self.stalled(
                    i40::NAME,
                    format!("the logs of {tp} are equal, but verify finds {difference:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks that the link finds nothing lacking but records that an action has deleted, and accepts that loss.
    fn check_comparison(&mut self, side: Side) -> Result<(), Failure> {
        let lacks = self.retry_until_success(side, "compare", async |local, _| {
            local.admin().links().compare(LINK, &[], WITHIN, |_| true).await
        })?;
        for lack in lacks {
            let has_deleted =
                Side::BOTH.iter().any(|side| !self.ledger.borrow().cluster(*side).deleted_below.is_empty());
            if !(has_deleted && lack.kind == LackKind::Missed && lack.topic.as_deref() == Some(LOGS)) {
                return Err(
                    self.stalled(i40::NAME, format!("the clusters are equal, but {side} finds {lack:?}"))
                );
            }
            self.retry_until_success(side, "accept the loss", async |local, _| {
                local.admin().links().accept_losses(LINK, &[LOGS.to_owned()]).await
            })?;
        }
        Ok(())
    }

    pub(super) fn read_logs(&mut self, side: Side) -> Result<Logs, Failure> {
        self.retry_until_success(side, "read", async |local, _| all_logs(local).await)
    }

    fn check_logs(&self, logs: &[Logs; 2], complete_until_us: u64) -> Check {
        let ledger = self.ledger.borrow();
        let image = self.image(self.open);
        let empty = Log::default();
        for tp in &self.partitions() {
            let [old, new] = logs.each_ref().map(|logs| logs.get(tp).unwrap_or(&empty));
            i36_same_log::compare(
                tp,
                old,
                new,
                image.topics.get(&tp.topic).is_some_and(|topic| topic.compacted),
            )?;
            if !self.is_recorded(&tp.topic) {
                continue;
            }
            for (side, log) in [(Side::Old, old), (Side::New, new)] {
                check_log(&ledger, ReadLog { side, tp, log, complete_until_us })?;
            }
        }
        Ok(())
    }

    fn check_group(&self, side: Side, logs: &Logs, position: impl Fn(&Tp) -> i64) -> Check {
        let mut subscribed = logs.iter().filter(|(tp, _)| SUBSCRIBED.contains(&&*tp.topic));
        subscribed.try_for_each(|(tp, log)| {
            i39_moved_groups::check_processed(&self.ledger.borrow(), side, tp, log, position(tp))
        })
    }
}

/// Waits.
impl ClusterPair<'_, '_> {
    /// Runs until `done` returns `Ok`, or returns its last error after `at_most`.
    pub(super) fn poll(
        &mut self,
        at_most: Duration,
        done: &dyn Fn(&Self) -> Result<(), String>,
    ) -> Result<Result<(), String>, Failure> {
        let until_us = self.now_us() + at_most.as_micros() as u64;
        loop {
            match done(self) {
                Err(_) if self.now_us() < until_us => self.harness.run_for(POLL)?,
                result => return Ok(result),
            }
        }
    }

    /// Like [`ClusterPair::poll`], but an error violates the invariant.
    pub(super) fn within(
        &mut self,
        at_most: Duration,
        invariant: &'static str,
        what: &str,
        done: &dyn Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let Err(missing) = self.poll(at_most, done)? else { return Ok(()) };
        // The link's own account of the delay goes into the trace.
        for side in Side::BOTH.into_iter().filter(|side| self.is_linked(*side)).collect::<Vec<_>>() {
            let status =
                self.attempt(side, "status", async |local, _| local.admin().links().status(LINK).await)?;
            self.harness.world.trace().note("state", format_args!("{side}: {status:?}"));
        }
        Err(self.stalled(invariant, format!("{what} within {} s: {missing}", at_most.as_secs())))
    }

    /// A violation of liveness.
    pub(super) fn stalled(&self, invariant: &'static str, what: String) -> Failure {
        self.harness.describe();
        Failure::Liveness(Violation { invariant, what })
    }

    pub(super) fn converge(&mut self, side: Side) -> Result<(), Failure> {
        self.within(self.recovers_within, i19::NAME, &format!("{side} did not recover"), &|pair| {
            i19::converged(&side.views(pair.harness.world.views()), side.nodes().count())
        })
    }

    /// Checks that the topics are open in the open cluster and copying in the other, as far as these have a link.
    pub(super) fn states_are_final(&self) -> Result<(), String> {
        Side::BOTH.into_iter().try_for_each(|side| {
            let wanted = if side == self.open { Direction::Open } else { Direction::Copying };
            let topics = self.harness.plan.topics.iter().map(|topic| &*topic.name);
            all_in_state(&self.image(side), topics, self.is_linked(side).then_some(wanted))
                .map_err(|deviation| format!("in {side}, {deviation}"))
        })?;
        self.queue_is_known()
    }

    /// Checks that all records of a cluster are visible, and that no transaction is open.
    pub(super) fn is_still(&self, side: Side) -> Result<(), String> {
        for tp in self.partitions() {
            match self.leader(side, &tp) {
                Some((_, leader)) if leader.high_watermark == leader.log_end => {}
                leader => return Err(format!("{tp}: {leader:?}")),
            }
        }
        let transactions = &self.image(side).transactions;
        if *transactions == TransactionsView::default() { Ok(()) } else { Err(format!("{transactions:?}")) }
    }

    /// The log start and high watermark of each partition that has a leader.
    pub(super) fn bounds(&self, side: Side) -> BTreeMap<Tp, Range<i64>> {
        let of = |tp: Tp| {
            self.leader(side, &tp).map(|(_, leader)| (tp, leader.first_offset..leader.high_watermark))
        };
        self.partitions().into_iter().filter_map(of).collect()
    }

    /// Waits until the open cluster has acknowledged a record for each topic that was sent after `since_us`, if it has
    /// producers.
    fn await_writes(&mut self, since_us: u64) -> Result<(), Failure> {
        if !self.has_clients(self.open, ClientKind::Writer) {
            return Ok(());
        }
        self.within(self.recovers_within, i19::NAME, "producers are not served again", &|pair| {
            let ledger = pair.ledger.borrow();
            let recent = || ledger.writes.values().rev().take_while(|write| write.sent_us >= since_us);
            let is_served =
                |topic: &str| recent().any(|one| *one.tp.topic == *topic && one.acknowledged().is_some());
            match pair
                .harness
                .plan
                .topics
                .iter()
                .find(|topic| pair.is_recorded(&topic.name) && !is_served(&topic.name))
            {
                Some(topic) => Err(format!("{} has acknowledged no record of {}", pair.open, topic.name)),
                None => Ok(()),
            }
        })
    }

    /// Waits until the copy has the records that the open cluster shows now.
    fn catch_up(&mut self) -> Result<(), Failure> {
        let open = self.open;
        let partitions = self.partitions();
        // A new leader's high watermark may lie below acknowledged records, until it has passed the log end of now.
        let log_ends = RefCell::new(BTreeMap::new());
        self.within(self.recovers_within, i19::NAME, "leaders do not show their records", &|pair| {
            partitions.iter().try_for_each(|tp| {
                let (_, leader) =
                    pair.leader(open, tp).ok_or_else(|| format!("{tp} in {open} has no leader"))?;
                let log_end = leader.log_end.min(*log_ends.borrow_mut().entry(tp).or_insert(leader.log_end));
                if leader.high_watermark >= log_end { Ok(()) } else { Err(format!("{tp}: {leader:?}")) }
            })
        })?;
        let ends = self.bounds(open);
        self.within(WITHIN, i40::NAME, "the copy did not catch up", &|pair| {
            // A new leader may have a lower log start. The migration back does not change it.
            let start = |tp| {
                pair.leader(open, tp).filter(|_| pair.is_pulled()).map_or(0, |(_, one)| one.first_offset)
            };
            let wanted = ends.iter().map(|(tp, bounds)| (tp.clone(), start(tp)..bounds.end)).collect();
            i40::reached(&pair.bounds(open.other()), &wanted)
        })
    }
}
