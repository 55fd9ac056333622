//! Single sign-on: a person logs in at the company's identity provider, and gets a session of the cluster.

use crate::admin::Admin;
use crate::call::{Effect, impl_call_response};
use crate::error::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::TryRng;
use rand::rngs::SysRng;
use std::fmt;
use strandline_wire::sign_on::{Purpose, is_verifier};
use strandline_wire::v1;

/// Characters of [`SignOnAttempt::id`].
const ID_CHARS: usize = 22;

impl_call_response!(BeginLoginResponse, FinishLoginResponse, EndUserLoginsResponse);

/// One attempt to log in. Its secret verifier links [`Admin::begin_login`] to [`Admin::finish_login`], so that the
/// provider's code is useless to anybody else (PKCE, RFC 7636).
///
/// ```no_run
/// use strandline_client::{Client, LoginOutcome, SignOnAttempt};
/// # async fn run(code: &str) -> strandline_client::Result<()> {
/// // `build` does not ask for the cluster's metadata, which needs a login.
/// let admin = Client::builder().bootstrap("127.0.0.1:7070").build()?.admin();
/// let attempt = SignOnAttempt::new()?;
/// let start = admin.begin_login(&attempt, &format!("cli.0.{}", attempt.id())).await?;
/// println!("Open {} and enter the code that it shows.", start.provider_url);
/// match admin.finish_login(&attempt, code, None).await? {
///     LoginOutcome::Accepted(session) => println!("{} has the roles {:?}", session.user, session.roles),
///     LoginOutcome::Refused(refusal) => println!("{}", refusal.reason),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct SignOnAttempt {
    verifier: String,
    challenge: String,
    nonce: String,
    id: String,
}

/// Does not show the verifier.
impl fmt::Debug for SignOnAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignOnAttempt").field("id", &self.id).finish_non_exhaustive()
    }
}

impl SignOnAttempt {
    /// Begins an attempt with a verifier from the system's random source.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if that source fails, or without the Cargo feature `tls`.
    pub fn new() -> Result<Self> {
        let mut bytes = [0; 32];
        let drawn = SysRng.try_fill_bytes(&mut bytes);
        drawn.map_err(|error| Error::invalid(format!("the system has no random numbers: {error}")))?;
        Self::from_verifier(&URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Continues the attempt that has this [verifier](Self::verifier), for example in another process.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the text is no verifier, or without the Cargo feature `tls`.
    pub fn from_verifier(verifier: &str) -> Result<Self> {
        if !is_verifier(verifier) {
            return Err(Error::invalid("a verifier has 43 to 128 letters, digits and characters of `-._~`"));
        }
        let mut id = hash(Purpose::Id, verifier)?;
        id.truncate(ID_CHARS);
        Ok(SignOnAttempt {
            verifier: verifier.to_owned(),
            challenge: hash(Purpose::Challenge, verifier)?,
            nonce: hash(Purpose::Nonce, verifier)?,
            id,
        })
    }

    /// Returns the secret of the attempt. Keep it out of logs and URLs.
    pub fn verifier(&self) -> &str {
        &self.verifier
    }

    /// Returns a public name of the attempt, in 22 characters of base64url. Put it into the `state` of
    /// [`Admin::begin_login`], and accept only a callback that repeats it.
    pub fn id(&self) -> String {
        self.id.clone()
    }
}

#[cfg(feature = "tls")]
fn hash(purpose: Purpose, verifier: &str) -> Result<String> {
    Ok(URL_SAFE_NO_PAD.encode(strandline_wire::sign_on::hash(purpose, verifier)))
}

#[cfg(not(feature = "tls"))]
fn hash(_: Purpose, _: &str) -> Result<String> {
    Err(Error::invalid("single sign-on needs the Cargo feature `tls` of strandline-client"))
}

/// The addresses of a login. Returned by [`Admin::begin_login`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoginStart {
    /// The page at which the person logs in.
    pub provider_url: String,
    /// The page to which the provider then sends the browser, with `code` and `state` (`oidc.redirect.url`).
    pub redirect_url: String,
}

/// The result of [`Admin::finish_login`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    /// The person has a session.
    Accepted(Session),
    /// The person gets none.
    Refused(LoginRefusal),
}

/// A person's session, which all nodes of the cluster accept.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Session {
    /// The secret of the session. It works as a bearer token, and as the password of [`user`](Self::user) with PLAIN.
    pub token: String,
    /// Name of the user, without `User:`.
    pub user: String,
    /// End of the session in milliseconds since the Unix epoch.
    pub expires_at_ms: i64,
    /// The person's roles at the time of the login.
    pub roles: Vec<String>,
}

/// Does not show the token.
impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("user", &self.user)
            .field("expires_at_ms", &self.expires_at_ms)
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}

/// The reason why a person gets no session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoginRefusal {
    /// A sentence for the person.
    pub reason: String,
    /// Name of the user, if the provider has proved one.
    pub user: Option<String>,
    /// The person's groups at the provider that no role names.
    pub unmatched_groups: Vec<String>,
}

impl LoginOutcome {
    fn parse(wire: v1::FinishLoginResponse) -> Self {
        let membership = wire.membership.unwrap_or_default();
        if wire.token.is_empty() {
            return LoginOutcome::Refused(LoginRefusal {
                reason: wire.refused,
                user: (!wire.user.is_empty()).then_some(wire.user),
                unmatched_groups: membership.unmatched_groups,
            });
        }
        LoginOutcome::Accepted(Session {
            token: wire.token,
            user: wire.user,
            expires_at_ms: wire.expires_at_ms,
            roles: membership.roles,
        })
    }
}

impl Admin {
    /// Returns the page at which a person logs in. The provider repeats `state` in its callback; it may have 1 to 512
    /// printable ASCII characters.
    ///
    /// This call, [`finish_login`](Self::finish_login) and [`end_login`](Self::end_login) need no credentials. Create a
    /// client without credentials with [`ClientBuilder::build`](crate::ClientBuilder::build), because `connect` needs a
    /// login. Nodes serve logins in turns by the client's address, or by the address that a gateway names for its
    /// caller.
    ///
    /// # Errors
    /// `REJECTED` if the cluster has no single sign-on, or cannot use its provider at the moment.
    pub async fn begin_login(&self, attempt: &SignOnAttempt, state: &str) -> Result<LoginStart> {
        let request = v1::BeginLoginRequest {
            challenge: attempt.challenge.clone(),
            nonce: attempt.nonce.clone(),
            state: state.to_owned(),
        };
        let response = self
            .access("begin a login".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.begin_login(request.clone())
            })
            .await?;
        Ok(LoginStart { provider_url: response.provider_url, redirect_url: response.redirect_url })
    }

    /// Exchanges the `code` of the provider's callback for a session. `issuer` is the callback's `iss`, if it has one.
    /// A code works once, so begin a new attempt after a refusal or an error.
    ///
    /// # Errors
    /// Those of [`begin_login`](Self::begin_login).
    pub async fn finish_login(
        &self,
        attempt: &SignOnAttempt,
        code: &str,
        issuer: Option<&str>,
    ) -> Result<LoginOutcome> {
        let request = v1::FinishLoginRequest {
            code: code.to_owned(),
            verifier: attempt.verifier.clone(),
            issuer: issuer.map(str::to_owned),
        };
        let response = self
            .access("finish a login".to_owned(), Effect::NotIdempotent, |mut wire| {
                wire.finish_login(request.clone())
            })
            .await?;
        Ok(LoginOutcome::parse(response))
    }

    /// Ends the session of this token on all nodes, with its connections. A session that has ended already is no error.
    /// The person stays logged in at the provider.
    pub async fn end_login(&self, token: &str) -> Result<()> {
        self.access("end a session".to_owned(), Effect::Idempotent, |mut wire| {
            wire.end_login(v1::EndLoginRequest { token: token.to_owned() })
        })
        .await
        .map(drop)
    }

    /// Ends all sessions of a user on all nodes, and returns their number. It does not prevent another login.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may `alter` the cluster.
    pub async fn end_logins_of(&self, user: &str) -> Result<u32> {
        let response = self
            .access(format!("end the sessions of user {user}"), Effect::Idempotent, |mut wire| {
                wire.end_user_logins(v1::EndUserLoginsRequest { name: user.to_owned() })
            })
            .await?;
        Ok(response.sessions_ended)
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    /// The verifier of RFC 7636, appendix B.
    const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";

    #[test]
    fn the_challenge_is_that_of_the_standards_example_and_the_other_hashes_differ() {
        let attempt = SignOnAttempt::from_verifier(VERIFIER).unwrap();
        assert_eq!(attempt.challenge, "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
        assert_ne!(attempt.nonce, attempt.challenge);
        assert_eq!(attempt.id().len(), 22);
        assert!(!attempt.nonce.starts_with(&attempt.id()) && !attempt.challenge.starts_with(&attempt.id()));
    }

    #[test]
    fn each_attempt_has_its_own_verifier_from_which_it_can_be_continued() {
        let attempt = SignOnAttempt::new().unwrap();
        assert_ne!(attempt.verifier(), SignOnAttempt::new().unwrap().verifier());
        assert_eq!(SignOnAttempt::from_verifier(attempt.verifier()).unwrap(), attempt);
        for wrong in ["", &VERIFIER[1..], &"a".repeat(129), &format!("{VERIFIER} ")] {
            assert!(SignOnAttempt::from_verifier(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn debug_output_has_no_secret() {
        let attempt = SignOnAttempt::from_verifier(VERIFIER).unwrap();
        let secret = || VERIFIER.to_owned();
        let request = v1::FinishLoginRequest { code: secret(), verifier: secret(), issuer: None };
        let response = v1::FinishLoginResponse { token: secret(), ..Default::default() };
        let outcome = LoginOutcome::parse(response.clone());
        let end = v1::EndLoginRequest { token: secret() };
        let shown = format!("{attempt:?} {request:?} {response:?} {outcome:?} {end:?}");
        assert!(!shown.contains(VERIFIER), "{shown}");
    }
}
