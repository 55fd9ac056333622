//! The requests of a reader with `isolation.level=read_committed`.

use super::cluster::Cluster;
use super::fetch::{FetchOutcome, Fetcher};
use super::offsets::{Coordinator, stable_end_of};
use crate::history::transactions::{COPIERS, TransactionStep};
use crate::history::{Attempt, Tp};
use crate::workload::transactions::session_history::SessionHistory;
use crate::workload::transactions::{BALANCES, COPIES, ORDERS};
use rand::RngExt;
use std::collections::BTreeMap;
use std::rc::Rc;

/// A client's view of the cluster, with the topics of transactions.
pub(super) fn cluster_of(history: &SessionHistory, bootstrap: &str) -> Rc<Cluster> {
    let cluster = Cluster::new(&history.world, bootstrap, &[ORDERS, BALANCES, COPIES].map(str::to_owned));
    cluster.refresh_soon();
    cluster
}

pub struct CommittedReader {
    history: SessionHistory,
    cluster: Rc<Cluster>,
    fetcher: Fetcher,
    group: Coordinator,
    /// The stable end of each partition that was last recorded.
    stable_ends: BTreeMap<Tp, i64>,
}

impl CommittedReader {
    /// `rack` is empty if it has none.
    pub fn new(history: &SessionHistory, bootstrap: &str, rack: &str) -> CommittedReader {
        let cluster = cluster_of(history, bootstrap);
        let version = history.world.seed.fork("version").rng().random_range(12..=17);
        CommittedReader {
            history: history.clone(),
            fetcher: Fetcher::new(&cluster, version, rack).read_committed(),
            group: Coordinator::new(&cluster, COPIERS),
            cluster,
            stable_ends: BTreeMap::new(),
        }
    }

    pub fn seek(&mut self, tp: &Tp, offset: i64) {
        self.fetcher.go_to(tp, offset, -1);
    }

    pub fn position(&self, tp: &Tp) -> Option<i64> {
        self.fetcher.position(tp).map(|(offset, _)| offset)
    }

    /// Returns the offsets and attempts of new records, and the partitions whose position the cluster has changed.
    pub async fn poll(&mut self) -> (BTreeMap<Tp, Vec<(i64, Option<Attempt>)>>, Vec<(Tp, i64)>) {
        let mut records = BTreeMap::new();
        let mut resets = Vec::new();
        for (tp, found) in self.fetcher.poll().await {
            if let FetchOutcome::Records(reads) = &found {
                records.insert(tp, reads.iter().map(|read| (read.offset, read.attempt)).collect());
                continue;
            }
            found.record(self.history.session, &tp, |kind| self.history.record(kind));
            resets.extend(self.position(&tp).map(|offset| (tp, offset)));
        }
        for (tp, offset) in self.fetcher.stable_ends() {
            if self.stable_ends.insert(tp.clone(), offset) != Some(offset) {
                self.history.step(TransactionStep::StableEnd { tp: tp.clone(), offset, is_listed: false });
            }
        }
        (records, resets)
    }

    /// Asks the leader for the stable end.
    pub async fn stable_end(&self, tp: &Tp) -> Result<i64, String> {
        stable_end_of(&self.cluster, tp).await
    }

    /// Reads the stable offsets of the copier's group.
    pub async fn committed(&self, partitions: &[Tp]) -> Result<BTreeMap<Tp, i64>, String> {
        let committed = self.group.committed(self.history.session, ("", -1), partitions).await?;
        Ok(committed.into_iter().filter_map(|(tp, position)| Some((tp, position?.0))).collect())
    }
}
