//! Waiting for a link, with a line of progress and the reasons for a delay.

use super::{LinkName, Session, lacks, plural, status};
use crate::exit::{Exit, Failure};
use crate::output::human_bytes;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_client::links::{Lack, LackKind, LinkKind, LinkState, LinkStatus, LinkTopic};
use tokio::time::Instant;

/// Interval between two requests for the status.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// Time within which every node should know of a change. Until then, a response may show the state before it.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// Time within which the link should have removed its fence.
const UNFENCED_WITHIN: Duration = Duration::from_secs(30);
/// Time within which the link should have noticed that its fence locks it out.
const FENCE_TESTED_WITHIN: Duration = Duration::from_secs(3);
/// Time within which the old cluster should accept the offsets of groups. Members that have stopped without leaving, as
/// those of Kafka Streams do, refuse them until their sessions end: 45 s by default.
const OFFSETS_SENT_WITHIN: Duration = Duration::from_secs(60);
/// Time within which a new link should have listed the topics there.
const LISTED_WITHIN: Duration = Duration::from_secs(30);
/// Time without a new topic after which a new link is taken to have all of them.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

/// A change of topics that the nodes complete by themselves.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub via: LinkState,
    pub to: LinkState,
    /// The topics that the operator has named.
    pub named: &'a [String],
    /// Whether the order has asked for a fence that the link did not have.
    pub fence: bool,
}

/// Waits until the topics have completed a change, unless `no_wait`, and says so.
pub(super) async fn show_change(
    session: &Session,
    link: &str,
    topics: &[String],
    Change { via, to, named, fence }: Change<'_>,
    no_wait: bool,
) -> Result<(), Failure> {
    let count = plural(topics.len(), "topic");
    if no_wait {
        let document = json!({ "link": link, "topics": topics, "state": via.to_string() });
        return session
            .out
            .show(&document, || format!("{via}: {count}; `strandline migrate status` shows the rest"));
    }
    let mut as_expected = Instant::now();
    poll(session, link, |status, elapsed| {
        if fence && !status.fence && elapsed > KNOWN_WITHIN {
            let message =
                "the fence was lifted, because the link's own user could not write to the old cluster";
            return Err(Failure::new(Exit::Refused, message)
                .hint("make it a super user there, or cut over without --fence"));
        }
        let found = among(status, topics);
        let pending: Vec<_> = found.iter().copied().filter(|topic| topic.state != to).collect();
        if found.len() == topics.len() && pending.iter().all(|topic| topic.state == via) {
            as_expected = Instant::now();
        } else if as_expected.elapsed() > KNOWN_WITHIN && (status.fence || !fence) {
            return Err(Failure::new(
                Exit::Failure,
                "another command has changed or deleted a topic meanwhile",
            )
            .hint("`strandline migrate status` shows the states"));
        }
        status::check_running(session, pending.iter().copied())?;
        // Topics that were open already show no other sign of the fence.
        let is_fenced = !fence || status.fence && elapsed > FENCE_TESTED_WITHIN;
        Ok(pending.is_empty() && found.len() == topics.len() && is_fenced)
    })
    .await?;
    if to == LinkState::Copying {
        until_unfenced(session, link, topics).await?;
        let matters = |lack: &Lack| lack.there || matches!(lack.kind, LackKind::Offsets | LackKind::Unknown);
        let mut lacking = session.lacks(link, named, OFFSETS_SENT_WITHIN, matters).await?;
        for deleted in lacking.extract_if(.., |lack| lack.kind == LackKind::Deleted) {
            session.out.remark(&deleted.message);
        }
        lacks::refuse(
            &lacking,
            Exit::Warning,
            "the topics are copying, but the old cluster is not complete",
        )?;
    }
    session.out.show(&json!({ "link": link, "topics": topics, "state": to.to_string() }), || match to {
        LinkState::Open => format!("open: {count}; producers write here now"),
        _ => {
            format!("copying: {count}; the old cluster has every record, and producers can write there again")
        }
    })
}

/// Waits until the link has removed its fence from topics that are copying. A producer that meets the fence gives up.
async fn until_unfenced(session: &Session, link: &str, topics: &[String]) -> Result<(), Failure> {
    let last = poll(session, link, |status, elapsed| {
        match among(status, topics).into_iter().find(|topic| topic.fenced_there) {
            Some(topic) if elapsed > UNFENCED_WITHIN => {
                let message = format!(
                    "topic {} is copying, but the ACL that denies writes there may still be in place",
                    topic.name
                );
                Err(Failure::new(Exit::Warning, message).hint("`strandline migrate status` says why"))
            }
            fenced => Ok(fenced.is_none()),
        }
    });
    last.await.map(drop)
}

/// Waits until a link that was just started has its topics, and has copied the records that they had. A pause ends the
/// wait, and stopped partitions are not waited for.
pub(super) async fn for_first_pass(
    session: &Session,
    link: &str,
    no_wait: bool,
) -> Result<LinkStatus, Failure> {
    let mut copied = CaughtUpPartitions::default();
    let mut count = 0;
    let mut grown = Instant::now();
    poll(session, link, |status, elapsed| {
        if status.topics.len() != count {
            (count, grown) = (status.topics.len(), Instant::now());
        }
        let is_settled = grown.elapsed() >= if count == 0 { KNOWN_WITHIN } else { SETTLED_AFTER };
        let pulled = status.topics.iter().filter(|topic| topic.state == LinkState::Copying);
        Ok(no_wait || status.paused || (copied.has_all(pulled, elapsed) && is_settled && !status.listing))
    })
    .await
}

/// Waits until a link has listed the topics there, unless it is paused or that takes too long.
pub(super) async fn until_listed(session: &Session, link: &str) -> Result<LinkStatus, Failure> {
    poll(session, link, |status, elapsed| Ok(!status.listing || status.paused || elapsed > LISTED_WITHIN))
        .await
}

/// Waits until these topics are copying, and have the records that the other side had at the call.
pub(super) async fn until_copying(session: &Session, link: &str, topics: &[String]) -> Result<(), Failure> {
    let mut copied = CaughtUpPartitions::default();
    let last = poll(session, link, |status, elapsed| {
        let mut found = among(status, topics);
        found.retain(|topic| topic.state == LinkState::Copying);
        let has_begun = found.len() == topics.len() && found.iter().all(|topic| !topic.is_stopped());
        Ok(status.paused || (copied.has_all(found, elapsed) && (has_begun || elapsed > KNOWN_WITHIN)))
    });
    status::check_running(session, among(&last.await?, topics))
}

/// Waits until the copies, on whichever side, have all records that were written before the call.
pub(super) async fn until_copied(
    session: &Session,
    link: &str,
    limit: Duration,
) -> Result<LinkStatus, Failure> {
    let mut copied = CaughtUpPartitions::default();
    poll(session, link, |status, elapsed| {
        let goes_back = status.way_back || status.settings.kind != LinkKind::Kafka;
        // The leaders of an open topic report a safe offset unless it has no way back.
        let has_copy = |topic: &LinkTopic| {
            goes_back && topic.partitions.iter().all(|one| one.leader.is_none() || one.safe_offset.is_some())
        };
        let topics = status.topics.iter().filter(|topic| topic.state != LinkState::Open || has_copy(topic));
        let is_done = copied.has_all(topics, elapsed) && !status.listing;
        if !is_done && elapsed > limit {
            let reason = obstacle(status).unwrap_or_else(|| progress(status));
            let message = format!("the copy has not caught up after {}: {reason}", status::span(limit));
            return Err(Failure::new(Exit::Unreachable, message));
        }
        Ok(is_done)
    })
    .await
}

/// The partitions whose copy was seen to have every record from before a wait began.
#[derive(Default)]
struct CaughtUpPartitions(BTreeSet<(String, i32)>);

impl CaughtUpPartitions {
    /// Whether all partitions that have not stopped are among them. `elapsed` is the age of the wait.
    fn has_all<'a>(&mut self, topics: impl IntoIterator<Item = &'a LinkTopic>, elapsed: Duration) -> bool {
        let mut has_all = true;
        for topic in topics.into_iter().filter(|topic| topic.stopped.is_none()) {
            for partition in topic.partitions.iter().filter(|partition| partition.stopped.is_none()) {
                let key = (topic.name.clone(), partition.partition);
                if partition.joined && partition.behind.is_some_and(|behind| behind < elapsed) {
                    self.0.insert(key);
                } else {
                    has_all &= self.0.contains(&key);
                }
            }
        }
        has_all
    }
}

/// The topics of a link with these names.
fn among<'a>(status: &'a LinkStatus, names: &[String]) -> Vec<&'a LinkTopic> {
    let names: BTreeSet<&String> = names.iter().collect();
    status.topics.iter().filter(|topic| names.contains(&topic.name)).collect()
}

/// Asks for the status until `is_done` accepts one, and returns that. `is_done` also gets the time from the call of this
/// function to the request.
async fn poll(
    session: &Session,
    link: &str,
    mut is_done: impl FnMut(&LinkStatus, Duration) -> Result<bool, Failure>,
) -> Result<LinkStatus, Failure> {
    let began = Instant::now();
    let name = LinkName { link: Some(link.to_owned()) };
    let line = session.out.progress(None).with_finish(indicatif::ProgressFinish::AndClear);
    let mut said = None;
    let mut next_remark = began + crate::commands::SAY_AFTER;
    loop {
        let elapsed = began.elapsed();
        match session.find(&name).await {
            Ok(status) if is_done(&status, elapsed)? => return Ok(status),
            Ok(status) => {
                line.set_message(progress(&status));
                let reason = obstacle(&status);
                if let Some(text) =
                    reason.as_ref().filter(|_| reason != said && Instant::now() >= next_remark)
                {
                    line.suspend(|| session.out.remark(&format!("waiting: {text}")));
                    (said, next_remark) = (reason, Instant::now() + crate::commands::SAY_AGAIN_AFTER);
                }
            }
            Err(failure) if failure.exit == Exit::NotFound && elapsed < KNOWN_WITHIN => {}
            Err(failure) => {
                return Err(failure.context(format_args!("cannot follow link {link} any further")));
            }
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn progress(status: &LinkStatus) -> String {
    let copied = human_bytes(status.counters.bytes_in.saturating_add(status.counters.bytes_out) as f64);
    let behind = plural(status.records_behind(), "record");
    format!("{}, {copied} copied, {behind} behind", plural(status.topics.len(), "topic"))
}

/// The first reason why the link makes no progress.
fn obstacle(status: &LinkStatus) -> Option<String> {
    let paused = status.paused.then(|| "the link is paused".to_owned());
    let waits = status.topics.iter().flat_map(status::waits);
    paused.into_iter().chain(waits).chain(status::problems(status)).next()
}
