//! The task that keeps the offsets of the groups that this node coordinates equal on both sides of one link.

use super::exchange::{Comparison, Exchange, GROUPS_AT_ONCE, Purpose, SyncError, in_time};
use super::gate::OffsetGate;
use super::remote_offsets::{has_copies, named_groups};
use super::requests;
use crate::link::Links;
use crate::link::remote::Target;
use crate::link::tracker::GroupProgress;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::groups::{NoteChanges, OffsetCopy, has_run_here};
use strandline_metadata::Image;
use strandline_metadata::links::{LinkKind, LinkNote, LinkState};
use tokio::time::{Instant, sleep_until};

/// Interval between two rounds over all groups, and the shortest pause after a long round.
const ROUND: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// Interval at which the remote groups are listed, and their members counted.
const COUNT_INTERVAL_MS: u64 = 5_000;
/// Key of this task's problem in the tracker.
const PROBLEM: &str = "groups";

/// The state that this node keeps for one group.
#[derive(Default)]
struct FollowedGroup {
    progress: GroupProgress,
    /// Its remote offsets have been read.
    is_read: bool,
    /// It runs remotely, and its offsets were unchanged at the last look.
    is_idle: bool,
    /// The link's user may not read it.
    is_denied: bool,
    /// It has run locally, and has newer remote commits.
    is_overtaken: bool,
}

struct OffsetSync {
    links: Arc<Links>,
    groups: BTreeMap<Arc<str>, FollowedGroup>,
    /// The remote groups, as last listed.
    listed: BTreeSet<Arc<str>>,
    /// The reason why that list lacks the groups of some broker.
    listing: Result<(), SyncError>,
    count_at_ms: u64,
    gate: OffsetGate,
}

/// Runs until it is dropped.
pub async fn run(links: Arc<Links>, link: Arc<str>) {
    let mut sync = OffsetSync {
        links,
        groups: BTreeMap::new(),
        listed: BTreeSet::new(),
        listing: Ok(()),
        count_at_ms: 0,
        gate: OffsetGate::default(),
    };
    loop {
        let start = Instant::now();
        let problem = sync.round(&link).await.err();
        let tracker = &sync.links.tracker;
        tracker.set_problem(
            &link,
            PROBLEM,
            problem.map(|why| format!("cannot list the groups there: {why}")),
        );
        let groups = sync.groups.iter().map(|(name, group)| (name.clone(), group.progress.clone()));
        tracker.set_groups(&link, groups);
        sleep_until((start + ROUND).max(Instant::now() + PAUSE_MIN)).await;
    }
}

impl OffsetSync {
    async fn round(&mut self, link: &str) -> Result<(), SyncError> {
        let links = self.links.clone();
        let Ok(exchange) = Exchange::new(&links, link) else { return Ok(()) };
        if !links.arrivals.has_groups(&exchange.image, &exchange.link) {
            (self.groups, self.gate, self.count_at_ms) = Default::default();
            self.tell_arrivals(&exchange);
            self.remove_unused_notes(&exchange).await;
            return Ok(());
        }
        let counts = links.context.now_ms() >= self.count_at_ms;
        let reached = if exchange.link.paused { Ok(true) } else { self.reach(&exchange, counts).await };
        self.choose_groups(&exchange);
        let takes_many = reached?;
        if exchange.link.paused {
            return Ok(());
        }
        // Groups that cost a request each, and are unlikely to have changed, are read less often.
        let is_due = |group: &FollowedGroup| counts || !group.is_denied && (takes_many || !group.is_idle);
        let due = self
            .groups
            .iter()
            .filter(|(name, group)| is_due(group) || has_run_here(&exchange.image, &exchange.link, name));
        let due: Vec<_> = due.map(|(name, _)| name.clone()).collect();
        self.follow(link, &due, if counts { Purpose::Count } else { Purpose::Follow }).await;
        self.tell_arrivals(&exchange);
        if counts {
            self.remove_unused_notes(&exchange).await;
            self.count_at_ms = links.context.now_ms() + COUNT_INTERVAL_MS;
        }
        self.listing.clone()
    }

    /// Checks that some broker responds, so that not each group has to find out. With `lists`, lists the remote groups.
    /// Returns whether one request can read many groups.
    async fn reach(&mut self, exchange: &Exchange<'_>, lists: bool) -> Result<bool, SyncError> {
        let Exchange { remote, image, link, .. } = exchange;
        in_time(remote.metadata(Some(&[]))).await?;
        let own = Some(self.links.context.id);
        let is_wanted = |group: &str| link.groups.matches(group) && image.coordinator(group) == own;
        // A switch must not wait for a new group.
        if lists
            || link.kind == LinkKind::Strandline
                && image.links.topics_of(&link.name).any(|(_, topic)| topic.state == LinkState::Closing)
        {
            (self.listed, self.listing) = requests::list(remote, is_wanted).await;
        }
        requests::takes_many_groups(remote, Target::Any).await
    }

    /// Exchanges the offsets of these groups.
    async fn follow(&mut self, link: &str, names: &[Arc<str>], purpose: Purpose) {
        let links = self.links.clone();
        let mut copies = Vec::new();
        let began_ms = links.context.now_ms();
        let mut sent = Vec::new();
        for part in names.chunks(GROUPS_AT_ONCE) {
            // Each part begins with the newest image, because a round may be long.
            let Ok(exchange) = Exchange::new(&links, link) else { return };
            let mut calls = Vec::new();
            for (name, compared) in part.iter().zip(exchange.compare(part, purpose).await) {
                self.groups.entry(name.clone()).or_default().see(&compared, purpose);
                calls.push(send(&exchange, compared));
            }
            for (name, (outcome, copy)) in part.iter().zip(join_all(calls).await) {
                match copy {
                    Some(copy) => {
                        copies.push((name.clone(), copy));
                        sent.push(outcome);
                    }
                    None => self.groups.entry(name.clone()).or_default().note(outcome, began_ms),
                }
            }
        }
        let Ok(exchange) = Exchange::new(&links, link) else { return };
        let copied = exchange.copy(&mut self.gate, &mut copies).await;
        for (((name, _), sent), copied) in copies.into_iter().zip(sent).zip(copied) {
            self.groups.entry(name).or_default().note(sent.and(copied), began_ms);
        }
    }

    fn tell_arrivals(&self, Exchange { image, link, .. }: &Exchange<'_>) {
        let unread =
            self.listed.iter().filter(|name| self.groups.get(*name).is_some_and(|group| !group.is_read));
        let overtaken =
            self.groups.iter().filter(|(name, group)| group.is_overtaken && image.is_group_in_use(name));
        self.links.arrivals.of_link(image, link, |known| {
            known.unread = unread.cloned().collect();
            known.overtaken =
                overtaken.map(|(name, _)| (name.clone(), known.overtaken.remove(name).flatten())).collect();
        });
    }

    /// Removes the notes of this node's groups that the link no longer follows.
    async fn remove_unused_notes(&self, exchange: &Exchange<'_>) {
        let Exchange { image, link, .. } = exchange;
        let is_unused = |note: &&LinkNote| {
            matches!(note, LinkNote::Offset { group, .. }
                if !self.groups.contains_key(group) && image.coordinator(group) == Some(self.links.context.id))
        };
        let remove = image.links.notes_of(&link.name).filter(is_unused).cloned().collect();
        if let Err(error) = exchange.alter_notes(NoteChanges { add: Vec::new(), remove }).await {
            tracing::debug!(link = %link.name, %error, "cannot remove the notes of groups yet");
        }
    }

    /// Follows the groups that are listed remotely, are named by the link, have run locally, or have offsets that came
    /// from the remote cluster.
    fn choose_groups(&mut self, exchange: &Exchange<'_>) {
        let Exchange { image, link, .. } = exchange;
        let own = Some(self.links.context.id);
        let is_own = |group: &&Arc<str>| link.groups.matches(group) && image.coordinator(group) == own;
        let is_shared =
            |group: &&Arc<str>| has_run_here(image, link, group) || has_copies(image, link, group);
        let known = self.listed.iter().chain(image.links.groups_here(&link.name));
        let known = known.chain(named_groups(image, link)).filter(is_own);
        let names: BTreeSet<&Arc<str>> =
            known.chain(image.groups_with_offsets().filter(is_own).filter(is_shared)).collect();
        self.groups.retain(|name, _| names.contains(name));
        for name in names {
            self.groups.entry(name.clone()).or_default().progress.local_members = local_members(image, name);
        }
    }
}

/// Sends a group's newest offsets to the remote cluster, and stores the comparison. Returns the outcome and the offsets
/// to copy from it.
async fn send(
    exchange: &Exchange<'_>,
    compared: Result<Comparison, SyncError>,
) -> (Result<(), SyncError>, Option<OffsetCopy>) {
    let mut compared = match compared {
        Ok(compared) => compared,
        Err(why) => return (Err(why), None),
    };
    let sent = exchange.send(&mut compared).await;
    match exchange.record(&compared).await {
        Err(error) => (Err(error.into()), None),
        Ok(()) if exchange.may_copy(&compared) => (sent, Some(compared.copy)),
        Ok(()) if compared.merge.newer_remote.is_empty() => (sent, None),
        Ok(()) => (sent.and(Err(SyncError::RemoteIsNewer)), None),
    }
}

impl FollowedGroup {
    fn see(&mut self, compared: &Result<Comparison, SyncError>, purpose: Purpose) {
        let counted = compared.as_ref().ok().and_then(|compared| compared.remote_members);
        if counted.is_some() || purpose == Purpose::Count {
            self.progress.remote_members = counted;
        }
        self.is_read |= compared.is_ok();
        self.is_overtaken = compared.as_ref().is_ok_and(|one| !one.merge.newer_remote.is_empty());
        self.is_denied = matches!(compared, Err(SyncError::Remote(error)) if error.is_denied());
        self.is_idle =
            self.progress.remote_members == Some(0) && compared.as_ref().is_ok_and(|one| one.copy.is_empty());
    }

    /// Notes the outcome of an exchange that began at `now_ms`.
    fn note(&mut self, outcome: Result<(), SyncError>, now_ms: u64) {
        if outcome.is_ok() {
            self.progress.synced_at_ms = Some(now_ms);
        }
        // A busy group is often a little ahead of the copy. The time of the last match shows if that lasts.
        self.progress.problem = outcome
            .err()
            .filter(|why| !matches!(why, SyncError::Behind | SyncError::Missing))
            .map(|why| why.to_string());
    }
}

fn local_members(image: &Image, group: &str) -> u32 {
    let classic = image.groups.get(group).map_or(0, |group| group.members.len());
    let consumers = image.consumer_groups.get(group).map_or(0, |group| group.members.len());
    u32::try_from(classic + consumers).unwrap_or(u32::MAX)
}
