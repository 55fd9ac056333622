//! Checks that a converged cluster accepts changes of users and rules, and decides about the requests of guests
//! (I19). Whether it decides as the rules demand is the business of I21.

use crate::history::{Admission, Event, EventKind, Outcome, Right};
use std::collections::BTreeMap;

/// Built from the events since the cluster converged.
#[derive(Debug, Default)]
pub struct AdmissionProgress {
    /// Rights of the requests without a response.
    asked: BTreeMap<u64, Right>,
    changed: bool,
    /// A request to read was served or refused for certain; `written`: one to write.
    read: bool,
    written: bool,
}

impl AdmissionProgress {
    pub fn follow(&mut self, event: &Event) {
        match &event.kind {
            EventKind::AccessChanged { outcome: Outcome::Acknowledged(()), .. } => self.changed = true,
            EventKind::AccessRequest { request, right, .. } => drop(self.asked.insert(*request, *right)),
            EventKind::AccessAnswer { request, response, .. } => {
                match self.asked.remove(request).filter(|_| !matches!(response, Admission::Unknown(_))) {
                    Some(Right::Read) => self.read = true,
                    Some(Right::Write) => self.written = true,
                    None => {}
                }
            }
            _ => {}
        }
    }

    /// Checks that a change was acknowledged, and that requests of guests to read and to write were decided.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn reached(&self) -> Result<(), String> {
        let missing = match self {
            AdmissionProgress { changed: false, .. } => "no change of a user or access rule was acknowledged",
            AdmissionProgress { read: false, .. } => "no request of a guest to read was decided",
            AdmissionProgress { written: false, .. } => "no request of a guest to write was decided",
            _ => return Ok(()),
        };
        Err(missing.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Session;

    #[test]
    fn requests_for_both_rights_must_be_decided() {
        let mut progress = AdmissionProgress::default();
        let session = Session(1);
        let mut follow = |kind| progress.follow(&Event { at_us: 0, kind });
        follow(EventKind::AccessChanged { session, change: 1, outcome: Outcome::Acknowledged(()) });
        for (request, right, response) in [
            (1, Right::Read, Admission::Served),
            (2, Right::Write, Admission::Unknown("no answer".to_owned())),
        ] {
            let user = "guest-1".into();
            let password = 1;
            follow(EventKind::AccessRequest { session, request, user, password, right });
            follow(EventKind::AccessAnswer { session, request, response });
        }
        assert_eq!(progress.reached(), Err("no request of a guest to write was decided".to_owned()));
    }
}
