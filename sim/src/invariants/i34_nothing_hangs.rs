//! I34: once faults stop, every transaction ends within its time-out and [`GRACE`], in the metadata and in every log.
//! Source: hazard 52 in hazards.md, KIP-664 and KIP-890.
//!
//! Like I19 it does not hold after every step. The run polls [`ended`] after the clients have stopped, and then lets
//! readers of committed records read every log to its end. There is no exception for unclean elections.

use super::batch::{self, Batch};
use crate::history::Tp;
use crate::observe::NodeView;
use std::collections::BTreeMap;
use std::time::Duration;

/// Name in reported violations.
pub const NAME: &str = "I34-nothing-hangs";

/// Time beyond its time-out within which a transaction must end.
pub const GRACE: Duration = Duration::from_secs(30);

/// The batches of a node's replica; none if it cannot be read, which I17 reports.
pub fn batches_of(view: &NodeView, tp: &Tp) -> Vec<Batch> {
    view.logs.read(tp).ok().and_then(|bytes| batch::parse(&bytes).ok()).unwrap_or_default()
}

/// The first offset of each transaction that is open in a log, by producer id.
pub fn open_in(batches: &[Batch]) -> BTreeMap<i64, i64> {
    let mut open = BTreeMap::new();
    // Compaction leaves empty batches.
    for batch in batches.iter().filter(|batch| batch.transactional && batch.count > 0) {
        if batch.marker.is_some() {
            open.remove(&batch.producer_id);
        } else {
            open.entry(batch.producer_id).or_insert(batch.base);
        }
    }
    open
}

/// Checks that the newest metadata has no open transaction and awaits no marker, and that no replica of these
/// partitions has an open transaction.
///
/// # Errors
/// Describes the first transaction that has not ended.
pub fn ended(views: &BTreeMap<u64, NodeView>, partitions: &[Tp]) -> Result<(), String> {
    let newest = views.values().max_by_key(|view| view.image.index).ok_or("no node runs")?;
    if let Some(id) = newest.image.transactions.open.first() {
        return Err(format!("the metadata has an open transaction of {id}"));
    }
    if let Some((tp, marker)) = newest.image.transactions.closing.first() {
        return Err(format!("the metadata awaits {marker:?} in {tp}"));
    }
    for (view, tp) in views.values().flat_map(|view| partitions.iter().map(move |tp| (view, tp))) {
        if let Some((producer, offset)) = open_in(&batches_of(view, tp)).first_key_value() {
            let node = view.node;
            return Err(format!(
                "{tp} on node {node} has no marker for offset {offset} of producer {producer}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::batch::Marker;
    use crate::invariants::batch::made::Entry::{self, Abort, Commit, Record};
    use crate::invariants::batch::made::transactional_log;
    use crate::invariants::ledger::LedgerKeeper;
    use crate::invariants::testkit::{TestBench, tp};
    use crate::observe::TransactionsView;

    fn check(log: &[Entry], transactions: TransactionsView) -> Result<(), String> {
        let mut bench = TestBench::new(|ledger| Box::new(LedgerKeeper(ledger)));
        bench.image.transactions = transactions;
        bench.publish();
        bench.log(3, transactional_log(log));
        bench.finish().unwrap();
        ended(&bench.nodes, &[tp()])
    }

    #[test]
    fn a_record_without_a_marker_hangs() {
        check(&[Record(1), Commit(1), Record(2), Abort(2)], TransactionsView::default()).unwrap();
        let hangs = check(&[Record(1), Abort(1), Record(2), Record(3)], TransactionsView::default());
        assert!(hangs.unwrap_err().contains("on node 3 has no marker for offset 2"));
    }

    #[test]
    fn the_metadata_must_have_nothing_open_or_closing() {
        let open = TransactionsView { open: vec!["a".into()], ..TransactionsView::default() };
        assert!(check(&[], open).unwrap_err().contains("open transaction of a"));
        let closing = vec![(tp(), Marker { producer: 1, number: 1, commits: true })];
        let closing = TransactionsView { closing, ..TransactionsView::default() };
        assert!(check(&[], closing).unwrap_err().contains("awaits"));
    }
}
