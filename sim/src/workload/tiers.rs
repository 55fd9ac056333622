//! Tiered topics. All topics of the run that are not compacted are tiered, so the usual clients read both
//! tiers.
//!
//! An idempotent producer that has died keeps its last batches local for longer than a run lasts. So three
//! further topics have producers without idempotence, and with timestamps out of order. A *prober* reads them
//! at random offsets, looks up times and deletes records. A *switcher* turns uploads and tiering off and on.
//!
//! Not covered: an object is lost for good only while the disks have its records. A restore runs only together with a
//! backup; for the bucket alone, I52 checks which objects it would choose. Orphans that land late may stay, because no
//! run lasts until the daily pass. Beside queues or links, I51 checks only the leader epochs.

use super::offsets::delete_some;
use super::produce::TopicKind;
use super::read::{read_of, record_error};
use super::{Signal, tp_of};
use crate::history::tiers::{Probe, Stamp};
use crate::history::{EventKind, Session, TopicSettings};
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use crate::world::ClientWorld;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_client::{Client, Error, ErrorKind, OffsetSpec, ReadOptions, TopicPartition};
use strandline_node::config::NodeConfig;

/// Prefix of the probers' host names.
pub const PROBER: &str = "prober-";
/// Loses old records to DeleteRecords, and in some runs to retention.
pub const ARCHIVE: &str = "archive";
/// Has two replicas, of which one is enough, and unclean elections.
pub const FRAGILE: &str = "fragile";
/// Begins without tiering. The switcher changes its settings.
pub const SWITCHED: &str = "switched";
pub const ENABLE: &str = "remote.storage.enable";
pub const COPY_DISABLE: &str = "remote.log.copy.disable";
/// Small enough for evictions.
pub const CACHE_BYTES: u64 = 64 << 10;
pub const SEGMENT_BYTES_MAX: usize = 10_000;
pub const LOCAL_RETENTION_BYTES_MAX: usize = 8_192;
const RETENTION_BYTES: u64 = 24 << 10;
/// In its first rounds, the prober of [`ARCHIVE`] deletes most of the log, so that the log start moves into
/// objects that are being uploaded. Later it leaves remote records for the readers.
const DEEP_DELETION_ROUNDS: u32 = 20;

/// The tiering of a run, drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct TierPlan(pub Seed);

fn set(topic: &mut TopicPlan, key: &str, value: impl ToString) {
    topic.configs.retain(|(known, _)| known != key);
    topic.configs.push((key.to_owned(), value.to_string()));
}

impl TierPlan {
    /// The further topics, each with one partition.
    pub fn topics(self) -> [TopicPlan; 3] {
        let [mut archive, mut fragile, mut switched] = [ARCHIVE, FRAGILE, SWITCHED].map(|name| TopicPlan {
            name: name.to_owned(),
            settings: TopicSettings::durable(1, 3),
            configs: Vec::new(),
            own_producer: Some(TopicKind::Tiered),
        });
        if self.0.fork("retention").rng().random_bool(0.5) {
            archive.settings.retention_bytes = Some(RETENTION_BYTES);
            set(&mut archive, "retention.bytes", RETENTION_BYTES);
        }
        fragile.settings =
            TopicSettings { min_insync: 1, unclean_elections: true, ..TopicSettings::durable(1, 2) };
        set(&mut fragile, "min.insync.replicas", 1);
        set(&mut fragile, "unclean.leader.election.enable", true);
        set(&mut switched, "remote.log.delete.on.disable", true);
        [archive, fragile, switched]
    }

    /// Adds the keys of tiering to a topic, unless it is compacted.
    pub fn tier(self, topic: &mut TopicPlan) {
        if topic.settings.compacted {
            return;
        }
        let mut rng = self.0.fork(&topic.name).rng();
        let mut one_of = |these: &[i64]| *these.choose(&mut rng).expect("it is not empty");
        set(topic, ENABLE, topic.name != SWITCHED);
        set(topic, "segment.bytes", one_of(&[4_096, SEGMENT_BYTES_MAX as i64]));
        set(topic, "local.retention.bytes", one_of(&[1, LOCAL_RETENTION_BYTES_MAX as i64]));
        set(topic, "local.retention.ms", one_of(&[-2, 1, 2_000]));
    }

    pub fn configure(self, config: &mut NodeConfig) {
        let mut rng = self.0.fork("nodes").rng();
        config.remote_log_location = Some("/bucket".to_owned());
        config.remote_log_cache_bytes = CACHE_BYTES;
        config.remote_log_upload_interval = Duration::from_millis(rng.random_range(200..3_000));
        config.remote_log_delete_delay = Duration::from_secs(3);
        config.log_retention_check_interval = Duration::from_millis(rng.random_range(200..1_000));
    }
}

fn impatient_client(world: &ClientWorld, bootstrap: &str) -> Client {
    world.sdk(bootstrap).operation_timeout(Duration::from_secs(3)).build().expect("the options are usable")
}

/// The prober of one topic.
pub async fn probe(world: ClientWorld, bootstrap: &str, topic: &str, stop: &Signal) {
    let client = impatient_client(&world, bootstrap);
    let session = world.recorder.new_session();
    let tp = TopicPartition::new(topic, 0);
    let mut rng = world.seed.fork("prober").rng();
    let mut deep_rounds = if topic == ARCHIVE { DEEP_DELETION_ROUNDS } else { 0 };
    while !stop.is_set() {
        let probe = probe_once(&world, session, &client, &tp, &mut rng).await.unwrap_or_else(|error| {
            record_error(&world, session, &error);
            let is_final = match error.kind() {
                ErrorKind::OffsetOutOfRange { position, log_start_offset, .. } => {
                    position >= log_start_offset
                }
                _ => !error.is_retriable(),
            };
            let position = match error.kind() {
                ErrorKind::OffsetOutOfRange { position, .. } | ErrorKind::Truncated { position, .. } => {
                    Some(*position)
                }
                _ => None,
            };
            is_final.then(|| Probe::Refused { position, why: error.to_string() })
        });
        if let Some(probe) = probe {
            world.recorder.record(&world.name, EventKind::Probed { session, tp: tp_of(&tp), probe });
        }
        let (chance, percent) = if deep_rounds > 0 { (0.4, 40..100) } else { (0.08, 0..50) };
        deep_rounds = deep_rounds.saturating_sub(1);
        if topic != SWITCHED && rng.random_bool(chance) {
            delete_some(&world, session, &client, &tp, percent, &mut rng).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(20..400))).await;
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

/// Reads at a random offset, and then makes a lookup.
async fn probe_once(
    world: &ClientWorld,
    session: Session,
    client: &Client,
    tp: &TopicPartition,
    rng: &mut StdRng,
) -> Result<Option<Probe>, Error> {
    let list = async |spec| {
        let listed = client.admin().list_offsets([(tp.clone(), spec)]).await?;
        let timestamp_ms = listed[tp].timestamp_ms.unwrap_or(-1);
        Ok::<_, Error>(listed[tp].offset.map(|offset| Stamp { offset, timestamp_ms }))
    };
    let ends = [list(OffsetSpec::Earliest).await?, list(OffsetSpec::Latest).await?];
    let [start, end] = ends.map(|found| found.map_or(0, |found| found.offset));
    if start >= end {
        return Ok(None);
    }
    let offset = rng.random_range(start..end);
    let options =
        ReadOptions { max_records: 10, max_bytes: rng.random_range(1..8_000), ..Default::default() };
    let page = client.read(tp, OffsetSpec::Offset(offset), options).await?;
    world.recorder.record(&world.name, EventKind::Position { session, tp: tp_of(tp), offset });
    page.records.iter().for_each(|record| world.recorder.record(&world.name, read_of(session, record)));
    let Some(record) = page.records.last() else { return Ok(None) };
    let read = Stamp { offset: record.offset, timestamp_ms: record.timestamp_ms };
    Ok(Some(match rng.random_bool(0.8) {
        true => Probe::ByTime { read, found: list(OffsetSpec::Timestamp(read.timestamp_ms)).await? },
        false => Probe::Largest { read, found: list(OffsetSpec::MaxTimestamp).await? },
    }))
}

/// The switcher.
pub async fn switch(world: ClientWorld, bootstrap: &str, stop: &Signal) {
    let client = impatient_client(&world, bootstrap);
    let mut rng = world.seed.fork("switcher").rng();
    while !stop.is_set() {
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..4_000))).await;
        let wanted = [(ENABLE, rng.random_bool(0.75)), (COPY_DISABLE, rng.random_bool(0.2))];
        let set = wanted.map(|(key, value)| (key.to_owned(), value.to_string()));
        let result = client.admin().alter_topic(SWITCHED, set, []).await.map_err(|error| error.to_string());
        world.recorder.note(&world.name, format_args!("{wanted:?}: {result:?}"));
    }
}
