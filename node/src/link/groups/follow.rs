//! The task that keeps the offsets of the groups that this node coordinates equal on both sides of one link.

use super::exchange::{Exchange, Unequal, in_time};
use super::there;
use crate::group::coordinator;
use crate::link::Links;
use crate::link::board::GroupProgress;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::groups::Positions;
use strandline_metadata::Image;
use strandline_metadata::links::LinkKind;
use tokio::time::{Instant, sleep_until};

/// Interval between two rounds over all groups, and the shortest pause after a long round.
const ROUND: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// Interval at which the groups there are listed, and their members counted.
const COUNT_INTERVAL_MS: u64 = 5_000;
/// Groups whose requests are under way at once.
const GROUPS_AT_ONCE: usize = 64;
/// Time without members and commits after which a group leaves the closed side of a mirror.
const IDLE_MS: u64 = 10_000;
/// Key of this task's problem on the board.
const PROBLEM: &str = "groups";

/// This node's memory of one group.
#[derive(Default)]
struct Followed {
    progress: GroupProgress,
    /// The offsets that the other side has accepted since the group came here.
    sent: Positions,
    /// Time at which the group was last seen in use here.
    used_at_ms: Option<u64>,
}

struct Follower {
    links: Arc<Links>,
    groups: BTreeMap<Arc<str>, Followed>,
    /// The groups there, as last listed.
    listed: BTreeSet<Arc<str>>,
    /// The reason why that list lacks the groups of some broker.
    listing: Result<(), Unequal>,
    count_at_ms: u64,
}

/// Runs until it is dropped.
pub async fn run(links: Arc<Links>, link: Arc<str>) {
    let mut follower =
        Follower { links, groups: BTreeMap::new(), listed: BTreeSet::new(), listing: Ok(()), count_at_ms: 0 };
    loop {
        let start = Instant::now();
        let problem = follower.round(&link).await.err();
        let board = &follower.links.board;
        board.set_problem(&link, PROBLEM, problem.map(|why| format!("cannot list the groups there: {why}")));
        let groups = follower.groups.iter().map(|(name, group)| (name.clone(), group.progress.clone()));
        board.set_groups(&link, groups);
        sleep_until((start + ROUND).max(Instant::now() + PAUSE_MIN)).await;
    }
}

impl Follower {
    async fn round(&mut self, link: &str) -> Result<(), Unequal> {
        let links = self.links.clone();
        let Ok(exchange) = Exchange::new(&links, link) else { return Ok(()) };
        if !links.arrivals.has_groups(&exchange.image, &exchange.link) {
            self.groups.clear();
            return Ok(());
        }
        let counts = links.context.now_ms() >= self.count_at_ms;
        let reached = if exchange.link.paused { Ok(()) } else { self.reach(&exchange, counts).await };
        self.choose_groups(&exchange);
        reached?;
        if exchange.link.paused {
            return Ok(());
        }
        let mut groups: Vec<_> = self.groups.iter_mut().collect();
        for part in groups.chunks_mut(GROUPS_AT_ONCE) {
            // Each part begins with the newest image, because a round may be long.
            let Ok(exchange) = Exchange::new(&links, link) else { return Ok(()) };
            follow(&exchange, part, counts, links.context.now_ms()).await;
        }
        if counts {
            self.count_at_ms = links.context.now_ms() + COUNT_INTERVAL_MS;
        }
        self.listing.clone()
    }

    /// Checks that some broker answers, so that not each group has to find out. With `lists`, lists the groups there.
    async fn reach(&mut self, exchange: &Exchange<'_>, lists: bool) -> Result<(), Unequal> {
        let Exchange { remote, image, link, .. } = exchange;
        let brokers: Vec<i32> = in_time(remote.metadata(Some(&[]))).await?.brokers.into_keys().collect();
        let own = Some(self.links.context.id);
        let is_wanted = |group: &str| link.groups.matches(group) && coordinator(image, group) == own;
        if lists {
            (self.listed, self.listing) = there::list(remote, &brokers, is_wanted).await;
        }
        Ok(())
    }

    /// Follows the groups that are listed there, have moved here, or have offsets that came from there.
    fn choose_groups(&mut self, exchange: &Exchange<'_>) {
        let Exchange { image, link, .. } = exchange;
        let own = Some(self.links.context.id);
        let is_own = |group: &&Arc<str>| link.groups.matches(group) && coordinator(image, group) == own;
        let has_copies = |group: &&Arc<str>| {
            let mut offsets = image.group_offsets(group);
            offsets.any(|(tp, offset)| {
                offset.origin.is_copied() && image.links.shares_offsets(&link.name, tp.topic)
            })
        };
        let known = self.listed.iter().chain(image.links.groups_here(&link.name)).filter(is_own);
        let names: BTreeSet<&Arc<str>> =
            known.chain(image.groups_with_offsets().filter(is_own).filter(has_copies)).collect();
        self.groups.retain(|name, _| names.contains(name));
        for name in names {
            self.groups.entry(name.clone()).or_default().progress.members_here = members_here(image, name);
        }
    }
}

/// Exchanges the offsets of some groups. `counts`: their members there are counted too.
async fn follow(
    exchange: &Exchange<'_>,
    groups: &mut [(&Arc<str>, &mut Followed)],
    counts: bool,
    now_ms: u64,
) {
    let Exchange { image, link, .. } = exchange;
    let (mut names, mut copied, mut sends) = (Vec::new(), Vec::new(), Vec::new());
    for (name, group) in groups.iter_mut() {
        if image.links.runs_here(&link.name, name) || image.is_group_in_use(name) {
            sends.push(group.send(exchange, name, now_ms));
        } else {
            (group.sent, group.used_at_ms) = (Positions::new(), None);
            names.push(Arc::clone(name));
            copied.push(group);
        }
    }
    let (outcomes, _) = futures::join!(exchange.copy(&names, false), join_all(sends));
    copied.into_iter().zip(outcomes).for_each(|(group, outcome)| group.note(outcome, now_ms));
    if counts {
        let mut calls = Vec::new();
        for (name, group) in groups.iter_mut() {
            calls.push(group.count_members(exchange, name));
        }
        join_all(calls).await;
    }
}

impl Followed {
    async fn count_members(&mut self, exchange: &Exchange<'_>, name: &str) {
        self.progress.members_there = in_time(there::members(&exchange.remote, name)).await.ok();
    }

    async fn send(&mut self, exchange: &Exchange<'_>, name: &Arc<str>, now_ms: u64) {
        // The members that the group had there before it moved are no problem.
        if self.progress.members_there.is_some_and(|members| members > 0) {
            self.count_members(exchange, name).await;
        }
        let before = self.sent.clone();
        let mut outcome = exchange.send(name, &mut self.sent).await;
        let is_in_use = exchange.image.is_group_in_use(name);
        if is_in_use || self.sent != before {
            self.used_at_ms = None;
        }
        let is_idle = now_ms >= *self.used_at_ms.get_or_insert(now_ms) + IDLE_MS;
        let is_sent = outcome.is_ok();
        if is_sent && self.progress.members_there.is_some_and(|members| members > 0) {
            outcome = Err(exchange.members_there(name));
        }
        // The open side of a mirror does not take groups over. Without this, its offsets would never come here again.
        let has_left = outcome == Err(Unequal::MembersThere) || is_sent && is_idle;
        if exchange.link.kind == LinkKind::Strandline && has_left {
            outcome = exchange.move_group(name, false).await.map_err(Unequal::Here);
        }
        self.note(outcome, now_ms);
    }

    /// Notes the outcome of an exchange that began at `now_ms`.
    fn note(&mut self, outcome: Result<(), Unequal>, now_ms: u64) {
        if outcome.is_ok() {
            self.progress.synced_at_ms = Some(now_ms);
        }
        // A busy group is often a little ahead of the copy. The time of the last match shows if that lasts.
        self.progress.problem = outcome
            .err()
            .filter(|why| !matches!(why, Unequal::Behind | Unequal::Missing))
            .map(|why| why.to_string());
    }
}

fn members_here(image: &Image, group: &str) -> u32 {
    let classic = image.groups.get(group).map_or(0, |group| group.members.len());
    let consumers = image.consumer_groups.get(group).map_or(0, |group| group.members.len());
    u32::try_from(classic + consumers).unwrap_or(u32::MAX)
}
