//! Resolves the name of a topic to its id, partitions and leaders.
//!
//! The cache only saves requests. It never refuses a call: a broker is asked before a topic counts as missing, and a
//! majority before a partition does.

use crate::backoff::Backoff;
use crate::error::{Error, ErrorCode, ErrorKind, Reason, Result};
use crate::inner::Inner;
use crate::metadata::TopicDescription;
use crate::types::TopicId;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::Instant;

/// Time to wait for a topic that no broker knows. It may have been created a moment ago.
const UNKNOWN_TOPIC_WAIT: Duration = Duration::from_secs(2);

/// Maximum number of topics in a request of [`Inner::current_ids`].
const TOPICS_MAX: usize = 1000;

/// The requirements of a caller of [`Inner::resolve`].
#[derive(Clone, Copy, Default)]
pub(crate) struct TopicRequirements {
    /// A partition that the topic must have.
    pub(crate) partition: Option<i32>,
    /// Checks a cached entry with the cluster. For calls that keep one topic id through all their attempts.
    pub(crate) current: bool,
    /// Lets the broker create the topic.
    pub(crate) create: bool,
}

impl TopicRequirements {
    pub(crate) const CURRENT: TopicRequirements =
        TopicRequirements { partition: None, current: true, create: false };

    pub(crate) fn partition(partition: i32) -> TopicRequirements {
        TopicRequirements { partition: Some(partition), ..TopicRequirements::default() }
    }

    pub(crate) fn is_met_by(self, topic: &TopicDescription) -> bool {
        self.partition.is_none_or(|p| usize::try_from(p).is_ok_and(|p| p < topic.partitions.len()))
    }
}

impl Inner {
    /// Returns a topic from the cache, or looks it up.
    pub(crate) async fn topic(&self, name: &str, create: bool) -> Result<Arc<TopicDescription>> {
        self.resolve(name, TopicRequirements { create, ..TopicRequirements::default() }).await
    }

    /// Returns a cached topic that meets the need and is younger than `metadata_max_age`.
    pub(crate) fn cached(
        &self,
        name: &str,
        requirements: TopicRequirements,
    ) -> Option<Arc<TopicDescription>> {
        let metadata = self.metadata.lock();
        let topic =
            metadata.topic(name).filter(|topic| !requirements.current && requirements.is_met_by(topic))?;
        (metadata.described_at(name)?.elapsed() < self.options.metadata_max_age).then_some(topic)
    }

    /// Returns a topic that meets the need, with retries until the call's deadline.
    pub(crate) fn resolve<'a>(
        &'a self,
        name: &'a str,
        requirements: TopicRequirements,
    ) -> BoxFuture<'a, Result<Arc<TopicDescription>>> {
        Box::pin(async move {
            let start = Instant::now();
            let deadline = self.deadline();
            let mut backoff = Backoff::new(self.options.retry);
            let mut last: Option<Error> = None;
            loop {
                if let Some(topic) = self.cached(name, requirements) {
                    return Ok(topic);
                }
                let known = self.metadata.lock().topic(name);
                let confirmed = known
                    .as_ref()
                    .is_some_and(|topic| requirements.current || !requirements.is_met_by(topic));
                let asked = tokio::time::timeout_at(deadline, self.ask(name, requirements, confirmed)).await;
                let error = match asked {
                    Ok(Ok(topic)) if requirements.is_met_by(&topic) => return Ok(topic),
                    Ok(Ok(topic)) if confirmed => return Err(no_partition(&topic, requirements)),
                    // This broker may lag. The topic is cached now, so the next response is a confirmed one.
                    Ok(Ok(_)) => continue,
                    Ok(Err(error)) => error,
                    Err(_) => {
                        return Err(match last {
                            Some(error) => error.give_up("gave up at the timeout"),
                            None => Error::timed_out(format!("no broker described topic {name} in time")),
                        });
                    }
                };
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) {
                    if start.elapsed() >= UNKNOWN_TOPIC_WAIT {
                        return Err(error);
                    }
                } else if let Some(topic) = known.filter(|topic| {
                    error.is_retriable() && !requirements.current && requirements.is_met_by(topic)
                }) {
                    // The old entry is worth an attempt: brokers refuse an id or a leader epoch that is out of date.
                    return Ok(topic);
                }
                last = Some(error.clone());
                self.pause(&mut backoff, deadline, error).await?;
            }
        })
    }

    /// Returns the ids that the topics have now, with one request for many topics. A single topic, and each that is
    /// missing or denied, is left out: the caller passes it to [`resolve`](Self::resolve).
    pub(crate) fn current_ids(
        &self,
        names: BTreeSet<Arc<str>>,
    ) -> BoxFuture<'_, Result<BTreeMap<Arc<str>, TopicId>>> {
        Box::pin(async move {
            let mut ids = BTreeMap::new();
            if names.len() > 1 {
                let all: Vec<String> = names.iter().map(|name| name.to_string()).collect();
                for topics in all.chunks(TOPICS_MAX) {
                    for info in self.ask_together(topics).await?.topics {
                        if let Ok(topic) = TopicDescription::parse(&info) {
                            ids.insert(topic.name, topic.id);
                        }
                    }
                }
            }
            Ok(ids)
        })
    }

    /// Asks about several topics, with retries until the call's deadline.
    async fn ask_together(&self, topics: &[String]) -> Result<v1::MetadataResponse> {
        // As in `resolve`, a majority is needed only to check a cached entry.
        let confirmed = topics.iter().any(|name| self.partitions_of(name) > 0);
        let request = v1::MetadataRequest { topics: topics.to_vec(), confirmed, ..Default::default() };
        let deadline = self.deadline();
        let mut backoff = Backoff::new(self.options.retry);
        let mut last = Error::timed_out("no broker described the topics in time");
        loop {
            match tokio::time::timeout_at(deadline, self.fetch_metadata(&request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => {
                    last = error.clone().give_up("gave up at the timeout");
                    self.pause(&mut backoff, deadline, error).await?;
                }
                Err(_) => return Err(last),
            }
        }
    }

    /// Asks the brokers once.
    async fn ask(
        &self,
        name: &str,
        requirements: TopicRequirements,
        confirmed: bool,
    ) -> Result<Arc<TopicDescription>> {
        if confirmed {
            self.ask_alone(name, requirements, true).await?;
        } else if requirements.create {
            let inner = self.clone();
            let name = name.to_owned();
            self.one_at_a_time(async move { inner.ask_alone(&name, requirements, false).await }).await?;
        } else {
            let response = self.refreshed(&[name.to_owned()]).await?;
            check_topic(&response, name)?;
        }
        // A later response may have replaced the topic, or removed it.
        self.metadata.lock().topic(name).ok_or_else(|| {
            let message = format!("topic {name} does not exist; create it first");
            Error::new(ErrorKind::Broker(ErrorCode::UnknownTopicOrPartition), message)
        })
    }

    /// Asks about one topic in a request of its own, because the flags apply to all topics of a request.
    async fn ask_alone(&self, name: &str, requirements: TopicRequirements, confirmed: bool) -> Result<()> {
        if self.cached(name, requirements).is_some() {
            // Another caller has looked it up in the meantime.
            return Ok(());
        }
        let request = v1::MetadataRequest {
            topics: vec![name.to_owned()],
            allow_auto_create: requirements.create,
            confirmed,
            ..Default::default()
        };
        check_topic(&self.fetch_metadata(&request).await?, name)
    }
}

/// Returns the error that a response has for a topic.
fn check_topic(response: &v1::MetadataResponse, name: &str) -> Result<()> {
    if let Some(info) = response.topics.iter().find(|topic| topic.name == name) {
        TopicDescription::parse(info)?;
    }
    Ok(())
}

fn no_partition(topic: &TopicDescription, requirements: TopicRequirements) -> Error {
    let count = topic.partitions.len();
    let wanted = requirements.partition.unwrap_or(-1);
    Error::invalid(format!("topic {} has {count} partitions, and no partition {wanted}", topic.name))
        .with_reason(Reason::UnknownPartition)
}
