//! The operations over two Strandline clusters. Each reads both, takes the step that [`plan`] decides, and reads again,
//! so it continues wherever an earlier attempt has ended.

mod plan;
mod switch;
#[cfg(test)]
mod tests;

pub use switch::{Switch, Switched};

use super::{LinkKind, LinkSettings, LinkState, LinkStatus, Links, only, rejected, service};
use crate::call::Effect;
use crate::error::{Error, ErrorCode, Result};
use futures::future::BoxFuture;
use plan::{Claims, Plan, TopicPair};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Interval between two looks at clusters that are not ready for the next step.
const POLL: Duration = Duration::from_millis(100);
/// Time after the time-out in which steps that succeed are still followed by the next one.
const LAST_STEPS: Duration = Duration::from_secs(5);
/// Longest wait for the last offsets of groups after a switch has copied the last record.
const GROUPS_WAIT: Duration = Duration::from_secs(3);

const PAUSED: &str = "the link is paused; resume it before the switch";

impl Links {
    /// Makes this cluster a mirror of `primary`. The nodes here use `to_primary`, and the primary's nodes use
    /// `to_mirror` to watch the copy, and to copy after a switch. Of `to_mirror`, only the addresses and the login
    /// count. Empty addresses stand for the Kafka listeners that the cluster advertises. May be repeated.
    pub async fn start_mirror(
        &self,
        primary: &Links,
        to_primary: &LinkSettings,
        to_mirror: &LinkSettings,
    ) -> Result<()> {
        let own_id = self.describe("", true).await?.cluster_id;
        let primary_id = primary.describe("", true).await.map_err(of_other)?.cluster_id;
        if own_id == primary_id {
            return Err(rejected("a cluster cannot be its own mirror; name another one"));
        }
        let forth = LinkSettings {
            kind: LinkKind::Strandline,
            bootstrap: primary.listeners(&to_primary.bootstrap).await.map_err(of_other)?,
            ..to_primary.clone()
        };
        let back = LinkSettings {
            bootstrap: self.listeners(&to_mirror.bootstrap).await?,
            login: to_mirror.login.clone(),
            since_ms: None,
            ..forth.clone()
        };
        // The primary first, so that its topics are open in the link before they appear here.
        primary.start_with(back.wire(), own_id, true).await.map_err(of_other)?;
        self.start_with(forth.wire(), primary_id, false).await
    }

    /// Like [`switch`](Self::switch), but always aborts open transactions. Returns the topics that are open here then.
    pub async fn switch_here(
        &self,
        other: &Links,
        link: &str,
        topics: &[String],
        timeout: Duration,
    ) -> Result<Vec<String>> {
        let options = Switch { topics: topics.to_vec(), timeout, abort_transactions: true };
        Ok(self.switch(other, link, &options).await?.topics)
    }

    /// Makes this cluster the primary without losing a record: closes the topics on `other`, waits until the copy is
    /// complete, opens them here, and lets `other` copy from here.
    ///
    /// After an error or an interruption, call it again on either cluster: that one becomes the primary. Writes may
    /// wait on both until then.
    ///
    /// # Errors
    /// [`ErrorKind::TimedOut`](crate::ErrorKind::TimedOut) if it is not done in time. `REJECTED` if a topic is open on
    /// both sides or has stopped, if this cluster [lacks](Self::compare) something, or if transactions are open.
    pub async fn switch(&self, other: &Links, link: &str, options: &Switch) -> Result<Switched> {
        let clusters =
            Clusters { switch: Some(options), ..Clusters::find(self, other, link, &options.topics).await? };
        if clusters.is_paused {
            return Err(rejected(PAUSED));
        }
        clusters.switch_all(options).await
    }

    /// Returns the topics that a [`switch`](Self::switch) would open here, and the transactions that are open in them
    /// on `other`. Changes nothing, and does not [compare](Self::compare) the clusters.
    ///
    /// # Errors
    /// `REJECTED` if the link is paused, or if a topic is open on both sides or has stopped.
    pub async fn preview_switch(&self, other: &Links, link: &str, topics: &[String]) -> Result<Switched> {
        let clusters = Clusters::find(self, other, link, topics).await?;
        if clusters.is_paused {
            return Err(rejected(PAUSED));
        }
        let (pairs, _) =
            clusters.look().await?.ok_or_else(|| rejected("the state of the topics is changing"))?;
        if let Plan::Refuse(reason) = plan::switch(&pairs, &Claims::default()) {
            return Err(rejected(reason));
        }
        let mut topics = Vec::new();
        let mut aborted = BTreeSet::<String>::new();
        for pair in pairs {
            let is_open = pair.local.is_some_and(|local| local.state() == v1::LinkTopicState::Open);
            if let Some(remote) = pair.remote.filter(|_| !is_open) {
                topics.push(pair.name);
                aborted.extend(remote.open_transactions);
            }
        }
        Ok(Switched { topics, aborted: aborted.into_iter().collect() })
    }

    /// Opens the topics here with the records that they have, because the other cluster is gone. Returns the status
    /// from just before, which says how much they lack. May be repeated.
    ///
    /// The other cluster does not learn of it: keep its clients away until it has [rejoined](Self::rejoin).
    pub async fn promote(&self, link: &str, topics: &[String]) -> Result<LinkStatus> {
        let deadline = Instant::now() + self.client.inner.options.operation_timeout;
        let mut before = None;
        loop {
            let (_, info) = self.mirror(link).await?;
            let selected = select(topics, info.topics.iter())?;
            let steps = plan::promote(info.topics.iter().filter(|topic| selected.contains(&topic.name)));
            // After an attempt whose response was lost, the status no longer shows the lag.
            let status = before.filter(|_| steps.is_empty()).unwrap_or_else(|| LinkStatus::parse(info));
            match self.step(&status.settings.name, steps).await {
                Ok(()) => return Ok(status),
                Err(error) if may_repeat(&error) && Instant::now() < deadline => before = Some(status),
                Err(error) => return Err(error),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Makes this cluster, which has returned, a mirror of `primary`, which was [promoted](Self::promote) meanwhile.
    /// Records that only this cluster has are cut, and listed by [`lost`](Self::lost). Returns the topics that are
    /// copying here then. May be repeated.
    ///
    /// # Errors
    /// `REJECTED` if the topics are not open on `primary`; without `topics` also unless `primary` was promoted and
    /// this cluster was not.
    pub async fn rejoin(&self, primary: &Links, link: &str, topics: &[String]) -> Result<Vec<String>> {
        let clusters = Clusters::find(self, primary, link, topics).await?;
        let timeout = self.client.inner.options.operation_timeout;
        let is_ordered = !topics.is_empty();
        Ok(clusters.run("the rejoin", timeout, |pairs, _| plan::rejoin(pairs, is_ordered)).await?.topics)
    }

    /// Makes the checks of [`rejoin`](Self::rejoin) without a change. Returns for each topic that is not copying yet
    /// the number of offsets that were written here beyond the end at which `primary` opened it; `None` if unknown.
    pub async fn preview_rejoin(
        &self,
        primary: &Links,
        link: &str,
        topics: &[String],
    ) -> Result<BTreeMap<String, Option<i64>>> {
        let clusters = Clusters::find(self, primary, link, topics).await?;
        let (pairs, _) =
            clusters.look().await?.ok_or_else(|| rejected("the state of the topics is changing"))?;
        if let Plan::Refuse(reason) = plan::rejoin(&pairs, !topics.is_empty()) {
            return Err(rejected(reason));
        }
        let local = LinkStatus::parse(self.mirror(&clusters.local.1).await?.1);
        let remote = LinkStatus::parse(primary.mirror(&clusters.remote.1).await.map_err(of_other)?.1);
        let cuts = clusters.topics.iter().filter_map(|name| {
            let own = local.topic(name).filter(|topic| topic.state != LinkState::Copying)?;
            let other = remote.topic(name).filter(|topic| topic.state == LinkState::Open)?;
            let beyond = own.partitions.iter().zip(&other.partitions).map(|(own, other)| {
                let common = own.leader.and(other.opened_at)?.max(own.log_start);
                Some((own.log_end - common).max(0))
            });
            Some((name.clone(), beyond.sum::<Option<i64>>()))
        });
        Ok(cuts.collect())
    }

    /// Returns `given`, or else the Kafka listeners of this cluster.
    async fn listeners(&self, given: &[String]) -> Result<Vec<String>> {
        if !given.is_empty() {
            return Ok(given.to_vec());
        }
        let brokers = self.client.admin().cluster_status().await?.brokers;
        let found: Vec<_> = brokers.into_iter().filter_map(|broker| super::non_empty(broker.kafka)).collect();
        if found.is_empty() {
            return Err(rejected("no node has a Kafka listener, which a mirror needs; set listen.kafka"));
        }
        Ok(found)
    }

    /// Returns the id of this cluster and the confirmed state of one of its links to Strandline.
    async fn mirror(&self, link: &str) -> Result<(String, v1::LinkInfo)> {
        let v1::LinkStatusResponse { cluster_id, mut links, .. } = self.describe(link, true).await?;
        links.retain(|info| info.settings.as_ref().is_some_and(|s| s.kind() == v1::LinkKind::Strandline));
        if links.is_empty() {
            return Err(rejected("the cluster has no such mirror; `strandline mirror start` creates one"));
        }
        Ok((cluster_id, only(links)?))
    }

    async fn step(&self, link: &str, steps: Vec<v1::MirrorStep>) -> Result<()> {
        if steps.is_empty() {
            return Ok(());
        }
        let request = v1::StepMirrorRequest { link: link.to_owned(), steps };
        call!(self, "change the state of topics".to_owned(), Effect::Idempotent, step_mirror, request)
            .map(drop)
    }
}

/// Two clusters that have links to each other, each with the name of its link.
struct Clusters<'a> {
    local: (&'a Links, String),
    remote: (&'a Links, String),
    /// Fixed for one pass, so that a topic that is created meanwhile keeps no writer waiting.
    topics: BTreeSet<String>,
    is_paused: bool,
    /// `None` in a rejoin.
    switch: Option<&'a Switch>,
}

impl<'a> Clusters<'a> {
    async fn find(local: &'a Links, remote: &'a Links, link: &str, topics: &[String]) -> Result<Self> {
        let (own_id, own) = local.mirror(link).await?;
        let response = remote.describe("", true).await.map_err(of_other)?;
        if response.cluster_id != own.cluster_id_there {
            let wanted = &own.cluster_id_there;
            let found = &response.cluster_id;
            return Err(rejected(format!(
                "the link leads to cluster {wanted}, but the other address to {found}"
            )));
        }
        let Some(other) = response.links.into_iter().find(|info| info.cluster_id_there == own_id) else {
            return Err(rejected(
                "the other cluster has no link to this one; repeat `strandline mirror start`",
            ));
        };
        let topics = select(topics, own.topics.iter().chain(&other.topics))?;
        let name = |settings: Option<v1::LinkSettings>| settings.unwrap_or_default().name;
        let local = (local, name(own.settings));
        let remote = (remote, name(other.settings));
        Ok(Clusters { local, remote, topics, is_paused: own.paused, switch: None })
    }

    async fn run(
        &self,
        what: &str,
        timeout: Duration,
        decide: impl Fn(&[TopicPair], &Claims) -> Plan,
    ) -> Result<Switched> {
        let began = Instant::now();
        let mut progress = Progress::default();
        loop {
            let obstacle = match self.look().await {
                Ok(Some((pairs, groups))) => {
                    match self.guard(decide(&pairs, &progress.claims), &pairs, &mut progress).await {
                        Ok(Plan::Done(topics)) => return Ok(Switched { topics, aborted: progress.aborted }),
                        Ok(Plan::Refuse(reason)) if pairs.iter().any(TopicPair::is_closed) => {
                            return Err(rejected(format!(
                                "{reason}; writes wait until a switch to one of the clusters has succeeded"
                            )));
                        }
                        Ok(Plan::Refuse(reason)) => return Err(rejected(reason)),
                        Ok(plan) => self.carry_out(plan, &groups, &mut progress).await,
                        Err(error) => Err(error),
                    }
                }
                Ok(None) => Ok(Some("the state of the topics keeps changing".to_owned())),
                Err(error) => Err(error),
            };
            let obstacle = match obstacle {
                Ok(obstacle) => obstacle,
                Err(error) if may_repeat(&error) => Some(error.to_string()),
                Err(error) if progress.has_changed => return Err(error.with_possible_effect()),
                Err(error) => return Err(error),
            };
            let obstacle = match obstacle {
                Some(obstacle) => obstacle,
                None if began.elapsed() < timeout.saturating_add(LAST_STEPS) => continue,
                None => "somebody else keeps changing the state of the topics".to_owned(),
            };
            if began.elapsed() >= timeout {
                let text = format!("{what} is not done after {timeout:?}: {obstacle}");
                return Err(match progress.has_changed {
                    true => Error::timed_out(text + "; writes may wait until it is repeated")
                        .with_possible_effect(),
                    false => Error::timed_out(text),
                });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns the reason to wait, or `None` after a step.
    fn carry_out<'b>(
        &'b self,
        plan: Plan,
        groups: &'b [v1::LinkGroupInfo],
        progress: &'b mut Progress,
    ) -> BoxFuture<'b, Result<Option<String>>> {
        Box::pin(async move {
            match plan {
                Plan::Done(_) => {}
                Plan::Wait(reason) | Plan::Refuse(reason) => return Ok(Some(reason)),
                Plan::Open(_) if progress.waits_for(groups) => {
                    return Ok(Some("the last offsets of groups are being copied".to_owned()));
                }
                Plan::Local(steps) | Plan::Open(steps) => {
                    progress.has_changed = true;
                    self.local.0.step(&self.local.1, steps).await?;
                }
                Plan::Remote(steps, claims) => {
                    progress.has_changed = true;
                    self.remote.0.step(&self.remote.1, steps).await.map_err(of_other)?;
                    progress.claims.extend(claims);
                }
            }
            Ok(None)
        })
    }

    /// Reads the topics of both clusters, and the groups here. Returns `None` if a topic here has changed while the
    /// other cluster was read: the states may never have existed together.
    async fn look(&self) -> Result<Option<(Vec<TopicPair>, Vec<v1::LinkGroupInfo>)>> {
        let by_name = |topics: Vec<v1::LinkTopicInfo>| -> BTreeMap<_, _> {
            topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect()
        };
        let before = by_name(self.local.0.mirror(&self.local.1).await?.1.topics);
        let mut remote = by_name(self.remote.0.mirror(&self.remote.1).await.map_err(of_other)?.1.topics);
        let v1::LinkInfo { topics, groups, .. } = self.local.0.mirror(&self.local.1).await?.1;
        let mut local = by_name(topics);
        let version = |topic: &v1::LinkTopicInfo| topic.version;
        if self.topics.iter().any(|name| before.get(name).map(version) != local.get(name).map(version)) {
            return Ok(None);
        }
        let pair = |name: &String| TopicPair {
            name: name.clone(),
            local: local.remove(name),
            remote: remote.remove(name),
        };
        Ok(Some((self.topics.iter().map(pair).collect(), groups)))
    }
}

/// The memory of one attempt.
#[derive(Default)]
struct Progress {
    claims: Claims,
    has_changed: bool,
    is_compared: bool,
    /// Whether the mirror was asked why a topic has no copy.
    has_asked_for_copies: bool,
    /// Time at which open transactions first held the switch up.
    transactions_at: Option<Instant>,
    aborted: Vec<String>,
    /// Time at which the copy was first found complete.
    complete_at: Option<Instant>,
}

impl Progress {
    /// Whether offsets of a group may still come. None do once the topics are open, and the group would repeat records.
    fn waits_for(&mut self, groups: &[v1::LinkGroupInfo]) -> bool {
        let waited = self.complete_at.get_or_insert_with(Instant::now).elapsed();
        let is_older = |group: &v1::LinkGroupInfo| {
            !group.runs_here && group.synced_ms_ago.is_some_and(|ago| Duration::from_millis(ago) >= waited)
        };
        waited < GROUPS_WAIT && groups.iter().any(is_older)
    }
}

/// Returns the named topics, or else all known ones.
fn select<'a>(
    named: &[String],
    known: impl Iterator<Item = &'a v1::LinkTopicInfo>,
) -> Result<BTreeSet<String>> {
    let known: BTreeSet<_> = known.map(|topic| topic.name.clone()).collect();
    match named.iter().find(|name| !known.contains(*name)) {
        Some(name) => Err(rejected(format!("topic '{name}' does not belong to the link"))),
        None if named.is_empty() => Ok(known),
        None => Ok(named.iter().cloned().collect()),
    }
}

/// Whether a new look at the clusters may help. A step is rejected if a version has changed.
fn may_repeat(error: &Error) -> bool {
    error.is_retriable() || error.may_have_happened() || error.code() == Some(ErrorCode::Rejected)
}

fn of_other(error: Error) -> Error {
    error.context("on the other cluster")
}
