//! A client that copies each committed record of one topic to the partition of the same number in another one. Each
//! transaction also commits its positions. After one that is not known to be committed, it reads them back.

use super::producer::Producers;
use super::reader::{Reader, ReaderKind};
use super::script::{Script, ScriptRecord, Write};
use super::{COPIES, ClientSettings, ORDERS, ProducerKind, partitions_of};
use crate::history::Tp;
use crate::world::ClientWorld;
use rand::RngExt;
use std::time::Duration;
use tokio::time::sleep;

/// Most records of one batch, which must fit into a segment.
const BATCH_RECORDS: usize = 6;

pub async fn copy(world: ClientWorld, producer_kind: ProducerKind, client_settings: &ClientSettings) {
    let mut rng = world.seed.fork("copier").rng();
    let kind = if producer_kind == ProducerKind::Sdk {
        ReaderKind::Sdk
    } else {
        ReaderKind::Kafka { rack: String::new() }
    };
    let mut reader = Reader::new(&world, &kind, partitions_of(&[ORDERS]), client_settings);
    let mut producers = Producers::new(&world, producer_kind, false, client_settings);
    let mut has_positions = false;
    while producers.ready().await {
        sleep(client_settings.pause.mul_f64(rng.random_range(0.0..2.0))).await;
        has_positions = has_positions || reader.rewind().await;
        if !has_positions {
            continue;
        }
        let mut writes = Vec::new();
        for (source, originals) in reader.poll().await {
            for originals in originals.chunks(BATCH_RECORDS) {
                let items =
                    originals.iter().map(|(_, original)| ScriptRecord::draw(&mut rng, *original)).collect();
                writes.push(Write { tp: Tp::new(COPIES, source.partition), items, pause: Duration::ZERO });
            }
        }
        if !writes.is_empty() {
            let offsets = reader.positions().clone();
            let consumer = reader.consumer();
            let script =
                Script { offsets, consumer, ..Script::draw(&mut rng, writes, client_settings.mishaps) };
            has_positions = producers.run(&script).await;
        }
    }
}
