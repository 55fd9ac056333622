//! A reader that makes the calls of `strandline consume --exit-at-end`, again and again. The command's own code needs
//! signals and standard output, so it cannot run here.

use super::read::{read_of, record_error};
use super::{Signal, tp_of};
use crate::history::{EventKind, Session};
use crate::world::ClientWorld;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Error, ErrorKind, Isolation, OffsetSpec, TopicPartition};

const RECORDS_AT_ONCE: usize = 4096;
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Pause between two runs of the command.
const PAUSE: Duration = Duration::from_secs(1);

/// The repeated command. Clones share the signals.
#[derive(Clone, Debug)]
pub struct Consume {
    pub bootstrap: String,
    pub partitions: Vec<TopicPartition>,
    pub stop: Signal,
    /// Set once a run has read all partitions to their ends.
    pub has_succeeded: Signal,
}

impl Consume {
    /// Runs the command until `stop` is set, each time with a new client.
    pub async fn repeat(&self, world: ClientWorld) {
        while !self.stop.is_set() {
            let session = world.recorder.new_session();
            if let Err(error) = self.read_to_end(&world, session).await {
                record_error(&world, session, &error);
            }
            world.recorder.record(&world.name, EventKind::Gone { session });
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn read_to_end(&self, world: &ClientWorld, session: Session) -> Result<(), Error> {
        let seed = world.seed.nth(world.recorder.now_us()).value();
        let client = world.sdk(&self.bootstrap).seed(seed).build()?.with_isolation(Isolation::Committed);
        let latest: Vec<_> = self.partitions.iter().map(|tp| (tp.clone(), OffsetSpec::Latest)).collect();
        let mut ends = client.admin().list_offsets(latest).await?;
        let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Error).build()?;
        consumer.assign(self.partitions.clone())?;
        for tp in &self.partitions {
            consumer.seek(tp, OffsetSpec::Earliest)?;
            world.recorder.record(&world.name, EventKind::Position { session, tp: tp_of(tp), offset: 0 });
        }
        let mut sought = BTreeSet::new();
        while !self.stop.is_set() {
            let records = match consumer.poll(RECORDS_AT_ONCE, POLL_TIMEOUT).await {
                Ok(records) => records,
                Err(error) => match error.kind() {
                    // Every partition reports this once, because it is assigned before the seek to its start.
                    ErrorKind::NoOffset(tp) if sought.insert(tp.clone()) => continue,
                    _ => return Err(error),
                },
            };
            for record in &records {
                world.recorder.record(&world.name, read_of(session, record));
            }
            ends.retain(|tp, end| consumer.position(tp).unwrap_or(0) < end.offset.unwrap_or(0));
            if ends.is_empty() {
                self.has_succeeded.set();
                break;
            }
        }
        Ok(())
    }
}
