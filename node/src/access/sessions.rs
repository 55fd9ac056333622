//! The sessions of single sign-on: their tokens, their begin and end, and the check of each use.
//!
//! ```text
//! session.RANDOM      32 random bytes in base64url; the metadata has the SHA-256 digest of the whole text
//! ```
//!
//! Each use checks again whether the person may have a session, because roles and `super.users` change.

use super::login::not_newest;
use super::{ANONYMOUS, Access, Identity, LoginError, ProviderGroups, Secret};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use aws_lc_rs::digest;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::access::is_reserved;
use strandline_metadata::sessions::{Session, SessionId};
use strandline_metadata::{Command, Image, Rejection};
use strandline_wire::shell;
use strandline_wire::sign_on::{TOKEN_PREFIX, is_session_token};

/// Most tokens that one login draws. It needs another if the metadata cannot tell its command from a late copy.
const MAX_DRAWS: usize = 5;
/// Longest time between two looks at the wall clock while a session is watched.
const EXPIRY_CHECK: Duration = Duration::from_secs(30);
const ENDED: &str = "the session has ended; log in again, for example with `strandline login`";

/// Returns the id of the session that a text would be the token of, or `None` if it has another form.
pub fn session_id(token: &str) -> Option<SessionId> {
    if !is_session_token(token) {
        return None;
    }
    let digest = digest::digest(&digest::SHA256, token.as_bytes());
    Some(SessionId(digest.as_ref().try_into().expect("the hash has 32 bytes")))
}

/// Returns the identity of a session's person.
pub(super) fn identity_of(session: &Session, host: &str) -> Identity {
    let problem = session.groups_problem.as_deref().map(str::to_owned);
    Identity {
        expires_at_ms: Some(session.expires_at_ms),
        provider_groups: ProviderGroups::new(session.groups.iter().cloned(), problem),
        email: session.email.clone(),
        ..Identity::user(&session.user, host)
    }
}

impl Access {
    /// Whether this node offers single sign-on. Otherwise it accepts no session.
    pub fn has_sign_on(&self) -> bool {
        self.config.oidc_issuer.is_some()
    }

    /// Says why a person may not have a session.
    pub(super) fn check_person(&self, image: &Image, who: &Identity) -> Result<(), String> {
        let name = who.user_name();
        if *who.principal == *ANONYMOUS || name == "*" || is_reserved(name) {
            return Err(format!("the name {name} is reserved, so it cannot use single sign-on"));
        }
        // Otherwise anybody who can choose a name at the provider could act as one of these users.
        if self.is_super(&who.principal) {
            return Err(format!("{name} is in super.users, so it cannot use single sign-on"));
        }
        if image.users.contains_key(name) {
            return Err(format!("{name} has a password in this cluster, so it cannot use single sign-on"));
        }
        // Otherwise the rules for `User:*` would admit everybody whom the provider knows.
        if self.roles_of(who).is_empty() {
            let problem = who.provider_groups.problem().map(|problem| format!(" ({problem})"));
            return Err(format!(
                "{name} has no role{}; an administrator gives one with `strandline role add ROLE {}`, or with \
                 `--provider-group GROUP`",
                problem.unwrap_or_default(),
                shell::option("--user", name)
            ));
        }
        Ok(())
    }

    /// Returns the person of a session that is valid by this node's metadata, without asking other nodes.
    pub fn session_identity(&self, id: SessionId, host: &str) -> Result<Identity, LoginError> {
        let image = self.metadata.image();
        let session = image.sessions.get(id).filter(|_| self.has_sign_on());
        let Some(session) = session.filter(|session| self.clock.wall_ms() < session.expires_at_ms) else {
            return Err(LoginError::Token(ENDED.to_owned()));
        };
        let who = Identity { session: Some(id), ..identity_of(session, host) };
        self.check_person(&image, &who).map_err(LoginError::Token)?;
        Ok(who)
    }

    /// Verifies a session's token. Before a refusal it reads the newest metadata: the session may have begun at
    /// another node just now.
    pub(super) async fn verify_session(&self, id: SessionId, host: &str) -> Result<Identity, LoginError> {
        if !self.has_sign_on() {
            let why = "this cluster accepts no sessions; oidc.issuer is not set";
            return Err(LoginError::Token(why.to_owned()));
        }
        // After a start, the image may lack a logout that this node had applied before.
        if self.logins.has_read_newest()
            && let Ok(who) = self.session_identity(id, host)
        {
            return Ok(who);
        }
        if !self.read_newest().await {
            return Err(not_newest());
        }
        self.session_identity(id, host)
    }

    /// Like [`Access::changes`]. For a client with a session, it also rises when any session ends.
    pub fn changes_for(&self, who: &Identity, image: &Image) -> u64 {
        let ends = if who.session.is_some() { image.session_ends.latest() } else { 0 };
        self.changes(image) + ends
    }

    /// Completes when a session is no longer valid at this node.
    pub async fn session_ended(&self, id: SessionId) {
        let mut images = self.metadata.images();
        loop {
            let checked_at = self.session_changes(&images.image());
            let Ok(Identity { expires_at_ms: Some(expires_at_ms), .. }) = self.session_identity(id, "")
            else {
                return;
            };
            let left_ms = u64::try_from(expires_at_ms.saturating_sub(self.clock.wall_ms())).unwrap_or(0);
            let changed =
                async { while self.session_changes(&*images.changed_image().await) == checked_at {} };
            let _ = tokio::time::timeout(Duration::from_millis(left_ms).min(EXPIRY_CHECK), changed).await;
        }
    }

    /// A number that rises when a valid session may have become invalid, other than by its expiry.
    fn session_changes(&self, image: &Image) -> u64 {
        self.changes(image) + image.session_ends.latest()
    }

    /// Stores a session, and returns its token.
    pub(super) async fn begin_session(&self, session: Arc<Session>) -> Result<Secret, ServeError> {
        let mut draws = 0;
        loop {
            draws += 1;
            let token = Secret::new(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(self.random::<32>())));
            let command = Command::BeginSession {
                id: session_id(token.expose()).expect("it has the form of a token"),
                session: session.clone(),
                now_ms: self.clock.wall_ms(),
                seen: self.metadata.image().index,
            };
            match self.metadata.propose(command, PROPOSE_DEADLINE).await {
                Ok(_) => return Ok(token),
                Err(ServeError::Rejected(Rejection::Outdated { changed, .. })) if draws < MAX_DRAWS => {
                    self.metadata.image_at(changed, PROPOSE_DEADLINE).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Ends the session of a token. A token without a session writes nothing to the metadata.
    pub async fn end_login(&self, caller: &Identity, token: &Secret) -> Result<(), ServeError> {
        let Some(id) = session_id(token.expose()) else { return Ok(()) };
        if self.metadata.image().sessions.get(id).is_none() && !self.read_newest().await {
            return Err(ServeError::ClusterNotReady(not_newest().to_string()));
        }
        let Some(session) = self.metadata.image().sessions.get(id).cloned() else { return Ok(()) };
        // By user, and only now: made-up tokens from the address of a proxy must not delay anybody's logout.
        let _turn = self.sign_on.ends.turn(&session.user).await?;
        if self.metadata.image().sessions.get(id).is_none() {
            return Ok(());
        }
        let who = Identity { protocol: caller.protocol, ..identity_of(&session, &caller.host) };
        self.end_sessions(&who, "EndLogin", "ended a session", vec![id]).await
    }

    /// Ends all sessions of a user for an administrator, and returns how many of them had not expired.
    pub async fn end_logins_of(&self, caller: &Identity, user: &str) -> Result<u32, ServeError> {
        self.metadata.linearize().await?;
        let image = self.metadata.image();
        let ids = image.sessions.of_user(user);
        if ids.is_empty() {
            return Ok(0);
        }
        let now_ms = self.clock.wall_ms();
        let sessions = ids.iter().filter_map(|id| image.sessions.get(*id));
        let valid = sessions.filter(|session| now_ms < session.expires_at_ms).count();
        let change = format!("ended the sessions of user {user}: {valid}");
        self.end_sessions(caller, "EndUserLogins", &change, ids).await?;
        Ok(valid as u32)
    }

    /// Ends sessions, and waits until this node refuses them. The audit log gets a line even if the outcome is unknown.
    async fn end_sessions(
        &self,
        who: &Identity,
        request: &str,
        change: &str,
        ids: Vec<SessionId>,
    ) -> Result<(), ServeError> {
        let done = self.metadata.propose(Command::EndSessions { ids }, PROPOSE_DEADLINE).await;
        if matches!(done, Ok(_) | Err(ServeError::ProposalUnknown(_))) {
            self.audit.session(who, request, change);
        }
        done?;
        if let Err(error) = self.metadata.linearize().await {
            tracing::debug!(%error, "this node may not have applied the logout that it has just made yet");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_with_the_exact_form_is_a_token() {
        let random = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
        let id = session_id(&format!("session.{random}")).unwrap();
        assert_ne!(session_id(&format!("session.{}", random.to_lowercase())), Some(id));
        let dotted = random.replace('-', ".");
        for other in [
            random.to_owned(),
            format!("session.{random}x"),
            format!("session.{dotted}"),
            TOKEN_PREFIX.into(),
        ] {
            assert_eq!(session_id(&other), None, "{other}");
        }
    }
}
