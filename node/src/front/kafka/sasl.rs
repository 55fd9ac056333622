//! Logins on a Kafka connection: SaslHandshake and SaslAuthenticate, with renewal on the same connection
//! (KIP-152, KIP-368).
//!
//! ```text
//! SaslHandshake (mechanism) ─▶ SaslAuthenticate (message) ─▶ … ─▶ logged in ─▶ renewed before it ends
//! ```
//!
//! After version 0 of the handshake, the messages follow as frames without a header, and so do the responses.
//! Where clients must log in, only these requests and ApiVersions are served before.

use super::KafkaFront;
use super::call::{Call, Pause, Refusal};
use super::encoded_response::EncodedResponse;
use super::listener::UnauthenticatedConnection;
use crate::access::{
    Credentials, Identity, LoginError, MatchedCredential, Permissions, Protocol, ScramLogin, Secret,
};
use crate::context::Context;
use crate::service::Service;
use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError::{
    IllegalSaslState, SaslAuthenticationFailed, UnsupportedSaslMechanism,
};
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::access::SaslMechanism;
use strandline_core::access::scram::{Exchange, FirstMessage, ScramError};
use strandline_metadata::ScramMechanism;
use strandline_metadata::sessions::SessionId;
use tokio::sync::watch;
use tokio::time::Instant;

/// Time for a login, from the connection on.
const LOGIN: Duration = Duration::from_secs(30);
/// Longest message of a login, in bytes.
const MAX_MESSAGE: usize = 32 << 10;
/// Why a connection ends with its session.
const SESSION_ENDED: Refusal = Refusal::LoginEnded("its session has ended, or its person has no role");

/// The client of a connection, and its login.
pub struct Login {
    context: Arc<Context>,
    service: Arc<Service>,
    /// Subject of a client certificate that no mapping rule makes a user.
    unmapped: Option<Arc<str>>,
    permissions: Arc<Permissions>,
    stage: Stage,
    /// Whether messages come without a request around them.
    raw: bool,
    began: Instant,
    /// When the login must have been renewed.
    ends: Option<Instant>,
    /// The mechanism of the login, which a renewal must use as well.
    mechanism: Option<SaslMechanism>,
    /// The password of the login, which must still be that of the user.
    matched: Option<MatchedCredential>,
    /// [`Access::changes_for`](crate::access::Access::changes_for) when the password or the session was last checked.
    checked_at: Option<u64>,
    /// Tells [`Login::watch_session`] the session of each login.
    session: Option<watch::Sender<Option<SessionId>>>,
    failed: bool,
    /// Held until the client has logged in.
    unauthenticated: Option<UnauthenticatedConnection>,
}

enum Stage {
    Idle,
    Begun(SaslMechanism),
    Scram { mechanism: SaslMechanism, user: String, begun: Box<BegunScram> },
}

struct BegunScram {
    exchange: Exchange,
    matched: MatchedCredential,
    if_wrong: LoginError,
}

/// The outcome of a message that did not fail.
enum Step {
    Continue(Vec<u8>),
    Done(VerifiedLogin, Vec<u8>),
}

/// A completed login.
struct VerifiedLogin {
    mechanism: SaslMechanism,
    identity: Identity,
    matched: Option<MatchedCredential>,
}

/// Reason why a message failed.
enum LoginFailure {
    /// The client gets the text. It treats the failure as final and reports it to its user.
    Final(String),
    /// The login could not be verified now. Kafka has no error that says so, but clients try again after the
    /// connection was closed without a response.
    NotNow(LoginError),
}

impl LoginFailure {
    fn because(why: impl Into<String>) -> Self {
        LoginFailure::Final(why.into())
    }
}

impl From<LoginError> for LoginFailure {
    fn from(error: LoginError) -> Self {
        match error.may_retry() {
            true => LoginFailure::NotNow(error),
            false => LoginFailure::Final(error.to_string()),
        }
    }
}

impl Login {
    /// A new connection. The subject is that of a verified client certificate.
    pub fn new(
        front: &KafkaFront,
        host: &str,
        subject: Option<&str>,
        unauthenticated: Option<UnauthenticatedConnection>,
    ) -> Self {
        let context = front.context().clone();
        let identity = match subject {
            Some(subject) => context.access.certificate_identity(subject, host),
            None => Identity::anonymous(host),
        };
        let unmapped = subject.filter(|_| identity.is_anonymous()).map(Arc::from);
        let mut login = Login {
            context,
            service: front.service.clone(),
            unmapped,
            permissions: Permissions::new(identity.with_protocol(Protocol::Kafka)),
            stage: Stage::Idle,
            raw: false,
            began: Instant::now(),
            ends: None,
            mechanism: None,
            matched: None,
            checked_at: None,
            session: None,
            failed: false,
            unauthenticated,
        };
        if login.is_complete() {
            login.unauthenticated = None;
        }
        login
    }

    pub fn permissions(&self) -> &Arc<Permissions> {
        &self.permissions
    }

    /// Whether the client has logged in, or need not.
    pub fn is_complete(&self) -> bool {
        !self.service.listener.login_required || !self.permissions.identity().is_anonymous()
    }

    /// Time left to log in; `None` if that is done.
    pub fn time_left(&self) -> Option<Duration> {
        (!self.is_complete()).then(|| LOGIN.saturating_sub(self.began.elapsed()))
    }

    /// Whether the next frame is a message of the login, without a request around it.
    pub fn is_raw(&self) -> bool {
        self.raw && !matches!(self.stage, Stage::Idle)
    }

    /// Whether a login failed, after which the connection ends.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether this request belongs to a login.
    pub fn handles(&self, key: Option<ApiKey>) -> bool {
        matches!(key, Some(ApiKey::SaslHandshake | ApiKey::SaslAuthenticate))
    }

    /// Checks whether a request may be served now.
    pub fn admit(&mut self, key: Option<ApiKey>) -> Result<(), Refusal> {
        let Some(key) = key.filter(|key| *key != ApiKey::ApiVersions && !self.handles(Some(*key))) else {
            return Ok(());
        };
        if !self.is_complete() {
            return Err(Refusal::NotLoggedIn { key, certificate: self.unmapped.clone() });
        }
        if self.ends.is_some_and(|ends| Instant::now() >= ends) {
            return Err(Refusal::LoginEnded(
                "the client did not renew it in time (connections.max.reauth.ms, KIP-368)",
            ));
        }
        let access = &self.context.access;
        let who = self.permissions.identity();
        let changes = access.changes_for(who, &self.context.image());
        if self.checked_at == Some(changes) {
            return Ok(());
        }
        if self.matched.as_ref().is_some_and(|matched| !access.is_current(who.user_name(), matched)) {
            return Err(Refusal::LoginEnded("the user was removed or has a new password"));
        }
        if who.session.is_some_and(|id| access.session_identity(id, &who.host).is_err()) {
            return Err(SESSION_ENDED);
        }
        self.checked_at = Some(changes);
        Ok(())
    }

    /// Returns a future that completes when the session of the present login ends, so that a long poll does not outlast
    /// it.
    pub fn watch_session(&mut self) -> BoxFuture<'static, Refusal> {
        let access = self.context.access.clone();
        if !access.has_sign_on() {
            return Box::pin(std::future::pending());
        }
        let (sender, mut session) = watch::channel(None);
        self.session = Some(sender);
        Box::pin(async move {
            loop {
                let present = *session.borrow_and_update();
                let ended = async {
                    match present {
                        Some(id) => access.session_ended(id).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    Ok(()) = session.changed() => {}
                    () = ended => return SESSION_ENDED,
                }
            }
        })
    }

    /// Handles SaslHandshake and SaslAuthenticate.
    pub async fn handle(&mut self, call: Call) -> Result<(EncodedResponse, Pause), Refusal> {
        let response = match call.key() {
            Some(ApiKey::SaslHandshake) => call.encode(&self.handshake(&call, &call.decode()?))?,
            _ => call.encode(&self.authenticate(call.decode()?).await?)?,
        };
        Ok((response, Pause::None))
    }

    fn handshake(&mut self, call: &Call, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let enabled = &self.service.listener.sasl_mechanisms;
        let names = enabled.iter().map(|mechanism| StrBytes::from_static_str(mechanism.name()));
        let response = SaslHandshakeResponse::default().with_mechanisms(names.collect());
        let chosen = SaslMechanism::by_name(&request.mechanism).filter(|chosen| enabled.contains(chosen));
        // A renewal may not change the mechanism (KIP-368).
        let differs = self.mechanism.is_some_and(|before| chosen.is_some_and(|chosen| chosen != before));
        match chosen {
            Some(_) if differs => response.with_error_code(IllegalSaslState.code()),
            Some(mechanism) => {
                self.stage = Stage::Begun(mechanism);
                self.raw = call.version == 0;
                response
            }
            None => response.with_error_code(UnsupportedSaslMechanism.code()),
        }
    }

    async fn authenticate(
        &mut self,
        request: SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, Refusal> {
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        if matches!(self.stage, Stage::Idle) {
            self.failed = true;
            let why = "SaslAuthenticate came before a successful SaslHandshake";
            return Ok(response
                .with_error_code(IllegalSaslState.code())
                .with_error_message(Some(StrBytes::from_static_str(why))));
        }
        match self.message(&request.auth_bytes).await {
            Ok(bytes) => {
                let left = self.ends.filter(|_| matches!(self.stage, Stage::Idle));
                let left = left.map_or(0, |ends| ends.saturating_duration_since(Instant::now()).as_millis());
                Ok(response
                    .with_auth_bytes(bytes.into())
                    .with_session_lifetime_ms(i64::try_from(left).unwrap_or(i64::MAX)))
            }
            Err(LoginFailure::Final(why)) => Ok(response
                .with_error_code(SaslAuthenticationFailed.code())
                .with_error_message(Some(StrBytes::from_string(why)))),
            Err(LoginFailure::NotNow(error)) => Err(Refusal::LoginUnverified(error)),
        }
    }

    /// Handles a frame without a request. A failure can only be reported by closing the connection.
    pub async fn handle_raw(&mut self, frame: Bytes) -> Result<EncodedResponse, Refusal> {
        let response = self.message(&frame).await.map_err(|failed| match failed {
            LoginFailure::Final(_) => Refusal::LoginFailed,
            LoginFailure::NotNow(error) => Refusal::LoginUnverified(error),
        })?;
        let mut bytes = EncodedResponse::begin();
        bytes.extend_from_slice(&response);
        Ok(EncodedResponse::new(bytes, Vec::new()))
    }

    /// Handles a message of the mechanism, and returns the response to it.
    async fn message(&mut self, message: &[u8]) -> Result<Vec<u8>, LoginFailure> {
        let stage = std::mem::replace(&mut self.stage, Stage::Idle);
        let host = self.permissions.identity().host.clone();
        let step = match stage {
            _ if message.len() > MAX_MESSAGE => Err(LoginFailure::because("the message is too long")),
            Stage::Idle => Err(LoginFailure::because("authentication has not begun")),
            Stage::Begun(SaslMechanism::Plain) => self.plain(message, &host).await,
            Stage::Begun(SaslMechanism::OauthBearer) => self.bearer(message, &host).await,
            Stage::Begun(mechanism) => self.scram_first(mechanism, message).await,
            Stage::Scram { mechanism, user, begun } => {
                let identity = Identity::user(&user, &host).with_protocol(Protocol::Kafka);
                self.scram_last(mechanism, identity, *begun, message).await
            }
        };
        let response = step.and_then(|step| match step {
            Step::Continue(response) => Ok(response),
            Step::Done(verified, response) => self.complete(verified).map(|()| response),
        });
        self.failed |= response.is_err();
        response
    }

    fn complete(&mut self, verified: VerifiedLogin) -> Result<(), LoginFailure> {
        let VerifiedLogin { mechanism, identity, matched } = verified;
        let before = self.permissions.identity();
        if self.mechanism.is_some() && before.principal != identity.principal {
            let old = &before.principal;
            let new = &identity.principal;
            return Err(LoginFailure::because(format!(
                "re-authentication cannot change the user from {old} to {new}"
            )));
        }
        let config = &self.context.config;
        let longest = Some(config.connections_max_reauth).filter(|longest| !longest.is_zero());
        let token = identity.expires_at_ms.map(|at| at.saturating_sub(self.context.clock.wall_ms()));
        let token = token.map(|left| Duration::from_millis(u64::try_from(left).unwrap_or(0)));
        let lifetime = longest.into_iter().chain(token).min();
        // A token may be valid for longer than the clock can count.
        self.ends = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
        let identity = identity.with_protocol(Protocol::Kafka);
        self.context.access.logged_in(&identity);
        (self.matched, self.checked_at) = (matched, None);
        if let Some(session) = &self.session {
            session.send_replace(identity.session);
        }
        // Decisions for the same user with the same groups and session stay valid.
        if before.principal != identity.principal
            || before.provider_groups != identity.provider_groups
            || before.session != identity.session
        {
            self.permissions = Permissions::new(identity);
        }
        self.mechanism = Some(mechanism);
        self.unauthenticated = None;
        Ok(())
    }

    /// `authorization id NUL user NUL password` (RFC 4616).
    async fn plain(&mut self, message: &[u8], host: &str) -> Result<Step, LoginFailure> {
        let text = std::str::from_utf8(message).ok().map(|text| text.split('\0').collect::<Vec<_>>());
        let Some([authorization, user, password]) = text.as_deref() else {
            return Err(LoginFailure::because(
                "the message of PLAIN must be AUTHORIZATION-ID NUL USER NUL PASSWORD",
            ));
        };
        if user.is_empty() || password.is_empty() {
            return Err(LoginFailure::because("the user name or the password is empty"));
        }
        if !authorization.is_empty() && authorization != user {
            return Err(LoginFailure::because("the authorization id differs from the user name"));
        }
        let credentials =
            Credentials::Password { user: (*user).to_owned(), password: Secret::new(*password) };
        let (identity, matched) =
            self.context.access.verify_credentials(credentials, host, Protocol::Kafka).await?;
        Ok(Step::Done(VerifiedLogin { mechanism: SaslMechanism::Plain, identity, matched }, Vec::new()))
    }

    /// `n,a=USER,^Aauth=Bearer TOKEN^A^A` (RFC 7628).
    async fn bearer(&mut self, message: &[u8], host: &str) -> Result<Step, LoginFailure> {
        let malformed = || LoginFailure::because("the message does not follow RFC 7628");
        let text = std::str::from_utf8(message).map_err(|_| malformed())?;
        let mut fields = text.split('\x01');
        let header = fields.next().and_then(|header| header.strip_prefix("n,")).ok_or_else(malformed)?;
        let user = header.trim_end_matches(',').strip_prefix("a=");
        let token = fields.find_map(|field| {
            let (scheme, token) = field.strip_prefix("auth=")?.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
        });
        let token = Credentials::Token(Secret::new(token.ok_or_else(malformed)?));
        let identity = self.context.access.log_in_over(token, host, Protocol::Kafka).await?;
        // Nodes use gRPC.
        if identity.is_node || user.is_some_and(|user| user != identity.user_name()) {
            return Err(LoginFailure::because(
                "the authorization id differs from the user that the token names",
            ));
        }
        let verified = VerifiedLogin { mechanism: SaslMechanism::OauthBearer, identity, matched: None };
        Ok(Step::Done(verified, Vec::new()))
    }

    async fn scram_first(&mut self, mechanism: SaslMechanism, message: &[u8]) -> Result<Step, LoginFailure> {
        let first = FirstMessage::parse(message).map_err(|error| LoginFailure::because(error.to_string()))?;
        let ScramLogin { credential, nonce, if_wrong } =
            self.context.access.begin_scram(hash_of(mechanism), &first.user).await?;
        let matched = MatchedCredential { mechanism: hash_of(mechanism), credential: credential.clone() };
        let (exchange, response) = Exchange::begin(hash_of(mechanism), &first, credential, &nonce);
        let begun = Box::new(BegunScram { exchange, matched, if_wrong });
        self.stage = Stage::Scram { mechanism, user: first.user, begun };
        Ok(Step::Continue(response.into_bytes()))
    }

    async fn scram_last(
        &mut self,
        mechanism: SaslMechanism,
        identity: Identity,
        begun: BegunScram,
        message: &[u8],
    ) -> Result<Step, LoginFailure> {
        self.context.access.admit(&identity.host)?;
        match begun.exchange.finish(message) {
            Ok(response) => {
                let matched = Some(begun.matched);
                Ok(Step::Done(VerifiedLogin { mechanism, identity, matched }, response.into_bytes()))
            }
            Err(ScramError::Proof) => Err(self.context.access.refuse(&identity, begun.if_wrong).await.into()),
            Err(error) => Err(LoginFailure::because(error.to_string())),
        }
    }
}

fn hash_of(mechanism: SaslMechanism) -> ScramMechanism {
    match mechanism {
        SaslMechanism::ScramSha512 => ScramMechanism::Sha512,
        _ => ScramMechanism::Sha256,
    }
}
