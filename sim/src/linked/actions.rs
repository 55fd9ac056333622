//! The basic actions of a run with linked clusters: cutovers, switches, moves of the group, and changes in the open
//! cluster.

use super::clients::ClientKind;
use super::operator::LINK;
use super::{ClusterPair, LOGS, LinkKind, RewindFaults, extra_actions, topic};
use crate::conditions::common::draw_ms;
use crate::history::Tp;
use crate::invariants::i19_liveness;
use crate::invariants::link_ledger::Side;
use crate::run_plan::GROUP;
use crate::world::Failure;
use rand::RngExt;
use std::time::Duration;
use strandline_client::TopicPartition;
use strandline_client::links::Cutover;

/// An exploration runs at least this many actions, however long the fault-free phases take.
const ACTIONS_MIN: usize = 2;
/// Time without writes in the old cluster after which topics open.
const QUIET: Duration = Duration::from_secs(2);
/// Time for which an action waits for its effect while faults go on.
const FAULTY_WAIT: Duration = Duration::from_secs(8);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Part of a switch's refusal while the mirror's workers lack results that the primary has.
const STOP_WORKERS: &str = "while it has members here; stop them";
/// The topic that an action adds.
const LATER: &str = "later";

impl ClusterPair<'_, '_> {
    /// The script of an exploration: random actions until its time is up.
    pub fn explore(&mut self) -> Result<(), Failure> {
        self.has_extra_actions = extra_actions::are_drawn(self.harness.world.seed());
        // A dead-letter topic may be quiet for long, so an early cutover would open it.
        if self.kind == LinkKind::Migration && self.queue.is_none() && self.rng.random_bool(0.2) {
            self.cut_over_too_early()?;
        } else {
            self.disturb();
            self.link()?;
        }
        let mut played = 0;
        while played < ACTIONS_MIN || self.now_us() < self.until_us {
            self.disturb();
            self.pass(500..3_000)?;
            match self.rng.random_range(0..if self.has_extra_actions { 20 } else { 12 }) {
                0..=2 => self.move_group()?,
                3 => self.delete_records()?,
                4 if self.is_pulled() => self.add_topic()?,
                5 | 6 if self.is_pulled() => {
                    let rewind_faults = RewindFaults::draw(&mut self.rng);
                    self.lose_records(rewind_faults)?;
                }
                7 | 8 if self.kind == LinkKind::Mirror => self.lose_cluster().map(drop)?,
                12.. => self.play_extra_action()?,
                _ => self.switch()?,
            }
            played += 1;
        }
        Ok(())
    }

    /// Lets the other cluster take over the writes, while leaders die. Ends with a fault-free phase.
    pub fn switch(&mut self) -> Result<(), Failure> {
        let to = self.open.other();
        match (self.kind, to) {
            (LinkKind::Migration, Side::New) => {
                self.silence_old_cluster()?;
                self.cutover()?;
            }
            (LinkKind::Migration, Side::Old) => {
                self.kill_clients(Side::New, ClientKind::Worker);
                self.back()?;
            }
            (LinkKind::Mirror, _) => {
                // A switch leaves out a topic that no link knows yet.
                self.await_states()?;
                self.kill_a_leader()?;
                self.kill_clients(self.open, ClientKind::Worker);
                self.switch_mirrors(to)?;
            }
        }
        self.open = to;
        self.pass(0..2_500)?;
        self.kill_a_leader()?;
        self.await_states()?;
        if !self.has_clients(to, ClientKind::Writer) {
            self.start_writers(to);
        }
        self.move_workers(to);
        self.disturb();
        self.pass(500..3_000)?;
        self.kill_a_leader()?;
        self.pass(0..2_000)?;
        self.recover_and_compare().map(drop)
    }

    /// Repeats `mirror switch` until it succeeds. Stops the workers in the mirror if the command asks for that.
    pub(super) fn switch_mirrors(&mut self, to: Side) -> Result<(), Failure> {
        loop {
            let has_workers = self.has_clients(to, ClientKind::Worker);
            let has_switched = self.retry_until_success(to, "switch", async move |local, remote| {
                let remote_links = remote.admin().links();
                match local.admin().links().switch_here(&remote_links, LINK, &[], SWITCH_TIMEOUT).await {
                    Ok(_) => Ok(true),
                    Err(error) if has_workers && error.to_string().contains(STOP_WORKERS) => Ok(false),
                    Err(error) => Err(error),
                }
            })?;
            if has_switched {
                return Ok(());
            }
            self.note(format_args!("stops the workers in {to}, as the switch advises"));
            self.describe();
            self.kill_clients(to, ClientKind::Worker);
        }
    }

    /// Waits until the topics have their final states, at first with faults.
    fn await_states(&mut self) -> Result<(), Failure> {
        match self.poll(FAULTY_WAIT, &Self::states_are_final)? {
            Ok(()) => Ok(()),
            Err(_) => self.recover_and_compare().map(drop),
        }
    }

    /// Stops the producers of the old cluster, and waits until none of their records can appear any more: that would be a
    /// stray. The copy may be left behind.
    fn silence_old_cluster(&mut self) -> Result<(), Failure> {
        // A cutover leaves out a topic that the link does not know yet.
        self.await_states()?;
        self.without_faults(|pair| {
            pair.converge(Side::Old)?;
            let cut = pair.rng.random_bool(0.5).then(|| pair.separate());
            pair.pass(500..1_500)?;
            pair.silence_workers()?;
            pair.stop_clients(Side::Old, ClientKind::Writer)?;
            let what = "the old cluster did not come to rest";
            pair.within(pair.recovers_within, i19_liveness::NAME, what, &|pair| pair.is_still(Side::Old))?;
            let lasts = draw_ms(&mut pair.rng, 0..6_000);
            cut.into_iter().for_each(|cut| pair.harness.repair_in(cut, lasts));
            Ok(())
        })
    }

    fn cutover(&mut self) -> Result<(), Failure> {
        let mut options = Cutover::default();
        options.quiet = Some(QUIET);
        self.retry_until_success(Side::New, "cutover", async move |new, _| {
            new.admin().links().cutover(LINK, &options).await.map(drop)
        })
    }

    fn back(&mut self) -> Result<(), Failure> {
        self.retry_until_success(Side::New, "back", async |new, _| {
            new.admin().links().back(LINK, &[]).await.map(drop)
        })
    }

    /// Starts the link, and orders a cutover while the producers of the old cluster go on. The topics must not open. This
    /// must be the first action: after a fault, producers may pause for longer than the quiet time.
    pub fn cut_over_too_early(&mut self) -> Result<(), Failure> {
        self.without_faults(|pair| {
            pair.link()?;
            pair.recover_and_compare()?;
            pair.cutover()?;
            pair.harness.run_for(2 * QUIET)?;
            pair.back()?;
            pair.recover_and_compare().map(drop)
        })
    }

    /// Stops the group's members, and starts others in the other cluster at once. The workers of a queue go along.
    pub fn move_group(&mut self) -> Result<(), Failure> {
        self.await_states()?;
        let from = self.group_side();
        self.note(format_args!("the group leaves {from}"));
        match self.rng.random_bool(0.8) {
            true => self.stop_clients(from, ClientKind::Member)?,
            false => self.kill_clients(from, ClientKind::Member),
        }
        // Of two mirrors, the open one is the home of every group.
        if self.is_linked(from) && (self.kind == LinkKind::Migration || from != self.open) {
            self.retry_until_success(from, "group --back", async |local, _| {
                local.admin().links().return_group(LINK, GROUP).await
            })?;
        }
        self.start_members(from.other());
        // A cluster without a link would write dead letters although it is the copy.
        if self.is_pulled() {
            self.move_workers(from.other());
        }
        self.pass(2_000..5_000)?;
        self.kill_a_leader()?;
        self.pass(0..2_000)?;
        self.recover_and_compare().map(drop)
    }

    /// Raises a log start in the open cluster, possibly beyond the end of the copy.
    pub fn delete_records(&mut self) -> Result<(), Failure> {
        let tp = Tp::new(LOGS, 0);
        // The migration back to the old cluster cannot leave out records.
        let bound = if self.is_pulled() { self.open } else { self.open.other() };
        let Some(end) = self.leader(bound, &tp).map(|(_, leader)| leader.high_watermark) else {
            return Ok(());
        };
        let before = end - self.rng.random_range(0..=end.min(40));
        self.ledger.borrow_mut().allow_deletion(self.open, &tp, before);
        let command = async move |local: strandline_client::Client, _| {
            local.admin().delete_records(&TopicPartition::new(LOGS, 0), Some(before)).await
        };
        // It need not succeed.
        let _ = self.attempt(self.open, &format!("delete records below {before}"), command)?;
        if self.is_calm { Ok(()) } else { self.kill_a_leader() }
    }

    /// Creates a topic in the open cluster, once.
    fn add_topic(&mut self) -> Result<(), Failure> {
        if self.harness.plan.topics.iter().any(|topic| topic.name == LATER) {
            return Ok(());
        }
        let later = topic(LATER, 1, 3);
        self.create_topic(later.clone())?;
        for side in Side::BOTH {
            self.start_writer(side, &later);
        }
        self.harness.plan.topics.push(later);
        Ok(())
    }
}
