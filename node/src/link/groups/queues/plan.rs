//! One comparison of the share groups on both sides, and the changes that end their differences.

use super::super::exchange::{Exchange, GROUPS_AT_ONCE, STEP_DEADLINE, SyncError, in_time};
use super::super::gate::OffsetGate;
use super::remote_groups::{self, RemoteQueues, is_wanted};
use crate::error::ServeError;
use futures::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::catalog::follows_access;
use strandline_core::link::queues::{Step, settings_for_kafka, settings_from_kafka, step};
use strandline_metadata::links::{LinkChange, LinkKind, LinkNote};
use strandline_metadata::share::{GroupConfigs, SHARE_GROUPS_SINCE, ShareCopy, SharePosition};
use strandline_metadata::{Command, Rejection};
use strandline_record::{Offset, TopicPartition};

/// Number of partitions and open ranges after which a proposal ends.
const RANGES_PER_COMMAND: usize = 1000;

/// The groups that differ between the sides.
pub struct Plan<'a> {
    pub exchange: Exchange<'a>,
    pub groups: BTreeMap<Arc<str>, GroupPlan>,
}

/// The differences of one group.
#[derive(Default, PartialEq)]
pub struct GroupPlan {
    pub steps: BTreeMap<TopicPartition, Step>,
    /// The settings that replace the local ones.
    pub settings: Option<GroupConfigs>,
    /// The keys to set in Kafka.
    pub keys: GroupConfigs,
    /// The reasons why its remote progress and settings are unknown.
    pub unread_progress: Option<SyncError>,
    pub unread_settings: Option<SyncError>,
}

impl<'a> Plan<'a> {
    /// Compares all groups of the link, or `only` one.
    pub fn read(exchange: Exchange<'a>, only: Option<&'a str>) -> BoxFuture<'a, Result<Self, SyncError>> {
        Box::pin(async move {
            let remote = remote_groups::read(&exchange, only).await?;
            let image = &exchange.image;
            let names =
                image.share_groups.keys().chain(image.group_configs.keys()).chain(remote.progress.keys());
            let names: BTreeSet<_> =
                names.chain(remote.primary_settings.iter().flat_map(BTreeMap::keys)).collect();
            let wanted = names.into_iter().filter(|name| is_wanted(&exchange, only, name));
            let plans = wanted.map(|name| (name.clone(), GroupPlan::new(&exchange, name, &remote)));
            let groups = plans.filter(|(_, plan)| *plan != GroupPlan::default()).collect();
            Ok(Plan { exchange, groups })
        })
    }

    /// Makes the changes, as far as the records on each side allow. Returns the failures, by group.
    pub fn carry_out<'b>(
        &'b self,
        gate: &'b mut OffsetGate<ShareCopy>,
    ) -> BoxFuture<'b, BTreeMap<Arc<str>, String>> {
        Box::pin(async move {
            let mut copies = BTreeMap::<_, remote_groups::Positions>::new();
            let mut partitions = BTreeSet::new();
            for (group, plan) in &self.groups {
                for (tp, step) in &plan.steps {
                    if let Step::Copy(position) = step {
                        copies.entry(group.clone()).or_default().insert(*tp, position.clone());
                        partitions.insert(*tp);
                    }
                }
            }
            let mut failures = BTreeMap::new();
            if self.exchange.link.kind == LinkKind::Strandline {
                let groups: Vec<_> = copies.keys().cloned().collect();
                if let Err(why) = gate.pass(&self.exchange, copies).await {
                    failures.extend(groups.into_iter().map(|group| (group, why.to_string())));
                }
            }
            let ends = self.exchange.local_ends(partitions).await;
            let groups = Vec::from_iter(&self.groups);
            for part in groups.chunks(GROUPS_AT_ONCE) {
                let mut calls = Vec::new();
                for (group, plan) in part {
                    calls.push(self.change(group, plan, self.local_changes(group, plan, gate, &ends)));
                }
                let outcomes = join_all(calls).await;
                for ((group, _), outcome) in part.iter().zip(outcomes) {
                    failures.extend(outcome.err().map(|why| (Arc::clone(group), why)));
                }
            }
            failures
        })
    }

    /// The progress that a group can get now. `ends` are the local high watermarks.
    fn local_changes(
        &self,
        group: &str,
        plan: &GroupPlan,
        gate: &OffsetGate<ShareCopy>,
        ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Vec<(TopicPartition, Option<ShareCopy>)> {
        let Exchange { image, link, .. } = &self.exchange;
        let possible = |tp: TopicPartition, wanted: &ShareCopy| {
            let local = image.share_progress(group, tp);
            // A position from before a reset must not undo it.
            let released = gate.released(group, tp).filter(|it| it.began_at_ms == wanted.began_at_ms);
            let position = match released {
                _ if link.kind == LinkKind::Kafka => wanted.clone(),
                Some(released) => released.clone(),
                // Without progress, the group would begin as its settings say, and might skip records.
                None => local.is_none().then(|| ShareCopy {
                    position: SharePosition::at(wanted.position.cursor.first),
                    began_at_ms: wanted.began_at_ms,
                })?,
            };
            // An end that is too low, as after a leader's restart, must not take the group back.
            let position = position.cut(ends.get(&tp).copied().max(local.map(|local| local.cursor.next))?);
            matches!(step(image, group, tp, Some(&position)), Some(Step::Copy(_))).then_some(position)
        };
        let changes = plan.steps.iter().filter_map(|(tp, step)| match step {
            Step::Copy(wanted) => Some((*tp, Some(possible(*tp, wanted)?))),
            Step::Remove => Some((*tp, None)),
            Step::Send { .. } | Step::Report { .. } | Step::AwaitMembers => None,
        });
        changes.collect()
    }

    /// Changes one group on both sides. A part that fails does not keep the others from being done.
    async fn change(
        &self,
        group: &Arc<str>,
        plan: &GroupPlan,
        mut local: Vec<(TopicPartition, Option<ShareCopy>)>,
    ) -> Result<(), String> {
        let mut outcome = Ok(());
        if let Some(configs) = &plan.settings {
            let copied = self.copy_settings(group, configs).await;
            outcome = copied.map_err(|why| format!("its settings cannot be copied: {why}"));
        }
        while !local.is_empty() {
            let mut changes = Vec::new();
            let mut ranges = 0;
            while ranges < RANGES_PER_COMMAND
                && let Some(change) = local.pop()
            {
                ranges += 1 + change.1.as_ref().map_or(0, |copy| copy.position.open.len());
                changes.push(change);
            }
            let wall_ms = self.exchange.links.context.clock.wall_ms();
            let copied = self
                .follow(LinkChange::ShareProgress { group: group.clone(), changes, now_ms: wall_ms })
                .await;
            outcome = outcome.and(copied.map_err(|why| format!("its progress cannot be copied: {why}")));
        }
        for (key, value) in &plan.keys {
            let sent = in_time(remote_groups::set_key(&self.exchange.remote, group, key, value)).await;
            outcome = outcome.and(sent.map_err(|why| {
                format!("{key}={value} cannot be set there: {why}; allow it there, or change it here")
            }));
        }
        outcome.and(self.send(group, plan).await.map_err(|why| match why {
            SyncError::Remote(error) if super::super::requests::has_members(&error) => {
                "it has worked here and has members on the other cluster; stop it on one of them".to_owned()
            }
            why => {
                format!("its start offsets have no reverse replication: {why}; if it needs none, exclude it")
            }
        }))
    }

    async fn copy_settings(&self, group: &Arc<str>, configs: &GroupConfigs) -> Result<(), ServeError> {
        let note = vec![LinkNote::GroupConfigs(group.clone())];
        self.follow(LinkChange::GroupConfigs { group: group.clone(), configs: configs.clone() }).await?;
        if self.exchange.link.kind == LinkKind::Kafka {
            return Ok(());
        }
        let (add, remove) = if configs.is_empty() { (Vec::new(), note) } else { (note, Vec::new()) };
        self.follow(LinkChange::Notes { add, remove }).await
    }

    async fn follow(&self, change: LinkChange) -> Result<(), ServeError> {
        let Exchange { links, image, link, .. } = &self.exchange;
        if image.metadata_version < SHARE_GROUPS_SINCE {
            return Err(ServeError::QueuesUnavailable);
        }
        let command = Command::FollowLink { link: link.name.clone(), change, seen: image.index };
        match links.context.metadata.propose(command, STEP_DEADLINE).await {
            // The next comparison decides again.
            Ok(_) | Err(ServeError::Rejected(Rejection::Outdated { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Raises the start offsets in Kafka, at most to the ends of its logs.
    async fn send(&self, group: &str, plan: &GroupPlan) -> Result<(), SyncError> {
        let mut partitions = Vec::new();
        let mut offsets = Vec::new();
        for (tp, step) in &plan.steps {
            if let Step::Send { start, remote: remote_start } = *step {
                partitions.push(*tp);
                offsets.push((*tp, start, remote_start));
            }
        }
        if partitions.is_empty() {
            return Ok(());
        }
        let ends = self.exchange.remote_ends(&partitions).await;
        let mut starts = Vec::new();
        let mut outcome = Ok(());
        for ((tp, start, remote_start), end) in offsets.into_iter().zip(ends) {
            match end.map(|end| start.min(end)) {
                Ok(start) => starts.extend((Some(start) > remote_start).then_some((tp, start))),
                Err(why) => outcome = Err(why),
            }
        }
        if !starts.is_empty() {
            in_time(remote_groups::raise_start_offsets(&self.exchange, group, &starts)).await?;
        }
        outcome
    }
}

impl GroupPlan {
    fn new(Exchange { image, link, .. }: &Exchange<'_>, group: &Arc<str>, remote: &RemoteQueues) -> Self {
        let mut plan = GroupPlan::default();
        let shared = || {
            image.progress.of_group(group).filter(|(tp, _)| image.links.shares_offsets(&link.name, tp.topic))
        };
        match remote.progress.get(group).unwrap_or(&Ok(BTreeMap::new())) {
            Ok(positions) => {
                let all: BTreeSet<_> = shared().map(|(tp, _)| tp).chain(positions.keys().copied()).collect();
                let step_in = |tp| Some((tp, step(image, group, tp, positions.get(&tp))?));
                plan.steps = all.into_iter().filter_map(step_in).collect();
            }
            Err(why) => plan.unread_progress = Some(why.clone()),
        }
        let local =
            image.group_configs.get(group).map(|configs| GroupConfigs::clone(configs)).unwrap_or_default();
        if let Some(all) = remote.primary_settings.as_ref().filter(|_| follows_access(image, link)) {
            let is_noted = image.links.has_note(&link.name, &LinkNote::GroupConfigs(group.clone()));
            let wanted = all.get(group).cloned().or(is_noted.then(GroupConfigs::new));
            plan.settings = wanted.filter(|wanted| *wanted != local || !is_noted && !wanted.is_empty());
        }
        let has_worked_locally = shared().any(|(_, progress)| !progress.is_copied);
        let runs_locally =
            image.is_group_in_use(group) || has_worked_locally && !remote.running.contains(group);
        match remote.kafka_settings.get(group) {
            Some(Ok(settings)) if !runs_locally => {
                plan.settings = Some(settings_from_kafka(&local, settings)).filter(|wanted| *wanted != local);
            }
            Some(Ok(settings)) if link.way_back => plan.keys = settings_for_kafka(&local, settings),
            Some(Err(why)) => plan.unread_settings = Some(why.clone()),
            _ => {}
        }
        plan
    }
}
