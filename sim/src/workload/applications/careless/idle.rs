//! One caller stops polling its future, and another one needs the same client, producer or consumer (I65).

use super::cancellation::Cancellation;
use super::{NOTES, Round, STOCK};
use futures::future::{LocalBoxFuture, pending};
use futures::{FutureExt, SinkExt};
use rand::RngExt;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{OffsetAndMetadata, OffsetSpec, ReadOptions, Result, TopicPartition};

/// Size of a buffer that holds only a few records.
const BUFFER_BYTES: usize = 8_000;

/// A call whose result nobody reads.
struct IdleCall<'a> {
    name: &'static str,
    future: LocalBoxFuture<'a, ()>,
}

impl<'a> IdleCall<'a> {
    fn new(name: &'static str, future: impl Future + 'a) -> IdleCall<'a> {
        IdleCall { name, future: future.map(drop).boxed_local() }
    }

    /// Polls this call a few times, and then keeps or drops it while `other` must be served.
    async fn run_beside(
        mut self,
        round: &mut Round<'_>,
        other_name: &str,
        other: impl AsyncFnMut() -> Result<()>,
    ) {
        Cancellation::draw(&mut round.process.rng).poll(self.future.as_mut()).await;
        if round.process.rng.random_bool(0.25) {
            drop(self.future);
            round.expect_service(other_name, &format!("a cancelled {}", self.name), other).await;
        } else {
            round.expect_service(other_name, &format!("an idle {}", self.name), other).await;
        }
    }
}

/// The idle call is the first one of its client.
pub async fn lookup(round: &mut Round<'_>) -> Result<()> {
    let client = round.process.client.clone();
    let admin = client.admin();
    let producer = client.producer().build()?;
    let partition = TopicPartition::new(NOTES, 0);
    let (_, record) = round.record(NOTES, 40);
    let idle = match round.process.rng.random_range(0..6) {
        0 => IdleCall::new("sink", async {
            let mut sink = producer.sink();
            _ = sink.feed(record).await;
            pending::<()>().await;
        }),
        1 => IdleCall::new("send_and_wait", producer.send_and_wait(record)),
        2 => IdleCall::new("Producer::topic", producer.topic(NOTES)),
        3 => IdleCall::new("read", client.read(&partition, OffsetSpec::Earliest, ReadOptions::default())),
        4 => IdleCall::new("list_offsets", admin.list_offsets([(partition.clone(), OffsetSpec::Latest)])),
        _ => {
            let mut consumer = client.consumer().build()?;
            consumer.assign([partition.clone()])?;
            IdleCall::new("recv", async move { consumer.recv().await })
        }
    };
    let other = client.producer().build()?;
    let record = round.record(STOCK, 40).1.key("pens");
    let write = async || other.send_and_wait(record.clone()).await.map(drop);
    idle.run_beside(round, "send_and_wait of another producer", write).await;
    Ok(())
}

/// The idle call waits for room in the buffer, or has found room and waits for its topic.
pub async fn send(round: &mut Round<'_>) -> Result<()> {
    let producer = round.process.client.producer().buffer_bytes(BUFFER_BYTES).batch_bytes(1_000).build()?;
    // Two of these do not fit into the buffer.
    let (_, record) = round.record(NOTES, BUFFER_BYTES * 2 / 3);
    if round.process.rng.random_bool(0.7) {
        drop(producer.send_ref(&record).await?);
    }
    let idle = IdleCall::new("send", producer.send(record.clone()));
    let write = async || producer.send_and_wait(record.clone()).await.map(drop);
    idle.run_beside(round, "send_and_wait of the same producer", write).await;
    Ok(())
}

/// Two tasks commit for one consumer.
pub async fn commit(round: &mut Round<'_>) -> Result<()> {
    let mut consumer = round.process.consumer("careless-committers").auto_commit(false).build()?;
    let partition = TopicPartition::new(NOTES, 0);
    consumer.assign([partition.clone()])?;
    consumer.poll(1, Duration::from_millis(200)).await?;
    let offsets = BTreeMap::from([(partition, OffsetAndMetadata::new(0))]);
    let idle = if round.process.rng.random_bool(0.5) {
        IdleCall::new("commit", consumer.commit())
    } else {
        IdleCall::new("commit_offsets", consumer.commit_offsets(&offsets))
    };
    idle.run_beside(round, "commit of the same consumer", async || consumer.commit().await).await;
    Ok(())
}
