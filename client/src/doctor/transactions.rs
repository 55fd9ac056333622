//! Transactions that the cluster should have aborted by now.

use super::Finding;
use super::kinds::TRANSACTION_OVERDUE;
use crate::admin::Admin;
use crate::error::{ErrorCode, Result};
use std::time::Duration;
use strandline_wire::{shell, v1};

/// Time after its time-out within which a transaction ends, even if a node fails just then.
const GRACE: Duration = Duration::from_secs(30);

/// An open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TransactionFacts {
    pub id: String,
    pub start_ms: i64,
    pub timeout: Duration,
}

pub(super) async fn gather(admin: &Admin) -> Result<Vec<TransactionFacts>> {
    let all =
        match admin.matching_transactions(v1::ListTransactionsRequest { only_open: true, group: None }).await
        {
            // Nodes of an older release have none.
            Err(error) if error.code() == Some(ErrorCode::Rejected) => Vec::new(),
            all => all?,
        };
    let open = all.into_iter().filter_map(|it| {
        Some(TransactionFacts { start_ms: it.start_time_ms?, timeout: it.timeout, id: it.transactional_id })
    });
    Ok(open.collect())
}

/// Returns one finding for all overdue transactions, which names the oldest.
pub(super) fn examine(open: &[TransactionFacts], wall_ms: i64) -> Option<Finding> {
    let age =
        |it: &TransactionFacts| Duration::from_millis(wall_ms.saturating_sub(it.start_ms).max(0) as u64);
    let overdue: Vec<_> = open.iter().filter(|it| age(it) > it.timeout + GRACE).collect();
    let oldest = overdue.iter().min_by_key(|it| it.start_ms)?;
    let others = match overdue.len() - 1 {
        0 => String::new(),
        others => format!(" ({others} more overdue)"),
    };
    Some(Finding {
        kind: &TRANSACTION_OVERDUE,
        what: format!(
            "the transaction of {} has been open for {} s, with a timeout of {} s{others}; readers of committed \
             records wait behind it",
            shell::word(&oldest.id),
            age(oldest).as_secs(),
            oldest.timeout.as_secs()
        ),
        cure: format!(
            "`strandline txn describe {0}` shows its partitions, and `strandline txn abort {0}` ends it",
            shell::operand(&oldest.id)
        ),
        nodes: Vec::new(),
        effect_of: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_overdue_only_well_after_its_own_time_out() {
        let open = |id: &str, start_ms, seconds| TransactionFacts {
            id: id.to_owned(),
            start_ms,
            timeout: Duration::from_secs(seconds),
        };
        let all = [open("patient", 0, 900), open("b", 2_000, 60), open("a", 1_000, 60)];
        assert_eq!(examine(&all, 91_000), None);
        let cure = examine(&[open("a; b", 0, 1)], 100_000).unwrap().cure;
        assert!(cure.contains("`strandline txn abort 'a; b'`"), "{cure}");
        let what = examine(&all, 100_000).unwrap().what;
        assert!(
            what.contains("of a has been open for 99 s, with a timeout of 60 s (1 more overdue)"),
            "{what}"
        );
    }
}
