//! ListTransactions. There are no transactions, so tools that look for open ones get an empty list.

use kafka_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};

/// The states of a transaction in Kafka.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Kafka refuses no client here: it omits the transactional ids that the client may not describe (KIP-664).
pub fn list(request: ListTransactionsRequest) -> ListTransactionsResponse {
    let mut unknown = request.state_filters;
    unknown.retain(|state| !STATES.contains(&state.as_str()));
    ListTransactionsResponse::default().with_unknown_state_filters(unknown)
}
