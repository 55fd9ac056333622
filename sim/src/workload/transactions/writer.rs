//! A client that writes transactions of up to four batches to two topics.

use super::producer::Producers;
use super::script::{Script, ScriptRecord, Write};
use super::{BALANCES, ClientSettings, ORDERS, ProducerKind, partitions_of};
use crate::world::ClientWorld;
use rand::RngExt;
use rand::seq::IndexedRandom;

pub async fn write(
    world: ClientWorld,
    producer_kind: ProducerKind,
    new_ids: bool,
    client_settings: &ClientSettings,
) {
    let mut rng = world.seed.fork("writer").rng();
    let mut producers = Producers::new(&world, producer_kind, new_ids, client_settings);
    let partitions = partitions_of(&[ORDERS, BALANCES]);
    while producers.ready().await {
        let count = if rng.random_bool(0.03) { 0 } else { rng.random_range(1..=4) };
        let writes = (0..count).map(|_| Write {
            tp: partitions.choose(&mut rng).expect("there are partitions").clone(),
            items: (0..rng.random_range(1..=3)).map(|_| ScriptRecord::draw(&mut rng, None)).collect(),
            pause: client_settings.pause.mul_f64(rng.random_range(0.0..0.5)),
        });
        let writes = writes.collect();
        producers.run(&Script::draw(&mut rng, writes, client_settings.mishaps)).await;
        // Without a pause the next transaction races with the markers of this one.
        if rng.random_bool(0.6) {
            tokio::time::sleep(client_settings.pause.mul_f64(rng.random_range(0.0..3.0))).await;
        }
    }
}
