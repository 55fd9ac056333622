//! Consumer groups across a link. A group runs on one side, and its offsets are copied to the other.
//!
//! ```text
//!   runs remotely ── first local join or commit (Links::take_group) ──► runs locally
//!       ▲                                                                   │
//!       └───── remote members or a newer commit; Links::return_group ───────┘
//! ```
//!
//! The group's coordinator exchanges the offsets once a second. One request reads up to 256 groups of a coordinator
//! (KIP-709). Before Kafka 3.0 each group takes a request, so idle ones are read only every five seconds.
//!
//! The first join or commit, also within a transaction, waits until the group has its newest offsets and the copy has
//! reached them. After the deadline, the last known ones count, and the node logs a warning. If a partition is then
//! known to have a remote offset and no local one, the request fails with an error that clients retry. A paused link
//! fetches the offsets too, but does not wait for the copy. Requests that only read change nothing.
//!
//! A group that is listed remotely, and whose offsets were never read, is refused likewise. Refusing every group
//! without copied offsets would lock out all new groups while the other side is down.
//!
//! A new member waits for dead ones if the group has newer remote commits, because Kafka Streams stops without leaving
//! its group. A heartbeat of any member ends the wait.
//!
//! While a group runs remotely, its offsets, resets and deletions are proposed locally with `CopyOffsets`. While it
//! runs locally, they are committed remotely without membership. It returns only when it has no local members, or by an
//! operator's order. In a mirror, every group belongs to the open side, which exchanges nothing.

mod differences;
mod exchange;
mod follow;
mod gate;
pub(super) mod queues;
mod remote_offsets;
mod requests;

pub(super) use differences::differences;
pub(super) use follow::run;

use super::Links;
use super::remote::RemoteError;
use crate::error::ServeError;
use exchange::{Comparison, Exchange, Purpose, SyncError};
use gate::OffsetGate;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_core::link::groups::{arrival_notes, has_run_here};
use strandline_metadata::links::{Link, LinkKind};
use strandline_metadata::machine::check_group_id;
use strandline_metadata::{Image, Rejection};
use tokio::time::{Instant, sleep, timeout_at};

/// Time for which a group that moves waits for its newest offsets. After it, the last known ones count.
const MOVE_DEADLINE: Duration = Duration::from_secs(5);
/// Time for which a group that has moved already waits to learn whether it has run remotely since.
const RECHECK_DEADLINE: Duration = Duration::from_secs(2);
/// Time for which a heartbeat shows that a group has a live member.
const ALIVE_MS: u64 = 10_000;
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// State that the requests of arriving groups share.
#[derive(Default)]
pub struct GroupArrivals {
    /// A lock for each group that is moving, so that one of its members does the work. The requests under way bound it.
    moving: Mutex<BTreeMap<Arc<str>, Weak<tokio::sync::Mutex<()>>>>,
    /// The links that pull a topic, so that a commit need not look at every topic.
    pulling: Mutex<(strandline_metadata::links::Links, BTreeSet<Arc<str>>)>,
    /// By link.
    known: Mutex<BTreeMap<Arc<str>, RemoteKnowledge>>,
}

/// Findings about the other side of a link that arriving groups need too.
#[derive(Default)]
struct RemoteKnowledge {
    /// The listed groups whose offsets this node has never been able to read.
    unread: BTreeSet<Arc<str>>,
    /// The groups that have local members and newer remote commits, each with the time of its last heartbeat since.
    overtaken: BTreeMap<Arc<str>, Option<u64>>,
    /// The time at which each topic was first seen outside the primary's link.
    unlinked_since_ms: BTreeMap<String, u64>,
}

impl GroupArrivals {
    fn of_link<T>(&self, image: &Image, link: &Link, access: impl FnOnce(&mut RemoteKnowledge) -> T) -> T {
        let mut known = self.known.lock();
        known.retain(|name, _| image.links.get(name).is_some());
        access(known.entry(link.name.clone()).or_default())
    }

    /// Whether groups move across this link. Every group is at home on the open side of a mirror.
    fn has_groups(&self, image: &Image, link: &Link) -> bool {
        if link.kind == LinkKind::Kafka {
            return true;
        }
        let mut pulling = self.pulling.lock();
        if !pulling.0.topics.ptr_eq(&image.links.topics) {
            let topics = image.links.topics.values().filter(|topic| topic.state.pulls());
            *pulling = (image.links.clone(), topics.map(|topic| topic.link.clone()).collect());
        }
        pulling.1.contains(&link.name)
    }

    fn lock_of(&self, group: &Arc<str>) -> Arc<tokio::sync::Mutex<()>> {
        let mut moving = self.moving.lock();
        moving.retain(|_, lock| lock.strong_count() > 0);
        let lock = moving.get(group).and_then(Weak::upgrade).unwrap_or_default();
        moving.insert(group.clone(), Arc::downgrade(&lock));
        lock
    }
}

impl Links {
    /// Makes a group run locally, with its newest offsets from the remote cluster. Call it before a commit. Returns at
    /// once if the group has moved already or belongs to no link.
    pub async fn take_group(self: &Arc<Self>, image: &Image, group: &str) -> Result<(), ServeError> {
        self.take(image, group, false).await
    }

    /// Like [`Links::take_group`], before a new member joins. The group may have run remotely since the last round.
    pub async fn admit_member(self: &Arc<Self>, image: &Image, group: &str) -> Result<(), ServeError> {
        // Members that stop without leaving, as those of Kafka Streams do, keep newer offsets out until their sessions end.
        let now_ms = self.context.now_ms();
        let is_silent = |known: &mut RemoteKnowledge| {
            known
                .overtaken
                .get(group)
                .is_some_and(|heard_ms| heard_ms.is_none_or(|at_ms| now_ms > at_ms + ALIVE_MS))
        };
        if image.is_group_in_use(&group.into())
            && image.links.iter().any(|link| self.arrivals.of_link(image, link, is_silent))
        {
            return Err(ServeError::ClusterNotReady(format!(
                "group '{group}' has newer offsets on the other cluster, and gets them when the sessions of its \
                 former members here have ended; try again"
            )));
        }
        self.take(image, group, true).await
    }

    /// Notes that a member of the group is alive.
    pub fn note_heartbeat(&self, group: &str) {
        for known in self.arrivals.known.lock().values_mut() {
            if let Some(heard_ms) = known.overtaken.get_mut(group) {
                *heard_ms = Some(self.context.now_ms());
            }
        }
    }

    async fn take(self: &Arc<Self>, image: &Image, group: &str, is_join: bool) -> Result<(), ServeError> {
        // The caller refuses an invalid id.
        if image.links.is_empty() || check_group_id(group).is_err() {
            return Ok(());
        }
        let group: Arc<str> = group.into();
        let must_move = |link: &&Arc<Link>| {
            link.groups.matches(&group)
                && must_ask(image, &link.name, &group, is_join)
                && self.arrivals.has_groups(image, link)
        };
        let links: Vec<Arc<str>> =
            image.links.iter().filter(must_move).map(|link| link.name.clone()).collect();
        for link in links {
            // Boxed, so that other requests do not carry this future.
            Box::pin(self.move_to_local(&link, &group, is_join)).await?;
        }
        Ok(())
    }

    async fn move_to_local(
        self: &Arc<Self>,
        link: &Arc<str>,
        group: &Arc<str>,
        is_join: bool,
    ) -> Result<(), ServeError> {
        let deadline = Instant::now() + MOVE_DEADLINE;
        let recheck_deadline = Instant::now() + RECHECK_DEADLINE;
        let lock = self.arrivals.lock_of(group);
        let busy =
            |_| ServeError::ClusterNotReady(format!("group '{group}' is still moving here; try again"));
        let _turn = timeout_at(deadline + MOVE_DEADLINE, lock.lock()).await.map_err(busy)?;
        let mut outcome = Err(SyncError::NoResponse);
        let mut gate = OffsetGate::default();
        let mut is_read = false;
        loop {
            let Ok(exchange) = Exchange::new(self, link) else { return Ok(()) };
            if !must_ask(&exchange.image, link, group, is_join) {
                return Ok(());
            }
            // Members that have joined already have their positions.
            if exchange.image.is_group_in_use(group) {
                outcome = Ok(());
                break;
            }
            let runs_locally = exchange.image.links.runs_here(link, group);
            let until = if runs_locally { recheck_deadline } else { deadline };
            let compared = timeout_at(until, compare(&exchange, group, Purpose::Arrive)).await;
            let compared = compared.unwrap_or(Err(SyncError::NoResponse));
            if runs_locally
                && !compared.as_ref().is_ok_and(|compared| !compared.merge.newer_remote.is_empty())
            {
                return Ok(());
            }
            is_read |= compared.is_ok();
            // This stands if the time runs out during the copy.
            if compared.as_ref().is_ok_and(|compared| compared.copy.new_partitions().next().is_some()) {
                outcome = Err(SyncError::Missing);
            }
            let copied = async {
                let compared = compared?;
                if compared.merge.has_left {
                    exchange.record(&compared).await?;
                    self.context.metadata.linearize().await?;
                }
                let mut copies = [(group.clone(), compared.copy)];
                exchange.copy(&mut gate, &mut copies).await.remove(0)
            };
            outcome = match timeout_at(deadline, copied).await.unwrap_or(Err(SyncError::NoResponse)) {
                // A failure to ask again does not bring the offset that is missing.
                Err(SyncError::NoResponse | SyncError::Remote(_)) if outcome == Err(SyncError::Missing) => {
                    outcome
                }
                Err(SyncError::NoResponse) => outcome,
                newest => newest,
            };
            // A paused link still fetches the offsets, but its copy will not catch up with them.
            let is_final = exchange.link.paused && outcome == Err(SyncError::Behind)
                || matches!(&outcome, Err(SyncError::Remote(error)) if error.is_denied());
            if outcome.is_ok() || is_final || Instant::now() + RETRY >= deadline {
                break;
            }
            sleep(RETRY).await;
        }
        // The notes must have the copied offsets.
        self.context.metadata.linearize().await?;
        let Ok(exchange) = Exchange::new(self, link) else { return Ok(()) };
        // No offset is copied to a group with members, so the client must ask again.
        if let Err(why) = &outcome
            && (*why == SyncError::Missing || !is_read && is_unread(&exchange, group, why).await)
        {
            return Err(ServeError::ClusterNotReady(format!(
                "group '{group}' cannot move here without its offsets: {why}; try again, or exclude it from the link"
            )));
        }
        let moved = async {
            exchange.move_group(group, true).await?;
            exchange.alter_notes(arrival_notes(&exchange.image, &exchange.link, group)).await
        };
        match moved.await {
            // The link has ended meanwhile.
            Err(ServeError::Rejected(Rejection::Link(_))) => return Ok(()),
            moved => moved?,
        }
        match outcome {
            Ok(()) => tracing::info!(%link, %group, "the group runs on this cluster now"),
            Err(why) => tracing::warn!(%link, %group, %why,
                "the group runs on this cluster now, from its last known offsets; it may read records again"),
        }
        // The request that follows must see the copied offsets.
        self.context.metadata.linearize().await
    }

    /// Lets a group without local members run remotely again, after its last offsets have been sent.
    pub async fn return_group(self: &Arc<Self>, link: &str, group: &str) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let group: Arc<str> = group.into();
        let deadline = Instant::now() + MOVE_DEADLINE;
        let exchange = Exchange::new(self, link)?;
        if exchange.image.is_group_in_use(&group) {
            return Err(ServeError::LinkRefused(format!(
                "group '{group}' has members or an open transaction on this cluster; stop its consumers here first"
            )));
        }
        if exchange.image.share_group(&group).is_some() {
            let lacks = queues::differences(self, &exchange.link, &[], Some(&*group)).await;
            let mut lacks = lacks.map_err(|why| ServeError::OtherCluster(why.to_string()))?;
            return lacks.pop().map_or(Ok(()), |(_, lack)| Err(ServeError::LinkRefused(lack)));
        }
        if !has_run_here(&exchange.image, &exchange.link, &group) {
            return Ok(());
        }
        loop {
            let is_last = Instant::now() + RETRY >= deadline;
            let failure = |why: SyncError| format!("cannot send the offsets of group '{group}' back: {why}");
            match self.send_back(link, &group).await {
                Ok(()) => break,
                Err(why @ SyncError::RemoteMembers) if is_last => {
                    let why = failure(why);
                    return Err(ServeError::LinkRefused(format!(
                        "{why}; stop them, and try again when their sessions have ended"
                    )));
                }
                Err(why @ SyncError::SetBack) => {
                    tracing::warn!(link, %group, %why, "the group continues at its offsets on the other cluster");
                    break;
                }
                Err(SyncError::Behind) if is_last => {
                    tracing::warn!(link, %group, "the group returns before all of its records; it will read some again");
                    break;
                }
                Err(SyncError::Remote(error)) if error.is_denied() => {
                    let why = failure(error.into());
                    return Err(ServeError::LinkRefused(format!(
                        "{why}; allow the link's user to read the group"
                    )));
                }
                Err(why) if is_last => return Err(ServeError::OtherCluster(failure(why))),
                Err(_) => sleep(RETRY).await,
            }
        }
        exchange.move_group(&group, false).await
    }

    async fn send_back(self: &Arc<Self>, link: &str, group: &Arc<str>) -> Result<(), SyncError> {
        let exchange = Exchange::new(self, link).map_err(ServeError::from)?;
        if exchange.link.kind == LinkKind::Kafka && !exchange.link.way_back {
            return Ok(());
        }
        let mut compared = compare(&exchange, group, Purpose::Return).await?;
        let sent = exchange.send(&mut compared).await;
        exchange.alter_notes(compared.merge.note_changes()).await?;
        sent
    }
}

/// Whether a join or a commit must first look at the group's remote offsets.
fn must_ask(image: &Image, link: &Arc<str>, group: &Arc<str>, is_join: bool) -> bool {
    !image.links.runs_here(link, group) || is_join && !image.is_group_in_use(group)
}

async fn compare(
    exchange: &Exchange<'_>,
    group: &Arc<str>,
    purpose: Purpose,
) -> Result<Comparison, SyncError> {
    exchange.compare(std::slice::from_ref(group), purpose).await.remove(0)
}

/// Whether a group whose offsets cannot be read exists remotely, and has no local offsets. It would start as its
/// `auto.offset.reset` says. Other groups may start, so that new ones do not depend on the other cluster.
async fn is_unread(exchange: &Exchange<'_>, group: &Arc<str>, why: &SyncError) -> bool {
    let Exchange { links, image, link, remote } = exchange;
    if image.positions(group).any(|(tp, _)| image.links.shares_offsets(&link.name, tp.topic)) {
        return false;
    }
    let responds = matches!(why, SyncError::Remote(RemoteError::Code(_)));
    links.arrivals.of_link(image, link, |known| known.unread.contains(group))
        || responds && !requests::list(remote, |name| *name == **group).await.0.is_empty()
}
