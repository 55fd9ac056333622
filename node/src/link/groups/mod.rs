//! Consumer groups across a link. A group runs on one side, and its offsets are copied to the other.
//!
//! ```text
//!   runs there ── first join or commit here (Links::take_group) ──► runs here
//!       ▲                                                               │
//!       └──── Links::return_group; in a mirror also when it is idle ────┘
//! ```

mod exchange;
mod follow;
mod there;

pub(super) use follow::run;

use super::Links;
use crate::error::ServeError;
use exchange::{Exchange, Unequal};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_core::link::groups::Positions;
use strandline_metadata::links::{Link, LinkKind};
use strandline_metadata::machine::check_group_id;
use strandline_metadata::{Image, Rejection};
use tokio::time::{Instant, sleep, timeout_at};

/// Time for which a group that moves waits for its newest offsets. After it, the last known ones count.
const MOVE_DEADLINE: Duration = Duration::from_secs(5);
/// Pause between two attempts within that time.
const RETRY: Duration = Duration::from_millis(100);

/// State that the requests of arriving groups share.
#[derive(Default)]
pub struct Arrivals {
    /// A lock for each group that is moving, so that one of its members does the work. The requests under way bound it.
    moving: Mutex<BTreeMap<Arc<str>, Weak<tokio::sync::Mutex<()>>>>,
    /// The links that pull a topic, so that a commit need not look at every topic.
    pulling: Mutex<(strandline_metadata::links::Links, BTreeSet<Arc<str>>)>,
}

impl Arrivals {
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
    /// Makes a group run here, with its newest offsets from there. Call it before a join or a commit. Returns at once
    /// if the group has moved already or belongs to no link.
    pub async fn take_group(&self, image: &Image, group: &str) -> Result<(), ServeError> {
        // The caller refuses an invalid id.
        if image.links.is_empty() || check_group_id(group).is_err() {
            return Ok(());
        }
        let group: Arc<str> = group.into();
        let must_move = |link: &&Arc<Link>| {
            link.groups.matches(&group)
                && !image.links.runs_here(&link.name, &group)
                && self.arrivals.has_groups(image, link)
        };
        let links: Vec<Arc<str>> =
            image.links.iter().filter(must_move).map(|link| link.name.clone()).collect();
        for link in links {
            // Boxed, so that other requests do not carry this future.
            Box::pin(self.move_here(&link, &group)).await?;
        }
        Ok(())
    }

    async fn move_here(&self, link: &Arc<str>, group: &Arc<str>) -> Result<(), ServeError> {
        let deadline = Instant::now() + MOVE_DEADLINE;
        let lock = self.arrivals.lock_of(group);
        let busy =
            |_| ServeError::ClusterNotReady(format!("group '{group}' is still moving here; try again"));
        let _turn = timeout_at(deadline + MOVE_DEADLINE, lock.lock()).await.map_err(busy)?;
        let mut outcome = Err(Unequal::NoAnswer);
        let exchange = loop {
            let Ok(exchange) = Exchange::new(self, link) else { return Ok(()) };
            if exchange.image.links.runs_here(link, group) {
                return Ok(());
            }
            // Members that are here already have their positions.
            if exchange.image.is_group_in_use(group) {
                outcome = Ok(());
            } else if let Ok(mut copied) =
                timeout_at(deadline, exchange.copy(std::slice::from_ref(group), true)).await
            {
                outcome = match copied.pop() {
                    // A failure to ask again does not bring the offset that is missing.
                    Some(Err(Unequal::NoAnswer | Unequal::Remote(_))) if outcome == Err(Unequal::Missing) => {
                        outcome
                    }
                    newest => newest.unwrap_or(outcome),
                };
            }
            // A paused link still fetches the offsets, but its copy will not catch up with them.
            let is_final = exchange.link.paused && outcome == Err(Unequal::Behind)
                || matches!(&outcome, Err(Unequal::Remote(error)) if error.is_denied());
            if outcome.is_ok() || is_final || Instant::now() + RETRY >= deadline {
                break exchange;
            }
            sleep(RETRY).await;
        };
        // No offset is copied after the move, so the client must ask again.
        if let Err(why @ Unequal::Missing) = &outcome {
            return Err(ServeError::ClusterNotReady(format!(
                "group '{group}' cannot move here: {why}; try again"
            )));
        }
        match exchange.move_group(group, true).await {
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

    /// Lets a group without members here run there again, after its last offsets have arrived there.
    pub async fn return_group(&self, link: &str, group: &str) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let (group, deadline): (Arc<str>, _) = (group.into(), Instant::now() + MOVE_DEADLINE);
        let exchange = Exchange::new(self, link)?;
        if exchange.image.is_group_in_use(&group) {
            return Err(ServeError::LinkRefused(format!(
                "group '{group}' has members or an open transaction on this cluster; stop its consumers here first"
            )));
        }
        if !exchange.image.links.runs_here(&exchange.link.name, &group) {
            return Ok(());
        }
        let mut sent = Positions::new();
        loop {
            let is_last = Instant::now() + RETRY >= deadline;
            let failure = |why: Unequal| format!("cannot send the offsets of group '{group}' back: {why}");
            match exchange.send(&group, &mut sent).await {
                // Its members there have their positions already.
                Ok(()) | Err(Unequal::MembersThere) => break,
                Err(Unequal::Behind) if is_last => {
                    tracing::warn!(link, %group, "the group returns before all of its records; it will read some again");
                    break;
                }
                Err(Unequal::Remote(error)) if error.is_denied() => {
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
}
