//! The task that asks the voters for their log ends, for as long as this node is restricted.

use super::rule::Reports;
use super::{LossStatus, RestartComparison, merge};
use crate::handle::Inner;
use crate::loss::{FormerEnd, FormerLogCertainty, Loss, NOBODY};
use crate::network::{RESPONSE_DEADLINE, TrafficClass, encode};
use crate::types::Vote;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::VoteRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time for which a restarted node without signs of a loss waits for a silent voter, and then for the election of the
/// most complete one.
const RESTART_WAIT: Duration = Duration::from_secs(5);
/// Longer than a slow round trip. A silent voter delays the next round by as much.
pub const CALL_DEADLINE: Duration = Duration::from_millis(2_500);
/// Pause between two rounds of requests.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// The same once the node has waited for [`RESTART_WAIT`].
const ASK_AGAIN_LATER: Duration = Duration::from_millis(250);

/// Runs until Raft stops.
pub async fn run(inner: Arc<Inner>) {
    let saved = inner.restrict(|state| state.loss.as_ref().map(|loss| loss.end));
    let mut task = Task { inner, saved, addresses: BTreeMap::new() };
    let mut began = Instant::now();
    loop {
        task.save_loss();
        let offer = task.inner.comparison.state.lock().offer.take();
        if let Some(offer) = offer {
            merge::accept(&task.inner, offer).await;
        }
        if task.is_asking() {
            task.round().await;
            tokio::time::sleep(if began.elapsed() < RESTART_WAIT { ASK_AGAIN } else { ASK_AGAIN_LATER })
                .await;
        } else {
            task.inner.comparison.changed.notified().await;
            began = Instant::now();
        }
    }
}

struct Task {
    inner: Arc<Inner>,
    /// The former end in the file `lost`, which only this task writes.
    saved: Option<FormerEnd>,
    /// The members in the last round's newest configuration.
    addresses: BTreeMap<u64, String>,
}

impl Task {
    fn is_asking(&self) -> bool {
        let state = self.inner.comparison.state.lock();
        !state.is_held && (state.restart.is_some() || state.loss.is_some())
    }

    /// Asks all voters, and decides after each response, so that a silent one delays only what depends on it.
    async fn round(&mut self) {
        let inner = self.inner.clone();
        let mut reports = Reports { members: [(inner.id, inner.log_report())].into(), ..Reports::default() };
        let mut targets = BTreeMap::new();
        if inner.comparison.has_loss() {
            // The configuration may be lost too.
            targets.extend(inner.peers.learnt_addresses());
        }
        targets.extend(voter_addresses(&reports));
        targets.extend(std::mem::take(&mut self.addresses));
        targets.remove(&inner.id);
        let ask = |(id, address): (u64, String)| {
            let mut client = inner.peers.client(id, &address, TrafficClass::Urgent);
            let request = inner.peers.message(id, encode(&inner.config.cluster));
            async move { (id, tokio::time::timeout(CALL_DEADLINE, client.report_log(request)).await) }
        };
        let mut calls: FuturesUnordered<_> = targets.into_iter().map(ask).collect();
        loop {
            // An old configuration of one voter must not decide before the others were heard.
            if calls.is_empty() || reports.members.len() > 1 {
                self.decide(&mut reports).await;
            }
            if !self.is_asking() {
                return;
            }
            let Some((id, response)) = calls.next().await else { break };
            match response {
                Ok(Ok(response)) => {
                    let report = postcard::from_bytes(&response.get_ref().body).ok();
                    reports.members.extend(report.map(|report| (id, report)));
                }
                Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
                    reports.outdated.insert(id);
                }
                Ok(Err(status)) => inner.peers.note_failure(id, &status),
                Err(_) => {}
            }
        }
        self.addresses = voter_addresses(&reports);
        self.look_for_copy(&reports).await;
    }

    async fn decide(&mut self, reports: &mut Reports) {
        let inner = self.inner.clone();
        let former = inner.comparison.state.lock().loss.as_ref().map(|loss| loss.end);
        reports.members.insert(inner.id, inner.log_report());
        if let Some(former) = former
            && let Some(sufficient) = reports.sufficient_end()
        {
            let term = reports.voters().map(|(_, report)| report.term).max().unwrap_or(0);
            let is_better = match former.certainty {
                FormerLogCertainty::Exact => sufficient.last < former.last,
                _ => close_term(&inner, term).await,
            };
            let mut state = inner.comparison.state.lock();
            if let Some(loss) = state.loss.as_mut().filter(|loss| is_better && loss.end == former) {
                loss.end = sufficient;
            }
        }
        let last = inner.log.last();
        let has_all = former.is_some() && inner.comparison.state.lock().loss_allows(last);
        let is_durable = has_all
            && matches!(tokio::time::timeout(RESPONSE_DEADLINE, inner.log.flushed()).await, Ok(Ok(())));
        inner.restrict(|state| {
            if is_durable && state.loss_allows(last) {
                tracing::info!("this node has all committed metadata again");
                (state.loss, state.status) = (None, LossStatus::InProgress);
            }
            if let Some(restart) = &mut state.restart {
                restart.compare(reports);
            }
            if state.may_elect(last) {
                state.restart = None;
            }
        });
        self.save_loss();
    }

    /// Notes what a node with a loss waits for. If no voter has a sufficient log, it helps to build one.
    async fn look_for_copy(&self, reports: &Reports) {
        let best = reports.most_complete();
        {
            let mut state = self.inner.comparison.state.lock();
            if state.loss_allows(best.and_then(|(_, last)| last)) {
                state.status = LossStatus::InProgress;
                return;
            }
            let silent = reports.silent();
            state.status = if silent.is_empty() { LossStatus::NoCopy } else { LossStatus::WaitsFor(silent) };
        }
        if let Some((id, last)) = best.filter(|_| !reports.has_leader())
            && let Some(address) = self.addresses.get(&id)
        {
            merge::offer(&self.inner, id, address, last).await;
        }
    }

    /// Brings the file `lost` up to date. On a full disk, the next round tries again.
    fn save_loss(&mut self) {
        let loss = {
            let state = self.inner.comparison.state.lock();
            if state.loss.as_ref().map(|loss| loss.end) == self.saved {
                return;
            }
            state.loss.clone()
        };
        let disk = &*self.inner.disk;
        let dir = self.inner.config.dir.join("log");
        match loss.as_ref().map_or_else(|| Loss::remove(disk, &dir), |loss| loss.write(disk, &dir)) {
            Ok(()) => self.saved = loss.map(|loss| loss.end),
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {}
            Err(error) => self.inner.tasks.fail(format!("cannot record the loss of metadata: {error}")),
        }
    }
}

impl RestartComparison {
    fn compare(&mut self, reports: &Reports) {
        let now = Instant::now();
        if !self.is_compared {
            self.committed =
                reports.voters().map(|(_, report)| report.committed).fold(self.committed, Option::max);
            self.longest = self.longest.max(reports.most_complete().and_then(|(_, last)| last));
            if reports.silent().is_subset(&reports.outdated) {
                (self.is_compared, self.deadline) = (true, None);
            }
        }
        let is_late = now >= *self.deadline.get_or_insert(now + RESTART_WAIT);
        if is_late && !self.is_compared {
            tracing::warn!(silent = ?reports.silent(), "electing a metadata leader without the logs of some voters");
        }
        if is_late || reports.has_leader() {
            (self.is_compared, self.longest) = (true, None);
        }
    }
}

fn voter_addresses(reports: &Reports) -> BTreeMap<u64, String> {
    let membership = reports.membership();
    membership.voter_ids().filter_map(|id| Some((id, membership.get_node(&id)?.addr.clone()))).collect()
}

/// Makes this node refuse candidates up to `term` and leaders before it, durably. Returns whether it does.
pub async fn close_term(inner: &Inner, term: u64) -> bool {
    if inner.log.term() < term {
        // Naming the present vote ends its lease.
        let request = VoteRequest {
            vote: Vote::new(term, NOBODY),
            last_log_id: inner.log.last(),
            leadership_transfer_from: inner.log.vote(),
        };
        // The vote in the log shows the outcome.
        let _ = inner.raft.vote(request).await;
    }
    inner.log.term() >= term && inner.log.flushed().await.is_ok()
}
