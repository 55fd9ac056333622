//! I23: a topic that checks schema ids never refuses a registered one, however recently and wherever it was
//! registered, and never stores a record with a wrong one. Source: hazard 50 in hazards.md.
//!
//! Checks the responses to the writes, and every record that is read. A write may fail for other reasons, or end
//! without a response.

use super::{Check, Invariant, named};
use crate::history::registry::{RegistryResponse, Request};
use crate::history::{Attempt, Event, EventKind, Outcome};
use std::collections::BTreeMap;

named!("I23-schema-ids");

#[derive(Debug, Default)]
pub struct SchemaIds {
    /// Writes without a response, by the number of the request.
    open: BTreeMap<u64, Request>,
    /// The records that must not be stored, with their ids.
    wrong: BTreeMap<Attempt, Option<u32>>,
}

impl Invariant for SchemaIds {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::RegistryRequest {
                call,
                request: write @ Request::Write { attempt, id, registered },
                ..
            } => {
                self.open.insert(*call, write.clone());
                self.wrong.extend((!registered).then_some((*attempt, *id)));
                Ok(())
            }
            EventKind::RegistryAnswer { call, outcome, .. } => match (self.open.remove(call), outcome) {
                (
                    Some(Request::Write { attempt, id, registered: true }),
                    Outcome::Acknowledged(RegistryResponse::InvalidRecord(why)),
                ) => violated(format!(
                    "{attempt:?} of request {call} has the registered id {id:?}, and was refused: {why}"
                )),
                (
                    Some(Request::Write { attempt, id, registered: false }),
                    Outcome::Acknowledged(RegistryResponse::Done),
                ) => violated(format!(
                    "{attempt:?} of request {call} has the wrong id {id:?}, and was acknowledged"
                )),
                _ => Ok(()),
            },
            EventKind::Read { tp, offset, attempt: Some(attempt), .. } => match self.wrong.get(attempt) {
                Some(id) => violated(format!(
                    "{attempt:?} has the wrong id {id:?}, and is stored in {tp} at {offset}"
                )),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::{READER, WRITER, tp};

    /// Whether the response to a write, and then a read of its record, are accepted.
    fn accepted(registered: bool, outcome: Outcome<RegistryResponse>) -> [bool; 2] {
        let mut invariant = SchemaIds::default();
        let mut record = |kind| invariant.event(&Event { at_us: 0, kind }).is_ok();
        let request = Request::Write { attempt: Attempt(5), id: Some(7), registered };
        assert!(record(EventKind::RegistryRequest { session: WRITER, call: 1, request }));
        let attempt = Some(Attempt(5));
        [
            record(EventKind::RegistryAnswer { session: WRITER, call: 1, outcome }),
            record(EventKind::Read {
                session: READER,
                tp: tp(),
                offset: 0,
                leader_epoch: 1,
                attempt,
                checksum: 0,
            }),
        ]
    }

    #[test]
    fn a_registered_id_may_fail_but_is_never_called_invalid() {
        assert_eq!(accepted(true, Outcome::Acknowledged(RegistryResponse::Done)), [true, true]);
        assert!(accepted(true, Outcome::Failed("no leader".to_owned()))[0]);
        assert!(
            !accepted(true, Outcome::Acknowledged(RegistryResponse::InvalidRecord("unknown id".to_owned())))
                [0]
        );
    }

    #[test]
    fn a_wrong_id_is_neither_acknowledged_nor_stored() {
        assert_eq!(accepted(false, Outcome::Acknowledged(RegistryResponse::Done)), [false, false]);
        assert_eq!(accepted(false, Outcome::Unknown("no answer".to_owned())), [true, false]);
        assert!(
            accepted(false, Outcome::Acknowledged(RegistryResponse::InvalidRecord("unknown id".to_owned())))
                [0]
        );
    }
}
