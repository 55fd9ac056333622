//! A transactional producer that cancels its calls, and goes on with the next transaction (I65, I66).

use super::cancellation::{Cancellation, maybe_cancel};
use super::{Round, TRANSFERS};
use crate::history::Attempt;
use crate::invariants::i66_dropped_calls::Expected;
use crate::workload::applications::DELIVERY_TIMEOUT;
use rand::RngExt;
use std::time::Duration;
use strandline_client::{Result, Transaction};

const TRANSACTIONS_PER_ROUND: usize = 4;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn run(round: &mut Round<'_>) -> Result<()> {
    // With an id of its own, no late request of an earlier round can fence the producer.
    let id = format!("careless-{}", round.process.world.recorder.new_call());
    let builder = round.process.client.producer().transactional_id(id).delivery_timeout(DELIVERY_TIMEOUT);
    let producer = builder.transaction_timeout(TRANSACTION_TIMEOUT).build()?;
    for _ in 0..TRANSACTIONS_PER_ROUND {
        if round.process.rng.random_bool(0.3) {
            Cancellation::draw(&mut round.process.rng).apply(producer.begin()).await;
        }
        let begin = async || producer.begin().await;
        let begun = round.expect_service("begin", "cancelled calls of earlier transactions", begin).await;
        let Some(transaction) = begun else { break };
        let sent = send(round, &transaction).await;
        end(round, transaction, &sent).await;
    }
    Ok(())
}

/// Returns the records that the transaction has accepted.
async fn send(round: &mut Round<'_>, transaction: &Transaction) -> Vec<Attempt> {
    let mut sent = Vec::new();
    for partition in [0, 1, 0] {
        let (attempt, record) = round.record(TRANSFERS, 40);
        match maybe_cancel(&mut round.process.rng, transaction.send(record.partition(partition))).await {
            Some(Ok(())) => sent.push(attempt),
            Some(Err(_)) | None => {
                round.oracle.expect(&[attempt], Expected::None, "send has failed or was cancelled");
            }
        }
        round.process.pause(0..20).await;
    }
    sent
}

async fn end(round: &mut Round<'_>, transaction: Transaction, sent: &[Attempt]) {
    let rng = &mut round.process.rng;
    if rng.random_bool(0.3) {
        round.oracle.expect(sent, Expected::None, "the transaction was aborted or dropped");
        if rng.random_bool(0.5) {
            maybe_cancel(rng, transaction.abort()).await;
        }
        return;
    }
    round.oracle.expect(sent, Expected::AllOrNone, "they are one transaction");
    let committed = maybe_cancel(rng, transaction.commit()).await;
    round.process.note(format_args!("commits {sent:?}: {committed:?}"));
    match committed {
        Some(Ok(())) => round.oracle.expect(sent, Expected::All, "the commit has succeeded"),
        Some(Err(error)) if !error.may_have_happened() => {
            round.oracle.expect(sent, Expected::None, "the commit has failed");
        }
        Some(Err(_)) | None => {}
    }
}
