//! Compares the cluster's health reports with the true state of the simulation (I56 to I58).

use super::Harness;
use super::progress::role_of;
use crate::history::{Event, EventKind};
use crate::invariants::i56_served::{AwaitedService, ClientWaits};
use crate::invariants::i57_safe_stop::{self, StopRequest};
use crate::invariants::i58_true_findings::{self, Finding, GroundTruth, MachineState};
use crate::invariants::{Check, Violation};
use crate::workload::auditor::{PATIENCE, Question, Response};
use crate::world::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::BrokerId;
use strandline_storage::disk::Disk;

/// Time in which every client sends its next request.
const CLIENT_PAUSE: Duration = Duration::from_secs(2);
/// Time limit for serving all clients while the verdict keeps changing. I56 is stricter while it stays "healthy".
const SERVED_WITHIN: Duration = Duration::from_secs(40);
/// Shortest time for which a stop is watched: longer than the controller needs to fence a silent node.
const STOP_WATCHED_FOR: Duration = Duration::from_secs(5);
/// Pause before a wrong diagnosis is repeated.
const DIAGNOSIS_PAUSE: Duration = Duration::from_secs(3);

impl Harness<'_> {
    /// Runs `script`, whose faults must all be in the cluster, and checks I56 meanwhile. The other steps of this file
    /// need that, except those of the doctor.
    pub(crate) fn watching_clients(
        &mut self,
        script: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.auditor.poll_verdict(true);
        self.client_waits = Some(ClientWaits::new(self.reader_roles()));
        script(self)?;
        self.client_waits = None;
        Ok(())
    }

    fn reader_roles(&self) -> BTreeSet<Arc<str>> {
        let mut names = Vec::new();
        if self.plan.readers > 0 {
            names.push("reader".to_owned());
        }
        names.extend(self.plan.members("").into_iter().map(|(name, _)| name));
        names.extend(
            self.plan.kafka_clients("").into_iter().filter(|(_, it)| it.reads()).map(|(name, _)| name),
        );
        names.extend(
            self.plan.http_processes("").into_iter().filter(|(_, it)| it.reads()).map(|(name, _)| name),
        );
        names.iter().map(|name| role_of(name).into()).collect()
    }

    pub(super) fn follow_client_waits(&mut self, event: &Event) -> Check {
        let Some(client_waits) = &mut self.client_waits else { return Ok(()) };
        if let EventKind::Verdict { asked_us, problem } = &event.kind {
            return client_waits.judge(*asked_us..event.at_us, problem.is_none());
        }
        if let Some(client) =
            event.kind.session().and_then(|session| self.world.recorder().client_of(session))
        {
            client_waits.follow(event, &client);
        }
        Ok(())
    }

    fn client_waits(&self) -> &ClientWaits {
        self.client_waits.as_ref().expect("the step runs within `watching_clients`")
    }

    /// The services for which clients have been waiting since `since_us` or longer.
    fn waiting_since(&self, since_us: u64) -> Vec<&AwaitedService> {
        let now_us = self.world.now_us();
        let waits = self.client_waits().waits(now_us).into_iter();
        // A client whose attempts fail at once has none open most of the time.
        let recent_us = now_us.saturating_sub(CLIENT_PAUSE.as_micros() as u64);
        waits
            .filter(|(_, wait_us)| wait_us.start <= since_us && wait_us.end >= recent_us)
            .map(|(awaited, _)| awaited)
            .collect()
    }

    /// Waits for a new verdict "healthy", which must come `within` this time, and until every client is served.
    pub(crate) fn await_health(&mut self, within: Duration) -> Result<(), Failure> {
        let begun_us = self.world.now_us();
        let mut followed = self.history.len();
        let mut reason = "there is no verdict".to_owned();
        self.until(within, "the cluster did not call itself healthy", |harness| {
            for event in &harness.history[followed..] {
                match &event.kind {
                    EventKind::Verdict { asked_us, problem: None } if *asked_us >= begun_us => return Ok(()),
                    EventKind::Verdict { problem: Some(problem), .. } => reason.clone_from(problem),
                    _ => {}
                }
            }
            followed = harness.history.len();
            Err(reason.clone())
        })?;
        self.run_for(CLIENT_PAUSE)?;
        let since_us = self.world.now_us();
        self.until(SERVED_WITHIN, "some clients were not served", |harness| {
            match harness.waiting_since(since_us).first() {
                Some(awaited) => Err(awaited.to_string()),
                None => Ok(()),
            }
        })
    }

    /// Asks `can-stop`, judges the response (I57), and returns whether it agrees. `nodes`: the nodes that would stop. A
    /// refusal is judged only while the cluster reports itself healthy.
    pub(crate) fn can_stop(&mut self, question: Question, nodes: &BTreeSet<u64>) -> Result<bool, Failure> {
        let mut request = StopRequest::new(nodes.clone());
        let mut is_healthy = true;
        let response = self.ask(question, |harness| {
            request.observe(harness.world.views());
            is_healthy &= harness.client_waits().is_reported_healthy();
            is_healthy &= harness.agreed().brokers.keys().all(|id| harness.world.views().contains_key(id));
        })?;
        match &response {
            Response::MayStop => request.check_consent().map_err(Failure::Safety)?,
            Response::MustNotStop(reason) if is_healthy => {
                request.check_refusal(reason).map_err(Failure::Safety)?
            }
            _ => {}
        }
        Ok(response == Response::MayStop)
    }

    /// Checks that writes go on after a stop at `stopped_us`, to which `can-stop` has agreed (I57).
    pub(crate) fn writes_go_on(&mut self, stopped_us: u64) -> Result<(), Failure> {
        let watched_us = self.world.now_us().max(stopped_us + STOP_WATCHED_FOR.as_micros() as u64);
        loop {
            self.step()?;
            let now_us = self.world.now_us();
            if let Err(violation) = i57_safe_stop::check_writes(self.client_waits(), stopped_us, now_us) {
                self.describe();
                return Err(Failure::Liveness(violation));
            }
            let is_writing = self
                .waiting_since(watched_us)
                .iter()
                .any(|awaited| matches!(awaited, AwaitedService::Write { .. }));
            if now_us > watched_us && !is_writing {
                return Ok(());
            }
        }
    }

    /// Checks that, `within` this time, the doctor's findings about a recovered cluster are true and complete (I58).
    pub(crate) fn await_true_findings(&mut self, within: Duration) -> Result<(), Failure> {
        self.await_findings(within, |ground_truth, findings| {
            ground_truth.check_none_is_false(findings)?;
            ground_truth.check_none_is_missing(findings)
        })
    }

    /// Checks that, `within` this time, the doctor misses nothing about a cluster whose fault lasts (I58).
    pub(crate) fn await_complete_findings(&mut self, within: Duration) -> Result<(), Failure> {
        self.await_findings(within, |ground_truth, findings| ground_truth.check_none_is_missing(findings))
    }

    fn await_findings(
        &mut self,
        within: Duration,
        check: fn(&GroundTruth<'_>, &[Finding]) -> Check,
    ) -> Result<(), Failure> {
        let until_us = self.world.now_us() + within.as_micros() as u64;
        loop {
            let is_last = self.world.now_us() >= until_us;
            let checked = match self.ask(Question::Diagnose, |_| {})? {
                Response::Findings(findings) => check(&self.ground_truth(), &findings),
                other => {
                    let what = format!("the doctor gives no diagnosis: {other:?}");
                    Err(Violation { invariant: i58_true_findings::NAME, what })
                }
            };
            let Err(violation) = checked else { return Ok(()) };
            if is_last {
                self.describe();
                return Err(Failure::Liveness(violation));
            }
            self.run_for(DIAGNOSIS_PAUSE)?;
        }
    }

    fn ground_truth(&self) -> GroundTruth<'_> {
        let mut machines = BTreeMap::new();
        for id in self.world.node_ids() {
            let node = self.world.node(id);
            let machine = node.machine();
            let space = machine.device.space(Path::new("/data"));
            let state = MachineState {
                wall_ms: machine.clock.read_ms(self.world.now_us()),
                has_orphaned_files: machine
                    .disk
                    .files()
                    .iter()
                    .any(|(path, _)| path.starts_with("/data/orphaned")),
                is_filling: space.is_ok_and(|space| space.free_bytes <= space.total_bytes / 2),
                is_marked_slow: node.inspect().is_some_and(|node| node.image().is_slow(BrokerId(id))),
            };
            machines.insert(id, state);
        }
        let has_producer_churn = self.world.client_names().iter().any(|name| &**name == "churn");
        GroundTruth { views: self.world.views(), machines, has_producer_churn }
    }

    /// Steps until the auditor has the response, and calls `observe` before and after each step.
    fn ask(&mut self, question: Question, mut observe: impl FnMut(&Self)) -> Result<Response, Failure> {
        self.auditor.ask(question);
        let mut response = None;
        self.until(2 * PATIENCE, "the auditor did not respond", |harness| {
            observe(harness);
            response = harness.auditor.take_response();
            if response.is_some() { Ok(()) } else { Err("its call is under way".to_owned()) }
        })?;
        Ok(response.expect("the wait has ended with it"))
    }
}
