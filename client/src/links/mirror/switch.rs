//! The conditions of a switch beyond the states and ends of topics: it closes the primary only if nothing is lacking for
//! good, aborts transactions only by order, and opens the mirror only after another comparison.

use super::plan::{self, Plan, TopicPair};
use super::{Clusters, Progress, of_other};
use crate::error::{Reason, Result};
use crate::links::{Lack, LackKind, Links, rejected};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_wire::v1::LinkTopicState::{Closing, Copying, Open, Returning};
use strandline_wire::v1::{LinkTopicState, MirrorStep};
use tokio::time::Instant;

/// Time for which a switch that must not abort transactions waits for a moment without any.
const TRANSACTIONS_WAIT: Duration = Duration::from_secs(3);
/// Time for which it waits for lacks that may pass, before it has changed anything.
const LACKS_WAIT: Duration = Duration::from_secs(15);
/// Most passes of a switch. Each further one is for the topics that were created during the one before.
const PASSES_MAX: usize = 4;
/// Most names in a message.
const NAMES_MAX: usize = 10;

/// Options of [`Links::switch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Switch {
    /// Topics to switch; empty for all of the link.
    pub topics: Vec<String>,
    /// Longest wait for the copy to be complete; two minutes by default.
    pub timeout: Duration,
    /// Whether open transactions in these topics are aborted. Otherwise they make the switch fail.
    pub abort_transactions: bool,
}

impl Default for Switch {
    fn default() -> Self {
        Switch { topics: Vec::new(), timeout: Duration::from_secs(120), abort_transactions: false }
    }
}

/// The result of [`Links::switch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Switched {
    /// The topics that are open here.
    pub topics: Vec<String>,
    /// The ids of the transactions that were open just before the primary closed; at most 100 for each topic.
    pub aborted: Vec<String>,
}

impl Clusters<'_> {
    /// Switches the topics. Unless some are named, it succeeds only when the other cluster has no open topic left.
    pub(super) async fn switch_all(mut self, options: &Switch) -> Result<Switched> {
        let mut all = Switched { topics: Vec::new(), aborted: Vec::new() };
        let names = |topics: &BTreeSet<String>| some_of(topics.iter().cloned(), ", ");
        let left = |topics: &BTreeSet<String>| {
            format!(
                "topics that were created meanwhile ({}) are not switched, but the others are",
                names(topics)
            )
        };
        for pass in 0..PASSES_MAX {
            let switched = match self.run("the switch", options.timeout, plan::switch).await {
                Err(error) if pass > 0 => {
                    return Err(error.context(left(&self.topics)).with_possible_effect());
                }
                switched => switched?,
            };
            all.topics.extend(switched.topics);
            all.aborted.extend(switched.aborted);
            all.topics.sort();
            if !options.topics.is_empty() {
                return Ok(all);
            }
            let listed = self.remote.0.mirror(&self.remote.1).await;
            let (_, remote) = listed.map_err(|error| of_other(error).with_possible_effect())?;
            let open = remote.topics.into_iter().filter(|topic| topic.state() == Open);
            // A switched topic is open there again only after somebody else's switch, which this one must not undo.
            self.topics =
                open.map(|topic| topic.name).filter(|name| all.topics.binary_search(name).is_err()).collect();
            if self.topics.is_empty() {
                return Ok(all);
            }
        }
        Err(rejected(format!("{}; stop creating topics there, and repeat the switch", left(&self.topics)))
            .with_possible_effect())
    }

    /// Returns `plan`, or the reason to wait or refuse instead.
    pub(super) fn guard<'b>(
        &'b self,
        plan: Plan,
        pairs: &'b [TopicPair],
        progress: &'b mut Progress,
    ) -> BoxFuture<'b, Result<Plan>> {
        Box::pin(async move {
            let Some(options) = self.switch else { return Ok(plan) };
            let sets =
                |steps: &[MirrorStep], state: LinkTopicState| steps.iter().any(|step| step.state() == state);
            let closes = match &plan {
                Plan::Local(steps) => sets(steps, Closing),
                Plan::Remote(steps, _) => sets(steps, Returning),
                _ => false,
            };
            let instead = if closes && !progress.is_compared && !pairs.iter().any(TopicPair::is_closed) {
                let refusal = self.lasting_lacks(options, pairs).await?;
                progress.is_compared = true;
                Some(
                    refusal
                        .map_or_else(|| Plan::Wait("the comparison has taken long".to_owned()), Plan::Refuse),
                )
            } else if matches!(plan, Plan::Wait(_))
                && !progress.has_asked_for_copies
                && pairs.iter().any(|pair| pair.local.is_none())
                && !pairs.iter().any(TopicPair::is_closed)
            {
                let matters = |lack: &Lack| !lack.there && lack.kind == LackKind::Topic;
                let refusal = lacks(&self.local, options, LACKS_WAIT.min(options.timeout), matters).await?;
                progress.has_asked_for_copies = true;
                refusal.map(Plan::Refuse)
            } else if closes {
                spare_transactions(options, pairs, progress)
            } else if matches!(plan, Plan::Open(_)) && pairs.iter().any(|pair| pair.is_in(Closing, Returning))
            {
                let matters = |lack: &Lack| {
                    matches!(lack.kind, LackKind::State | LackKind::Offsets | LackKind::Unknown)
                };
                lacks(&self.local, options, Duration::ZERO, matters).await?.map(Plan::Wait)
            } else {
                None
            };
            if let Some(Plan::Refuse(_)) = instead {
                let prepared = pairs.iter().filter(|pair| pair.is_in(Closing, Open));
                let steps =
                    prepared.filter_map(|pair| Some(plan::step(pair.local.as_ref()?, Copying))).collect();
                self.local.0.step(&self.local.1, steps).await?;
            }
            Ok(instead.unwrap_or(plan))
        })
    }

    /// Names the lacks that closing the primary would not end. Only the primary knows the topics that it does not offer.
    async fn lasting_lacks(&self, options: &Switch, pairs: &[TopicPair]) -> Result<Option<String>> {
        fn lasts(lack: &Lack) -> bool {
            !lack.there && !matches!(lack.kind, LackKind::Records | LackKind::Missed)
        }
        // An open transaction holds the offsets of groups back, as may a topic outside the switch. Closing ends both.
        let is_held = !options.topics.is_empty()
            || pairs.iter().flat_map(|pair| &pair.remote).any(|remote| !remote.open_transactions.is_empty());
        let matters: fn(&Lack) -> bool =
            if is_held { |lack| lasts(lack) && lack.kind != LackKind::Offsets } else { lasts };
        let wait = LACKS_WAIT.min(options.timeout);
        match lacks(&self.local, options, wait, matters).await? {
            None => lacks(&self.remote, options, wait, |lack| lack.kind == LackKind::Topic)
                .await
                .map_err(of_other),
            found => Ok(found),
        }
    }
}

/// Notes the transactions that closing the primary aborts, or returns the reason not to close it.
fn spare_transactions(options: &Switch, pairs: &[TopicPair], progress: &mut Progress) -> Option<Plan> {
    let topics = pairs.iter().filter_map(|pair| pair.remote.as_ref()).filter(|remote| remote.state() == Open);
    let mut topics = topics.peekable();
    topics.peek()?;
    let open: BTreeSet<_> = topics.flat_map(|remote| remote.open_transactions.iter().cloned()).collect();
    if open.is_empty() || options.abort_transactions {
        progress.aborted = open.into_iter().collect();
        return None;
    }
    let names = some_of(open.iter().map(|id| id.escape_debug().to_string()), ", ");
    let reason = format!(
        "the switch would abort open transactions ({names}); stop their producers cleanly, or accept that with --yes"
    );
    let waited = progress.transactions_at.get_or_insert_with(Instant::now).elapsed();
    Some(if waited < TRANSACTIONS_WAIT { Plan::Wait(reason) } else { Plan::Refuse(reason) })
}

/// Names the lacks that one cluster finds. A cluster of a release without comparisons switches as it always has.
async fn lacks(
    (links, link): &(&Links, String),
    options: &Switch,
    wait: Duration,
    matters: fn(&Lack) -> bool,
) -> Result<Option<String>> {
    let lacks = match links.compare(link, &options.topics, wait, matters).await {
        Err(error) if error.reason() == Some(Reason::Unsupported) => Vec::new(),
        lacks => lacks?,
    };
    Ok((!lacks.is_empty()).then(|| some_of(lacks.into_iter().map(|lack| lack.message), "; ")))
}

fn some_of(mut names: impl Iterator<Item = String>, separator: &str) -> String {
    let shown = names.by_ref().take(NAMES_MAX).collect::<Vec<_>>().join(separator);
    match names.count() {
        0 => shown,
        more => format!("{shown}{separator}and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_wire::v1::LinkTopicInfo;

    #[tokio::test(start_paused = true)]
    async fn open_transactions_are_named_and_aborted_only_by_order() {
        let remote = LinkTopicInfo {
            state: Open.into(),
            open_transactions: vec!["sink-0".into()],
            ..Default::default()
        };
        let pairs = [TopicPair { name: "orders".into(), local: None, remote: Some(remote) }];
        let mut options = Switch::default();
        let mut progress = Progress::default();
        assert!(matches!(spare_transactions(&options, &pairs, &mut progress), Some(Plan::Wait(_))));
        tokio::time::sleep(TRANSACTIONS_WAIT).await;
        let planned = spare_transactions(&options, &pairs, &mut progress);
        assert!(matches!(planned, Some(Plan::Refuse(reason)) if reason.contains("sink-0")));
        options.abort_transactions = true;
        assert_eq!(spare_transactions(&options, &pairs, &mut progress), None);
        assert_eq!(progress.aborted, ["sink-0"]);
    }
}
