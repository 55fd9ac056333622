//! The unfinished transactions in a node's metadata.

use super::named;
use crate::history::Tp;
use crate::invariants::batch::Marker;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_record::TransactionOutcome;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TransactionsView {
    /// The transactional ids that have an open transaction.
    pub open: Vec<Arc<str>>,
    /// The markers of ended transactions that no leader has confirmed yet.
    pub closing: Vec<(Tp, Marker)>,
}

pub(super) fn view_of(image: &Image) -> TransactionsView {
    let closing = image.transactions.all_closing().filter_map(|(tp, closing)| {
        let commits = closing.outcome == TransactionOutcome::Committed;
        Some((
            named(image, tp)?,
            Marker { producer: closing.identity.id.0, number: closing.number.0, commits },
        ))
    });
    let open = image.transactions.open().map(|(id, ..)| id.clone());
    TransactionsView { open: open.collect(), closing: closing.collect() }
}
