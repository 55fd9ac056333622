//! The broker's one transactional id. Each end of a transaction raises its epoch.

use super::{State, error};
use crate::error::ErrorCode;
use strandline_record::BatchIter;
use strandline_wire::v1::*;

#[derive(Default)]
pub(crate) struct Transactions {
    epoch: i32,
    /// The epoch that ended last and whether it was committed, if its producer may ask again.
    last: Option<(i32, bool)>,
    pending: Vec<OffsetCommitRequest>,
    /// Number of ends that take effect and then return an unknown outcome.
    pub(crate) lost_responses: usize,
    /// Epoch, base sequence and number of records of each batch that arrived.
    pub(crate) batches: Vec<(i16, i32, i32)>,
}

impl Transactions {
    /// Aborts the open transaction, as after its time-out.
    pub(crate) fn time_out(&mut self) {
        self.close(false);
    }

    fn close(&mut self, commit: bool) -> Vec<OffsetCommitRequest> {
        (self.last, self.epoch) = (Some((self.epoch, commit)), self.epoch + 1);
        std::mem::take(&mut self.pending)
    }

    fn response(&self, code: Option<ErrorCode>) -> ProducerResponse {
        let identity = Some(ProducerIdentity { producer_id: 9, producer_epoch: self.epoch });
        ProducerResponse { error: code.and_then(error), identity, metadata_leader: Some(1) }
    }

    /// Returns the refusal of a batch in a request with a transactional id.
    pub(super) fn check(&mut self, part: &ProducePartition) -> Option<Error> {
        let header = BatchIter::new(&part.batches).next().unwrap().unwrap().0;
        assert!(header.is_transactional());
        let stamp = header.producer().unwrap();
        self.batches.push((stamp.epoch.0, stamp.base_sequence, header.count()));
        error(ErrorCode::ProducerFenced).filter(|_| i32::from(stamp.epoch.0) != self.epoch)
    }
}

impl State {
    pub(super) fn begin_producer(&mut self) -> ProducerResponse {
        self.calls.push("begin".to_owned());
        self.transactions.close(false);
        self.transactions.last = None;
        self.transactions.response(None)
    }

    pub(super) fn add_offsets(&mut self, request: AddTransactionOffsetsRequest) -> AdminResponse {
        let commit = request.commit.unwrap();
        let error = self.check(&commit.member_id, commit.generation);
        self.transactions.pending.extend(error.is_none().then_some(commit));
        AdminResponse { error }
    }

    pub(super) fn end_transaction(&mut self, request: &EndTransactionRequest) -> ProducerResponse {
        let epoch = request.identity.unwrap().producer_epoch;
        if epoch == self.transactions.epoch {
            self.calls.push(format!("end {}", if request.commit { "committed" } else { "aborted" }));
            for offsets in self.transactions.close(request.commit).into_iter().filter(|_| request.commit) {
                self.commit(offsets);
            }
        }
        let transactions = &mut self.transactions;
        let code = match transactions.last.filter(|(last, _)| *last == epoch) {
            None => Some(ErrorCode::ProducerFenced),
            Some((_, commit)) if commit != request.commit => Some(ErrorCode::Rejected),
            Some(_) if transactions.lost_responses > 0 => {
                transactions.lost_responses -= 1;
                Some(ErrorCode::OutcomeUnknown)
            }
            Some(_) => None,
        };
        transactions.response(code)
    }
}
