//! Events of the cluster, derived from the difference of two states. Pure.

use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::TopicDescription;
use utoipa::ToSchema;

/// Maximum number of events of one kind per change. Further ones are only counted.
const EACH: usize = 12;

/// An event and the time at which this gateway noticed it.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[schema(as = ClusterEvent)]
pub(super) struct Event {
    pub(super) t: i64,
    #[serde(flatten)]
    pub(super) kind: EventKind,
}

#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "camelCase")]
#[schema(as = ClusterEventKind)]
pub(super) enum EventKind {
    /// The state of a node changed. `joined`, `serving`, `fenced`, `draining` and `removed` come from the
    /// metadata; `silent` and `answering` are what this gateway observes.
    Node {
        node: u64,
        state: &'static str,
    },
    Controller {
        #[schema(required = true)]
        from: Option<u64>,
        #[schema(required = true)]
        to: Option<u64>,
    },
    Election {
        #[schema(value_type = String)]
        topic: Arc<str>,
        partition: i32,
        #[schema(required = true)]
        from: Option<u64>,
        #[schema(required = true)]
        to: Option<u64>,
        epoch: i32,
    },
    /// Number of further elections in the same change.
    Elections {
        more: usize,
    },
    Isr {
        #[schema(value_type = String)]
        topic: Arc<str>,
        partition: i32,
        isr: Vec<u64>,
        left: Vec<u64>,
        joined: Vec<u64>,
    },
    Isrs {
        more: usize,
    },
    Topic {
        #[schema(value_type = String)]
        topic: Arc<str>,
        state: &'static str,
    },
    Topics {
        more: usize,
    },
}

/// Events by kind.
#[derive(Default)]
struct EventsByKind {
    topics: Vec<EventKind>,
    elections: Vec<EventKind>,
    isrs: Vec<EventKind>,
}

/// Events that explain the difference between two lists of topics.
pub(super) fn of_topics(
    before: &BTreeMap<Arc<str>, TopicDescription>,
    now: &BTreeMap<Arc<str>, TopicDescription>,
) -> Vec<EventKind> {
    let mut found = EventsByKind::default();
    let topic = |topic: &Arc<str>, state| EventKind::Topic { topic: topic.clone(), state };
    for (name, old) in before {
        match now.get(name) {
            Some(new) if new.id == old.id => found.compare(name, old, new),
            Some(_) => found.topics.push(topic(name, "replaced")),
            None => found.topics.push(topic(name, "deleted")),
        }
    }
    found.topics.extend(now.keys().filter(|name| !before.contains_key(*name)).map(|n| topic(n, "created")));
    let mut all = Vec::new();
    let mut take = |mut some: Vec<EventKind>, rest: fn(usize) -> EventKind| {
        let more = some.len().saturating_sub(EACH);
        some.truncate(EACH);
        all.append(&mut some);
        if more > 0 {
            all.push(rest(more));
        }
    };
    take(found.topics, |more| EventKind::Topics { more });
    take(found.elections, |more| EventKind::Elections { more });
    take(found.isrs, |more| EventKind::Isrs { more });
    all
}

impl EventsByKind {
    fn compare(&mut self, name: &Arc<str>, old: &TopicDescription, new: &TopicDescription) {
        for (was, is) in old.partitions.iter().zip(&new.partitions) {
            if is.leader_epoch > was.leader_epoch {
                self.elections.push(EventKind::Election {
                    topic: name.clone(),
                    partition: is.partition,
                    from: was.leader,
                    to: is.leader,
                    epoch: is.leader_epoch,
                });
            }
            let left = missing(&was.isr, &is.isr);
            let joined = missing(&is.isr, &was.isr);
            if !left.is_empty() || !joined.is_empty() {
                let topic = name.clone();
                let partition = is.partition;
                self.isrs.push(EventKind::Isr { topic, partition, isr: is.isr.clone(), left, joined });
            }
        }
        if new.partitions.len() > old.partitions.len() {
            self.topics.push(EventKind::Topic { topic: name.clone(), state: "widened" });
        }
    }
}

fn missing(of: &[u64], from: &[u64]) -> Vec<u64> {
    of.iter().filter(|id| !from.contains(id)).copied().collect()
}
