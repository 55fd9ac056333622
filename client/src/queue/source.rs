//! A topic and a share group, with the lookups and tasks that receiving and acknowledging have in common.

use crate::client::Client;
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::decoding::Decoding;
use crate::error::Result;
use crate::inner::Inner;
use crate::metadata::TopicDescription;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1::{self, queues_client::QueuesClient};
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval between lookups of a topic while its queue is in use. A leader that is frozen or cut off looks
/// like one without records, and only the other brokers know its successor.
pub(super) const LOOKUP_PERIOD: Duration = Duration::from_millis(250);

pub(crate) fn stub(channel: Channel) -> QueuesClient<Channel> {
    QueuesClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

pub(super) struct Source {
    pub(super) inner: Arc<Inner>,
    pub(super) topic: Arc<str>,
    pub(super) group: String,
    pub(super) decoding: Decoding,
    /// Has a receiver for each task that may hold locks.
    tasks: watch::Sender<()>,
}

impl Source {
    pub(super) fn new(client: &Client, topic: &str, group: &str) -> Arc<Source> {
        let inner = client.inner.clone();
        let tasks = watch::Sender::new(());
        Arc::new(Source {
            inner,
            topic: topic.into(),
            group: group.to_owned(),
            decoding: client.decoding.clone(),
            tasks,
        })
    }

    /// Returns the cached topic whatever its age, since [`look_up`](Self::look_up) renews it.
    pub(super) async fn describe(&self) -> Result<Arc<TopicDescription>> {
        let known = self.inner.metadata.lock().topic(&self.topic);
        match known {
            Some(topic) => Ok(topic),
            None => self.inner.topic(&self.topic, false).await,
        }
    }

    /// Starts a lookup of the topic, unless this client has just done so. Returns when the next one is due.
    /// Lookups do not wait for each other, since one may have gone to a frozen broker.
    pub(super) fn look_up(&self) -> Instant {
        let now = Instant::now();
        let mut due = self.inner.queue_lookups.lock();
        if let Some(at) = due.get(&self.topic).filter(|at| **at > now) {
            return *at;
        }
        due.retain(|_, at| *at > now);
        due.insert(self.topic.clone(), now + LOOKUP_PERIOD);
        let inner = self.inner.clone();
        let request = v1::MetadataRequest { topics: vec![self.topic.to_string()], ..Default::default() };
        tokio::spawn(async move { inner.fetch_metadata(&request).await.is_ok() });
        now + LOOKUP_PERIOD
    }

    /// Spawns a task that outlives its caller to give locks back.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let running = self.tasks.subscribe();
        tokio::spawn(async move {
            task.await;
            drop(running);
        });
    }

    pub(super) async fn finish_tasks(&self) {
        let _ = tokio::time::timeout(self.inner.options.request_timeout, self.tasks.closed()).await;
    }
}
