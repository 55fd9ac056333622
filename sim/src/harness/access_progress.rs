//! Checks that a converged cluster accepts changes of users and rules, and decides about the requests of guests
//! (I19). I21 checks that these decisions follow the rules.

use crate::history::{AccessDecision, Event, EventKind, Outcome, Permission};
use std::collections::BTreeMap;

/// Built from the events since the cluster converged.
#[derive(Debug, Default)]
pub struct AccessProgress {
    /// The permission that each request without a response needs.
    asked: BTreeMap<u64, Permission>,
    changed: bool,
    /// A request to read was served or refused for certain; `written`: one to write.
    read: bool,
    written: bool,
}

impl AccessProgress {
    pub fn follow(&mut self, event: &Event) {
        match &event.kind {
            EventKind::AccessChanged { outcome: Outcome::Acknowledged(()), .. } => self.changed = true,
            EventKind::AccessRequest { request, right: permission, .. } => {
                self.asked.insert(*request, *permission);
            }
            EventKind::AccessAnswer { request, answer: response, .. } => {
                match self.asked.remove(request).filter(|_| !matches!(response, AccessDecision::Unknown(_))) {
                    Some(Permission::Read) => self.read = true,
                    Some(Permission::Write) => self.written = true,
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
            AccessProgress { changed: false, .. } => "no change of a user or access rule was acknowledged",
            AccessProgress { read: false, .. } => "no request of a guest to read was decided",
            AccessProgress { written: false, .. } => "no request of a guest to write was decided",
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
    fn requests_for_both_permissions_must_be_decided() {
        let mut progress = AccessProgress::default();
        let session = Session(1);
        let mut follow = |kind| progress.follow(&Event { at_us: 0, kind });
        follow(EventKind::AccessChanged { session, change: 1, outcome: Outcome::Acknowledged(()) });
        for (request, permission, response) in [
            (1, Permission::Read, AccessDecision::Served),
            (2, Permission::Write, AccessDecision::Unknown("no answer".to_owned())),
        ] {
            let user = "guest-1".into();
            let password = 1;
            follow(EventKind::AccessRequest { session, request, user, password, right: permission });
            follow(EventKind::AccessAnswer { session, request, answer: response });
        }
        assert_eq!(progress.reached(), Err("no request of a guest to write was decided".to_owned()));
    }
}
