//! The action in which a link misses the tombstones of a compacted topic: it is paused or cut off for longer than
//! `delete.retention.ms`. The copy must then have the same live keys, or the link must say that it may not (I41).

use super::operator::LINK;
use super::{ClusterPair, topic};
use crate::invariants::i40_caught_up::WITHIN;
use crate::invariants::i41_results::broken;
use crate::invariants::link_ledger::Side;
use crate::world::Failure;
use bytes::Bytes;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Client, Compression, Error, OffsetSpec, ReadOptions, Record, TopicPartition};

const PRICES: &str = "prices";
const DELETED: &str = "deleted";
const RETENTION: &str = "delete.retention.ms";
/// Two values do not fit into one segment.
const VALUE_BYTES: usize = 2_500;
/// Most writes that give the cleaner a reason to run. A clock that has jumped may keep a tombstone for longer.
const ROUNDS: usize = 15;

impl ClusterPair<'_, '_> {
    /// Runs the action, at most once in a run. Ends with a fault-free phase.
    pub(super) fn delete_keys_unseen(&mut self) -> Result<(), Failure> {
        if self.harness.plan.topics.iter().any(|topic| topic.name == PRICES) {
            return Ok(());
        }
        self.without_faults(Self::miss_tombstone)?;
        self.kill_a_leader()?;
        self.without_faults(|pair| {
            pair.recover_and_compare()?;
            if let Some(difference) = pair.compare_keys()? {
                pair.expect_warnings(&difference)?;
            }
            // Otherwise the faults of later actions would outlast the tombstones too.
            pair.retry_until_success(pair.open, "keep tombstones", async |local, _| {
                local.admin().alter_topic(PRICES, [(RETENTION.to_owned(), "864000000".to_owned())], []).await
            })?;
            pair.retry_until_success(pair.copying_side(), "start --again", async |local, _| {
                local.admin().links().copy_again(LINK, &[PRICES.to_owned()]).await
            })?;
            pair.recover_and_compare()?;
            pair.compare_keys()?
                .map_or(Ok(()), |what| broken(format!("after a new copy, {what}")))
                .map_err(Failure::Safety)
        })
    }

    fn miss_tombstone(&mut self) -> Result<(), Failure> {
        let mut prices = topic(PRICES, 1, 3);
        let copy = self.copying_side();
        let configs = [
            ("cleanup.policy", "compact"),
            ("segment.bytes", "4096"),
            ("min.cleanable.dirty.ratio", "0.01"),
            (RETENTION, "5000"),
        ];
        prices.configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        self.create_topic(prices.clone())?;
        self.harness.plan.topics.push(prices);
        self.put(DELETED, true)?;
        self.put("kept", true)?;
        self.recover_and_compare()?;
        self.pass(0..3_000)?;
        let cut = self.rng.random_bool(0.4).then(|| self.separate());
        if cut.is_none() {
            self.retry_until_success(copy, "pause", async |local, _| {
                local.admin().links().pause(LINK).await
            })?;
        }
        self.pass(500..1_000)?;
        self.put(DELETED, false)?;
        for _ in 0..ROUNDS {
            self.put("changing", true)?;
            self.pass(500..1_000)?;
            if !self.keys(self.open)?.contains_key(DELETED.as_bytes()) {
                break;
            }
        }
        cut.into_iter().for_each(|cut| self.harness.repair(cut));
        self.retry_until_success(copy, "resume", async |local, _| local.admin().links().resume(LINK).await)
    }

    fn expect_warnings(&mut self, difference: &str) -> Result<(), Failure> {
        let copy = self.copying_side();
        let until_us = self.now_us() + WITHIN.as_micros() as u64;
        self.note(format_args!("{difference}"));
        while self
            .status(copy)?
            .topic(PRICES)
            .is_none_or(|topic| topic.stopped.is_none() && topic.note.is_none())
        {
            if self.now_us() >= until_us {
                return broken(format!("{difference}, and the status has no warning"))
                    .map_err(Failure::Safety);
            }
            self.pass(1_000..2_000)?;
        }
        let verified = self.retry_until_success(copy, "verify", async |local, _| {
            local.admin().links().verify(LINK, &TopicPartition::new(PRICES, 0), true, |_| {}).await
        })?;
        match verified.difference {
            Some(_) => Ok(()),
            None => broken(format!("{difference}, and verify finds no difference")).map_err(Failure::Safety),
        }
    }

    /// Writes a value or a tombstone to the open cluster.
    fn put(&mut self, key: &'static str, has_value: bool) -> Result<(), Failure> {
        self.retry_until_success(self.open, &format!("write the key {key}"), async move |local, _| {
            let record = Record::to(PRICES).key(key);
            let record = if has_value { record.value(vec![b'x'; VALUE_BYTES]) } else { record };
            local.producer().compression(Compression::None).build()?.send_and_wait(record).await.map(drop)
        })
    }

    /// Describes a key that has a value in only one cluster.
    fn compare_keys(&mut self) -> Result<Option<String>, Failure> {
        let [old, new] = [self.keys(Side::Old)?, self.keys(Side::New)?].map(|keys| {
            keys.into_iter().filter_map(|(key, lives)| lives.then_some(key)).collect::<BTreeSet<_>>()
        });
        Ok(old
            .symmetric_difference(&new)
            .next()
            .map(|key| format!("only one cluster has the key {key:?} of {PRICES}")))
    }

    fn keys(&mut self, side: Side) -> Result<BTreeMap<Bytes, bool>, Failure> {
        self.retry_until_success(side, "read the keys", async |local, _| read_keys(&local).await)
    }
}

/// Returns each key in the log, and whether its last record has a value.
async fn read_keys(client: &Client) -> Result<BTreeMap<Bytes, bool>, Error> {
    let tp = TopicPartition::new(PRICES, 0);
    let mut keys = BTreeMap::new();
    let mut next = 0;
    let end = client.admin().list_offsets([(tp.clone(), OffsetSpec::Latest)]).await?[&tp].offset.unwrap_or(0);
    while next < end {
        let page = client.read(&tp, OffsetSpec::Offset(next), ReadOptions::default()).await?;
        keys.extend(
            page.records.into_iter().filter_map(|record| Some((record.key?, record.value.is_some()))),
        );
        next = page.next_offset;
    }
    Ok(keys)
}
