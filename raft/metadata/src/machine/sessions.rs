//! BeginSession, EndSessions.
//!
//! Invariants: a session that has ended never begins again; no user has both a session and a password.

use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::sessions::{
    MAX_SESSION_BYTES, MAX_SESSIONS, MAX_SESSIONS_BYTES, MAX_SESSIONS_PER_USER, Session, SessionId,
};
use std::sync::Arc;

/// Most expired sessions that one login removes, so that no command takes long.
const MAX_REMOVED: usize = 1000;

/// Adds a session. The limits end older sessions and never refuse it, so that nobody is locked out.
pub(super) fn begin(
    image: &mut Image,
    id: SessionId,
    session: &Arc<Session>,
    now_ms: i64,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    if image.sessions.get(id).is_some() {
        return Ok(Response::Done);
    }
    let changed = image.session_ends.latest_of(id);
    if changed > seen {
        return Err(Rejection::Outdated { seen, changed });
    }
    if session.cost() > MAX_SESSION_BYTES {
        return Err(Rejection::Invalid(format!("a session has at most {MAX_SESSION_BYTES} bytes")));
    }
    if image.users.contains_key(&session.user) {
        return Err(Rejection::Invalid(format!("user {} has a password", session.user)));
    }
    remove_expired(image, now_ms, delta);
    make_room(image, session, delta);
    image.sessions.insert(id, session.clone());
    delta.sessions.insert(id);
    Ok(Response::Done)
}

/// Ends sessions. Those that do not exist are skipped.
pub(super) fn end(image: &mut Image, ids: &[SessionId], delta: &mut Delta) {
    for id in ids {
        if image.sessions.remove(*id) {
            image.session_ends.record(*id, image.index);
            delta.sessions.insert(*id);
        }
    }
}

/// Ends the sessions of a user.
pub(super) fn end_of_user(image: &mut Image, user: &str, delta: &mut Delta) {
    let ids = image.sessions.of_user(user);
    end(image, &ids, delta);
}

/// Ends every session, for `cluster recover`: the recovered metadata may lack a logout.
pub fn end_all_sessions(image: &mut Image) {
    let ids: Vec<SessionId> = image.sessions.iter().map(|(id, _)| id).collect();
    end(image, &ids, &mut Delta::default());
}

fn remove_expired(image: &mut Image, now_ms: i64, delta: &mut Delta) {
    for _ in 0..MAX_REMOVED {
        match image.sessions.next_to_expire() {
            Some((expires_at_ms, id)) if expires_at_ms <= now_ms => end(image, &[id], delta),
            _ => return,
        }
    }
}

/// Ends the sessions that expire first, until `new` is within all limits.
fn make_room(image: &mut Image, new: &Session, delta: &mut Delta) {
    let own = image.sessions.of_user(&new.user);
    let excess = (own.len() + 1).saturating_sub(MAX_SESSIONS_PER_USER);
    end(image, &own[..excess], delta);
    while image.sessions.count() >= MAX_SESSIONS || image.sessions.bytes() + new.cost() > MAX_SESSIONS_BYTES {
        let (_, id) = image.sessions.next_to_expire().expect("one session alone is within the limits");
        end(image, &[id], delta);
    }
}
