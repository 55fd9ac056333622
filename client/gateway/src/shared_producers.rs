//! The producers that gather the records of many requests into batches. Each topic has its own, because a
//! producer's buffer, its streams and each of its requests wait for the slowest partition in them.
//!
//! Records stay in memory until they are acknowledged, so a write cannot give up its admission while it waits. Instead,
//! the writes to one topic get only a share of their user's part.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::{Error, Producer, ProducerBuilder};

/// Most topics with a producer of their own. It bounds the streams to a node, and the producer ids in a partition.
const OWN_PRODUCERS: usize = 64;

#[derive(Debug)]
pub(crate) struct SharedProducers {
    builder: ProducerBuilder,
    /// A producer is idle while this map has the only reference to it.
    by_topic: Mutex<BTreeMap<Arc<str>, Arc<Producer>>>,
    /// Serves all further topics while no other producer is idle.
    overflow: Arc<Producer>,
}

impl SharedProducers {
    /// # Errors
    /// The settings of `builder` are invalid.
    pub(crate) fn new(builder: ProducerBuilder) -> Result<Self, Error> {
        let overflow = Arc::new(builder.clone().build()?);
        Ok(SharedProducers { builder, by_topic: Mutex::default(), overflow })
    }

    /// Returns the producer of a topic. The caller must keep it until its records have their results.
    ///
    /// # Errors
    /// A new producer could not be built.
    pub(crate) fn of(&self, topic: &Arc<str>) -> Result<Arc<Producer>, Error> {
        let mut producers = self.by_topic.lock();
        if let Some(producer) = producers.get(topic) {
            return Ok(producer.clone());
        }
        let producer = if producers.len() < OWN_PRODUCERS {
            Arc::new(self.builder.clone().build()?)
        } else {
            let idle = producers.iter().find(|(_, producer)| Arc::strong_count(producer) == 1);
            let former = idle.map(|(topic, _)| topic.clone());
            match former.and_then(|former| producers.remove(&former)) {
                Some(producer) => producer,
                None => return Ok(self.overflow.clone()),
            }
        };
        producers.insert(topic.clone(), producer.clone());
        Ok(producer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::App;

    #[tokio::test]
    async fn a_busy_producer_serves_one_topic_and_an_idle_one_is_used_again() {
        let app = App::without_cluster();
        let of = |number: usize| app.shared_producers.of(&number.to_string().into()).unwrap();
        let mut busy: Vec<_> = (0..OWN_PRODUCERS).map(of).collect();
        assert!(Arc::ptr_eq(&of(0), &busy[0]));
        assert!(busy.iter().all(|producer| Arc::strong_count(producer) == 2));
        assert!(Arc::ptr_eq(&of(1000), &app.shared_producers.overflow));

        let idle = Arc::as_ptr(&busy.remove(7));
        assert_eq!(Arc::as_ptr(&of(1000)), idle);
    }
}
