//! The actions that lose acknowledged records: an unclean election in the open cluster, and the loss of that whole
//! cluster.

use super::clients::ClientKind;
use super::fault_free::Logs;
use super::operator::LINK;
use super::{ClusterPair, LOGS, ORDERS};
use crate::faults::FaultKind;
use crate::history::{Attempt, Tp};
use crate::invariants::link_ledger::{Loss, Side};
use crate::invariants::{i19_liveness, i36_same_log, i38_moved_records as i38, i40_caught_up};
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::links::{LinkPartition, LinkStatus};
use strandline_storage::disk::sim::UnsyncedData;

/// Time limit for each moment that an action waits for.
const PATIENCE: Duration = Duration::from_secs(20);
/// Time in which the new leader of a copy must find the age of its newest record.
const DATED_WITHIN: Duration = Duration::from_secs(2);

/// The faults that hit a copy while it learns of a loss.
#[derive(Clone, Copy, Debug)]
pub struct RewindFaults {
    /// It is cut off until the new leader's log is longer than its own, so no offset is out of range.
    pub is_cut_off: bool,
    /// Its leader loses power as soon as the rewind is agreed.
    pub loses_power: bool,
}

impl RewindFaults {
    pub fn draw(rng: &mut StdRng) -> RewindFaults {
        RewindFaults { is_cut_off: rng.random_bool(0.5), loses_power: rng.random_bool(0.5) }
    }
}

/// Records that a cluster holds although they may be lost, by partition and offset.
type RecordsAtRisk = BTreeMap<(Tp, i64), Attempt>;

impl ClusterPair<'_, '_> {
    /// Lets an unclean election in the open cluster lose records that the copy has. Returns whether the copy had to cut
    /// some.
    pub fn lose_records(&mut self, rewind_faults: RewindFaults) -> Result<bool, Failure> {
        self.without_faults(|pair| {
            pair.recover_and_compare()?;
            pair.allow_unclean_elections(true)?;
            let at_risk = pair.elect_uncleanly(rewind_faults)?;
            pair.harness.heal();
            let logs = pair.recover_and_compare()?;
            pair.allow_unclean_elections(false)?;
            pair.check_cut(&at_risk, &logs)
        })
    }

    /// Loses the open one of two mirrors when the other has just agreed on a rewind, and has copied little or nothing since.
    pub(super) fn lose_cluster_after_rewind(&mut self) -> Result<(), Failure> {
        let tp = Tp::new(LOGS, 0);
        let gone = self.open;
        let heir = self.open.other();
        let at_risk = self.without_faults(|pair| {
            pair.recover_and_compare()?;
            pair.allow_unclean_elections(true)?;
            let before = pair.image(heir).partitions[&tp].unclean_epoch;
            pair.elect_uncleanly(RewindFaults { is_cut_off: false, loses_power: false })?;
            pair.harness.heal();
            let is_agreed =
                pair.comes_true(|pair| pair.image(heir).partitions[&tp].unclean_epoch > before)?;
            let cut = pair.separate();
            Side::BOTH.into_iter().try_for_each(|side| pair.converge(side))?;
            // A further unclean election, on either side, would lose records that the ledger does not know of.
            pair.set_unclean_elections(false)?;
            let [old, new] = [pair.read_logs(Side::Old)?, pair.read_logs(Side::New)?];
            // A cut may be too high, until the next join finds that out.
            if !is_agreed || i36_same_log::compare(&tp, &old[&tp], &new[&tp], false).is_err() {
                pair.harness.repair(cut);
                pair.recover_and_compare()?;
                return pair.allow_unclean_elections(false).map(|()| None);
            }
            let at_risk = pair.promote()?;
            pair.set_unclean_elections(false)?;
            pair.harness.repair(cut);
            Ok(Some(at_risk))
        })?;
        at_risk.map_or(Ok(()), |at_risk| self.rejoin(gone, &at_risk).map(drop))
    }

    /// Changes the setting of the fragile topic in the open cluster.
    fn set_unclean_elections(&mut self, allowed: bool) -> Result<(), Failure> {
        self.retry_until_success(
            self.open,
            &format!("allow unclean elections: {allowed}"),
            async move |local, _| {
                let setting = ("unclean.leader.election.enable".to_owned(), allowed.to_string());
                local.admin().alter_topic(LOGS, [setting], []).await
            },
        )
    }

    /// Changes that setting, and waits until the link has copied it.
    fn allow_unclean_elections(&mut self, allowed: bool) -> Result<(), Failure> {
        self.set_unclean_elections(allowed)?;
        self.within(i40_caught_up::WITHIN, i40_caught_up::NAME, "a setting was not copied", &|pair| {
            match Side::BOTH
                .into_iter()
                .find(|side| pair.image(*side).unclean_topics.contains(LOGS) != allowed)
            {
                Some(side) => {
                    Err(format!("unclean.leader.election.enable of {LOGS} is not {allowed} in {side}"))
                }
                None => Ok(()),
            }
        })
    }

    /// Returns the records of the copy that the election may have lost. Leaves faults behind.
    fn elect_uncleanly(&mut self, rewind_faults: RewindFaults) -> Result<RecordsAtRisk, Failure> {
        let tp = Tp::new(LOGS, 0);
        let source = self.open;
        let copy = self.open.other();
        let Some((leader, _)) = self.leader(source, &tp) else { return Ok(RecordsAtRisk::new()) };
        let follower = self.image(source).partitions[&tp].replicas.iter().copied().find(|id| *id != leader);
        let Some((follower, kept)) =
            follower.and_then(|id| Some((id, self.harness.replica(id, &tp)?.clone())))
        else {
            return Ok(RecordsAtRisk::new());
        };
        let end = |pair: &Self, side| pair.leader(side, &tp).map_or(0, |(_, replica)| replica.high_watermark);
        self.harness.crash(follower);
        let ahead = kept.log_end + self.rng.random_range(3..30);
        if !self.comes_true(|pair| end(pair, copy) >= ahead)? {
            return Ok(RecordsAtRisk::new());
        }
        let cut = rewind_faults.is_cut_off.then(|| self.separate());
        self.harness.lose_power(leader, UnsyncedData::Random);
        let from_offset = kept.high_watermark;
        let loss = Loss { side: source, tp: tp.clone(), from_offset, sent_until_us: self.now_us() };
        let at_risk = self.accept(loss, end(self, copy));
        self.harness.start(follower);
        self.comes_true(|pair| pair.leader(source, &tp).is_some_and(|(id, _)| id == follower))?;
        if let Some(cut) = cut {
            let copied = |pair: &Self| pair.leader(copy, &tp).map_or(0, |(_, replica)| replica.log_end);
            self.comes_true(|pair| end(pair, source) > copied(pair))?;
            self.harness.repair(cut);
        }
        if let Some((id, _)) = self.leader(copy, &tp).filter(|_| rewind_faults.loses_power) {
            let before = self.image(copy).partitions[&tp].unclean_epoch;
            self.harness.slow_disk(id, Duration::from_millis(50));
            if self.comes_true(|pair| pair.image(copy).partitions[&tp].unclean_epoch > before)? {
                self.harness.lose_power(id, UnsyncedData::Lost);
                self.pass(0..3_000)?;
            }
        }
        Ok(at_risk)
    }

    /// Steps until `holds`; returns `false` if that takes too long.
    fn comes_true(&mut self, holds: impl Fn(&Self) -> bool) -> Result<bool, Failure> {
        let until_us = self.now_us() + PATIENCE.as_micros() as u64;
        while !holds(self) && self.now_us() < until_us {
            self.harness.step()?;
        }
        Ok(holds(self))
    }

    /// Enters a loss into the ledger, and returns its acknowledged records below `end`. Compaction may have removed those
    /// with a key.
    fn accept(&mut self, loss: Loss, end: i64) -> RecordsAtRisk {
        let mut ledger = self.ledger.borrow_mut();
        let held =
            ledger.added_by(&loss).filter(|(_, write)| write.key.is_none()).filter_map(|(attempt, write)| {
                let offset = write.acknowledged()?.1.filter(|offset| *offset < end)?;
                Some(((write.tp.clone(), offset), *attempt))
            });
        let at_risk = held.collect();
        ledger.losses.push(loss);
        self.has_diverged = true;
        at_risk
    }

    /// Checks that the copy lists each of these records that the open cluster lacks. Returns whether there is one.
    fn check_cut(&mut self, at_risk: &RecordsAtRisk, logs: &Logs) -> Result<bool, Failure> {
        let copy = self.open.other();
        let is_cut = |((tp, offset), attempt): &(&(Tp, i64), &Attempt)| {
            let is_kept =
                logs[tp].records.get(offset).is_some_and(|record| record.attempt == Some(**attempt));
            !is_kept
                && self.ledger.borrow().cluster(copy).log_starts.get(tp).is_none_or(|start| offset >= start)
        };
        let cut: BTreeSet<Attempt> = at_risk.iter().filter(is_cut).map(|(_, attempt)| *attempt).collect();
        self.note(format_args!("{copy} had to cut {} acknowledged records", cut.len()));
        i38::check_listed(copy, &cut, &self.lost(copy)?).map_err(Failure::Safety)?;
        Ok(!cut.is_empty())
    }

    /// The open one of two mirrors loses power under load. The other is promoted, and later the first one rejoins. Returns
    /// whether acknowledged records were lost.
    pub fn lose_cluster(&mut self) -> Result<bool, Failure> {
        self.recover_and_compare()?;
        let gone = self.open;
        self.disturb();
        self.pass(0..3_000)?;
        let at_risk = self.without_faults(Self::promote)?;
        self.rejoin(gone, &at_risk)
    }

    /// Starts a lost cluster, and makes it the mirror. Returns whether it had to cut acknowledged records.
    pub(super) fn rejoin(&mut self, gone: Side, at_risk: &RecordsAtRisk) -> Result<bool, Failure> {
        gone.nodes().for_each(|id| self.harness.start(id));
        self.pass(0..3_000)?;
        self.retry_until_success(gone, "rejoin", async |local, remote| {
            local.admin().links().rejoin(&remote.admin().links(), LINK, &[]).await
        })?;
        self.pass(0..500)?;
        self.kill_a_leader()?;
        self.pass(0..2_000)?;
        self.without_faults(|pair| {
            let logs = pair.recover_and_compare()?;
            pair.ledger.borrow_mut().is_split = false;
            pair.start_writers(gone);
            pair.check_cut(at_risk, &logs)
        })
    }

    /// Switches off the open cluster with its clients, checks what both have said about the loss, and opens the other.
    pub(super) fn promote(&mut self) -> Result<RecordsAtRisk, Failure> {
        let gone = self.open;
        let heir = self.open.other();
        let cut = self.rng.random_bool(0.7).then(|| self.separate());
        self.pass(500..4_000)?;
        let of_gone = (gone, self.now_us(), self.status(gone)?);
        let group_moves = self.group_side() == gone;
        [ClientKind::Writer, ClientKind::Member, ClientKind::Worker]
            .into_iter()
            .for_each(|client_kind| self.kill_clients(gone, client_kind));
        self.switch_off(gone);
        cut.into_iter().for_each(|cut| self.harness.repair(cut));
        self.pass(1_000..4_000)?;
        self.converge(heir)?;
        self.within(self.recovers_within, i19_liveness::NAME, "the copy did not come to rest", &|pair| {
            pair.is_still(heir)
        })?;
        let ends = self.bounds(heir);
        let statuses = [of_gone, self.dated_status(heir)?];
        let mut at_risk = RecordsAtRisk::new();
        for (tp, bounds) in ends {
            let loss = Loss { side: gone, tp, from_offset: bounds.end, sent_until_us: self.now_us() };
            for (side, asked_us, status) in &statuses {
                self.check_status(&loss, *side, *asked_us, status)?;
            }
            at_risk.extend(self.accept(loss, i64::MAX));
        }
        self.ledger.borrow_mut().is_split = true;
        self.retry_until_success(heir, "promote", async |local, _| {
            local.admin().links().promote(LINK, &[]).await
        })?;
        self.open = heir;
        self.audit_promotion()?;
        self.inherit_queue();
        if group_moves {
            self.start_members(heir);
        }
        self.pass(0..4_000)?;
        Ok(at_risk)
    }

    /// Returns the status of a copy, with the time of the question. A new leader needs a moment until it knows how far
    /// it is behind.
    fn dated_status(&mut self, side: Side) -> Result<(Side, u64, LinkStatus), Failure> {
        let until_us = self.now_us() + DATED_WITHIN.as_micros() as u64;
        loop {
            let asked_us = self.now_us();
            let status = self.status(side)?;
            let is_dated =
                |partition: &LinkPartition| partition.leader.is_none() || partition.behind.is_some();
            if asked_us >= until_us || status.topics.iter().flat_map(|topic| &topic.partitions).all(is_dated)
            {
                return Ok((side, asked_us, status));
            }
            self.harness.run_for(Duration::from_millis(500))?;
        }
    }

    /// Compares the loss of a partition with a status that this cluster was asked for at `asked_us`.
    fn check_status(
        &self,
        loss: &Loss,
        side: Side,
        asked_us: u64,
        status: &LinkStatus,
    ) -> Result<(), Failure> {
        let reported =
            status.topic(&loss.tp.topic).and_then(|topic| topic.partitions.get(loss.tp.partition as usize));
        if reported.is_none() && side != loss.side {
            return Err(self.stalled(i38::NAME, format!("the status of {side} leaves out {}", loss.tp)));
        }
        // The leader may have just restarted, or not have responded.
        let Some(LinkPartition { leader: Some(_), safe_offset, behind, .. }) = reported else {
            return Ok(());
        };
        self.note(format_args!("{side} about {}: safe below {safe_offset:?}, {behind:?} behind", loss.tp));
        i38::check_safe_offset(loss, side, *safe_offset).map_err(Failure::Safety)?;
        // A new leader that cannot reach the other cluster goes by wall clocks.
        let clocks_are_right = [FaultKind::ClockJump, FaultKind::ClockDrift]
            .map(|kind| self.harness.injector.counters().of(kind))
            == [0, 0];
        // A commit is acknowledged before its marker lets anybody read the records.
        if clocks_are_right && *loss.tp.topic != *ORDERS && self.is_recorded(&loss.tp.topic) {
            let behind = behind.ok_or_else(|| {
                self.stalled(
                    i38::NAME,
                    format!("{side} does not say how far the copy of {} is behind", loss.tp),
                )
            })?;
            // The time is in whole milliseconds.
            let complete_until_us = asked_us.saturating_sub(behind.as_micros() as u64 + 1_000);
            i38::check_time_behind(&self.ledger.borrow(), loss, complete_until_us)
                .map_err(Failure::Safety)?;
        }
        Ok(())
    }
}
