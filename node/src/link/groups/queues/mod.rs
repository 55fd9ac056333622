//! Share groups across a link. The metadata leader compares both sides once a second, and
//! `strandline_core::link::queues` decides. A mirror gets the whole progress; Kafka has only start offsets.

mod plan;
mod remote_groups;

pub use remote_groups::SHARE;

use super::exchange::{Exchange, SyncError};
use super::gate::OffsetGate;
use super::{MOVE_DEADLINE, RECHECK_DEADLINE};
use crate::error::ServeError;
use crate::link::Links;
use crate::link::catalog::some_of;
use futures::future::BoxFuture;
use plan::Plan;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::queues::Step;
use strandline_metadata::Image;
use strandline_metadata::links::Link;
use strandline_metadata::share::{SHARE_GROUPS_SINCE, ShareProgress};
use strandline_record::TopicPartition;
use tokio::time::{sleep, timeout};

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// Key of this task's problem in the tracker.
const PROBLEM: &str = "share groups";

/// Runs until it is dropped.
pub async fn run(links: Arc<Links>, name: Arc<str>) {
    let mut gate = OffsetGate::default();
    loop {
        let exchange = Exchange::new(&links, &name).ok().filter(|Exchange { image, link, .. }| {
            links.context.raft.is_leader() && !link.paused && links.arrivals.has_groups(image, link)
        });
        let mut problems = Vec::new();
        match exchange {
            None => gate = OffsetGate::default(),
            Some(exchange) => match Plan::read(exchange, None).await {
                Ok(plan) => {
                    let failures = plan.carry_out(&mut gate).await;
                    let lacks = plan.lacks(&failures, |_, _, _| true).into_iter();
                    problems.extend(lacks.filter(|lack| lack.is_problem).map(|lack| lack.text));
                }
                // The other tasks of the link name a cluster that does not respond.
                Err(SyncError::NoResponse) => {}
                Err(SyncError::Remote(error)) if !error.is_denied() => {}
                Err(why) => problems.push(format!("cannot read the share groups there: {why}")),
            },
        }
        links.tracker.set_problem(&name, PROBLEM, (!problems.is_empty()).then(|| some_of(&problems)));
        sleep(PAUSE).await;
    }
}

impl Links {
    /// Fetches a share group's newest settings and progress. Call it before a member joins, and before a worker begins
    /// in a partition without progress. New groups do not depend on the other cluster: if that does not respond, the
    /// last known progress counts.
    ///
    /// # Errors
    /// `ClusterNotReady` if the group has remote progress that it lacks locally. It might skip records.
    pub async fn admit_worker(self: &Arc<Self>, image: &Image, group: &str) -> Result<(), ServeError> {
        for link in image.links.iter() {
            let is_linked = link.groups.matches(group) && self.arrivals.has_groups(image, link);
            if is_linked && !image.is_group_in_use(&group.into()) {
                arrive(self, &link.name, group).await?;
            }
        }
        Ok(())
    }
}

fn arrive<'a>(links: &'a Arc<Links>, link: &'a str, group: &'a str) -> BoxFuture<'a, Result<(), ServeError>> {
    Box::pin(async move {
        let Ok(Ok(plan)) = timeout(RECHECK_DEADLINE, compare(links, link, Some(group))).await else {
            tracing::warn!(link, group, "the share group starts without news from the other cluster");
            return Ok(());
        };
        let Some(own) = plan.groups.get(group) else { return Ok(()) };
        let mut failures =
            timeout(MOVE_DEADLINE, plan.carry_out(&mut OffsetGate::default())).await.unwrap_or_default();
        links.context.metadata.linearize().await?;
        let image = links.context.image();
        let mut copies = own.steps.iter().filter(|(_, step)| matches!(step, Step::Copy(_)));
        let why = match &own.unread_progress {
            Some(why) if image.progress.of_group(group).next().is_none() => why.to_string(),
            _ if copies.all(|(tp, _)| image.share_progress(group, *tp).is_some()) => return Ok(()),
            _ => failures.remove(group).unwrap_or_else(|| "a partition here is not ready".to_owned()),
        };
        Err(ServeError::ClusterNotReady(format!(
            "share group '{group}' cannot start here without its progress on the other cluster: {why}; try \
             again, or exclude it from the link"
        )))
    })
}

/// Refuses to begin a cutover of these topics while a share group could skip records, and only an operator
/// can change that. Producers would wait for it in [`hand_over`].
pub async fn check_cutover(links: &Arc<Links>, link: &str, topics: &[String]) -> Result<(), String> {
    let Ok(Ok(plan)) = timeout(RECHECK_DEADLINE, compare(links, link, None)).await else { return Ok(()) };
    plan.check_skips(topics, &BTreeMap::new(), |_, _, step| matches!(step, Step::Report { .. }))
}

/// Copies the newest changes before these topics open, after which the other cluster may be stopped at any
/// time. Fails if a group is known that could then skip records. Other differences, and groups that cannot be
/// listed, do not keep producers waiting: later rounds go on, and `finish` compares again.
pub async fn hand_over(links: &Arc<Links>, link: &str, topics: &[String]) -> Result<(), String> {
    let Ok(Ok(plan)) = timeout(RECHECK_DEADLINE, compare(links, link, None)).await else {
        tracing::warn!(link, "topics open without news of the share groups on the other cluster");
        return Ok(());
    };
    let failures =
        timeout(RECHECK_DEADLINE, plan.carry_out(&mut OffsetGate::default())).await.unwrap_or_default();
    let image = links.context.image();
    plan.check_skips(topics, &failures, |group, tp, step| match step {
        Step::Copy(remote) => image
            .share_progress(group, tp)
            .is_none_or(|local| local.start_offset() > remote.position.start_offset()),
        _ => matches!(step, Step::Report { .. }),
    })
}

async fn compare<'a>(
    links: &'a Arc<Links>,
    link: &str,
    only: Option<&'a str>,
) -> Result<Plan<'a>, SyncError> {
    links.context.metadata.linearize().await?;
    Plan::read(Exchange::new(links, link).map_err(ServeError::from)?, only).await
}

/// Returns a sentence for each share group (or `only` one) whose settings differ, or its progress in these
/// topics (all, if none is named), with whether only the other side lacks something. Changes that await the
/// next round are made first, unless the link is paused. A busy group is always a little ahead, so a
/// partition does not count while both sides move.
pub fn differences<'a>(
    links: &'a Arc<Links>,
    link: &'a Link,
    topics: &'a [String],
    only: Option<&'a str>,
) -> BoxFuture<'a, Result<Vec<(bool, String)>, SyncError>> {
    Box::pin(async move {
        if !links.arrivals.has_groups(&links.context.image(), link) {
            return Ok(Vec::new());
        }
        let mut before = compare(links, &link.name, only).await?;
        let mut gate = OffsetGate::default();
        let mut found = Vec::new();
        for pause in [Duration::ZERO, PAUSE] {
            if before.groups.is_empty() {
                break;
            }
            sleep(pause).await;
            let failures = if link.paused { BTreeMap::new() } else { before.carry_out(&mut gate).await };
            let after = compare(links, &link.name, only).await?;
            found = after.lacks(&failures, |group, tp, step| {
                let is_meant =
                    topics.is_empty() || topics.iter().any(|name| name == after.exchange.name_of(tp).0);
                let local = |plan: &Plan<'_>| {
                    plan.exchange.image.share_progress(group, tp).map(ShareProgress::position)
                };
                let progress = after.exchange.image.share_progress(group, tp);
                let lasts = match (before.groups.get(group).and_then(|plan| plan.steps.get(&tp)), step) {
                    (_, Step::Report { .. } | Step::AwaitMembers) => true,
                    (_, Step::Copy(remote))
                        if progress.is_some_and(|local| remote.is_unrelated_to(local)) =>
                    {
                        true
                    }
                    (None, _) => link.paused,
                    (Some(Step::Send { start, remote }), Step::Send { start: next, remote: sent }) => {
                        start == next || remote == sent
                    }
                    // The first progress in a mirror may be no more than the group's beginning.
                    (Some(old), _) => {
                        old == step || local(&before).is_none() || local(&before) == local(&after)
                    }
                };
                is_meant && lasts
            });
            if found.is_empty() {
                break;
            }
            before = after;
        }
        Ok(found.into_iter().map(|lack| (lack.is_remote, lack.text)).collect())
    })
}

/// Returns the share groups that have members in Kafka, and progress in the link's topics.
pub async fn running_remotely(links: &Arc<Links>, link: &str) -> Result<Vec<Arc<str>>, SyncError> {
    let remote = remote_groups::read(&Exchange::new(links, link).map_err(ServeError::from)?, None).await?;
    let reads = |group: &Arc<str>| !remote.progress[group].as_ref().is_ok_and(BTreeMap::is_empty);
    Ok(remote.running.iter().filter(|group| reads(group)).cloned().collect())
}

/// The most serious difference of one group.
struct GroupDifference {
    text: String,
    /// Only the other side lacks something.
    is_remote: bool,
    /// It is more than the lag of a round.
    is_problem: bool,
}

impl Plan<'_> {
    /// Names the groups whose remote progress is unknown, or that have a step in these topics that `skips`.
    fn check_skips(
        mut self,
        topics: &[String],
        failures: &BTreeMap<Arc<str>, String>,
        skips: impl Fn(&str, TopicPartition, &Step) -> bool,
    ) -> Result<(), String> {
        let exchange = &self.exchange;
        let is_meant = |tp| topics.iter().any(|name| name == exchange.name_of(tp).0);
        self.groups.retain(|group, plan| {
            plan.steps.retain(|tp, step| is_meant(*tp) && skips(group, *tp, step));
            plan.unread_progress.is_some() || !plan.steps.is_empty()
        });
        if self.groups.is_empty() || exchange.image.metadata_version < SHARE_GROUPS_SINCE {
            return Ok(());
        }
        let texts: Vec<_> = self.lacks(failures, |_, _, _| true).into_iter().map(|lack| lack.text).collect();
        Err(format!(
            "jobs could be skipped: {}; exclude a group that is not needed from the link",
            some_of(&texts)
        ))
    }

    fn lacks(
        &self,
        failures: &BTreeMap<Arc<str>, String>,
        counts: impl Fn(&str, TopicPartition, &Step) -> bool,
    ) -> Vec<GroupDifference> {
        let lacks = self.groups.iter().filter_map(|(group, plan)| {
            let mut all = Vec::new();
            let mut add = |is_remote, is_problem, text: String| {
                all.push(GroupDifference { text, is_remote, is_problem })
            };
            if let Some(why) = plan.unread_progress.as_ref().or(plan.unread_settings.as_ref()) {
                add(
                    false,
                    true,
                    format!("cannot be compared, which needs Describe and DescribeConfigs: {why}"),
                );
            }
            if plan.settings.is_some() || !plan.keys.is_empty() {
                add(plan.settings.is_none(), false, "has other settings on the other cluster".to_owned());
            }
            for (tp, step) in plan.steps.iter().filter(|(tp, step)| counts(group, **tp, step)) {
                let (topic, number) = self.exchange.name_of(*tp);
                let text = match step {
                    Step::Copy(_) | Step::Remove => {
                        format!("has other progress in {topic}-{number} on the other cluster")
                    }
                    Step::AwaitMembers => format!(
                        "does not get the primary's progress in {topic}-{number} while it has members here; \
                         stop them, and wait until their sessions have ended"
                    ),
                    Step::Send { start, .. } => {
                        format!("starts at offset {start} in {topic}-{number} only on this cluster")
                    }
                    Step::Report { first, remote } => format!(
                        "began at offset {first} in {topic}-{number} on this cluster, but has reached only \
                         {remote} on the other one; reset it on one of them to the other's offset"
                    ),
                };
                let is_problem = matches!(step, Step::Report { .. } | Step::AwaitMembers);
                add(matches!(step, Step::Send { .. }), is_problem, text);
            }
            let lack = all.into_iter().min_by_key(|lack| (lack.is_remote, !lack.is_problem))?;
            let cause = failures.get(group).map(|why| format!(": {why}")).unwrap_or_default();
            let text = format!("share group '{group}' {}{cause}", lack.text);
            Some(GroupDifference { text, is_problem: lack.is_problem || !cause.is_empty(), ..lack })
        });
        lacks.collect()
    }
}
