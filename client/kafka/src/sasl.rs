//! Logins: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use crate::requests::text;
use crate::{Connection, RequestError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use std::num::NonZeroU32;
use std::time::Duration;
use strandline_wire::scram::Keys;
pub use strandline_wire::v1::ScramMechanism;

/// Maximum number of iterations that a broker may demand. They block the caller's thread, so this is Kafka's own
/// limit, which takes some milliseconds.
const ITERATIONS_MAX: u32 = 16_384;
/// Longest challenge, which is hashed on that thread too. Redpanda's have about 400 bytes.
const CHALLENGE_BYTES_MAX: usize = 16 << 10;
/// Iterations for a new password: the fewest that brokers accept.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

/// A mechanism with its credentials.
pub enum Login<'a> {
    Plain { user: &'a str, password: &'a str },
    Scram(Scram<'a>),
    Token(&'a str),
}

impl Login<'_> {
    /// Returns the name of the mechanism.
    pub fn mechanism(&self) -> &'static str {
        match self {
            Login::Plain { .. } => "PLAIN",
            Login::Scram(Scram { mechanism: ScramMechanism::ScramSha256, .. }) => "SCRAM-SHA-256",
            Login::Scram(Scram { mechanism: ScramMechanism::ScramSha512, .. }) => "SCRAM-SHA-512",
            Login::Token(_) => "OAUTHBEARER",
        }
    }

    /// Returns the message with which the client starts.
    pub fn first_message(&self) -> String {
        match self {
            Login::Plain { user, password } => format!("\0{user}\0{password}"),
            Login::Scram(scram) => format!("n,,{}", scram.first_message_bare()),
            Login::Token(token) => format!("n,,\x01auth=Bearer {token}\x01\x01"),
        }
    }
}

/// The client's side of one SCRAM exchange.
#[derive(Clone, Copy)]
pub struct Scram<'a> {
    pub mechanism: ScramMechanism,
    pub user: &'a str,
    pub password: &'a str,
    /// Random printable characters without a comma.
    pub nonce: &'a str,
}

impl Scram<'_> {
    fn first_message_bare(&self) -> String {
        format!("n={},r={}", self.user.replace('=', "=3D").replace(',', "=2C"), self.nonce)
    }

    /// Returns the client's proof for the broker's challenge, and the message with which the broker must
    /// reply. Returns `None` if the challenge is invalid or demands too much work.
    pub fn prove(&self, challenge: &str) -> Option<(String, String)> {
        if challenge.len() > CHALLENGE_BYTES_MAX {
            return None;
        }
        let field = |name: &str| challenge.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(self.nonce))?;
        let salt = STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse::<NonZeroU32>().ok().filter(|n| n.get() <= ITERATIONS_MAX)?;
        let keys = Keys::derive(self.mechanism, self.password, &salt, iterations);
        let last = format!("c=biws,r={nonce}");
        let (proof, verifier) = keys.sign(&format!("{},{challenge},{last}", self.first_message_bare()));
        Some((format!("{last},p={}", STANDARD.encode(proof)), format!("v={}", STANDARD.encode(verifier))))
    }
}

/// The part of `AlterUserScramCredentials` that sets a password.
pub fn upsertion(
    mechanism: ScramMechanism,
    user: &str,
    password: &str,
    salt: &[u8],
) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(if mechanism == ScramMechanism::ScramSha256 { 1 } else { 2 })
        .with_iterations(ITERATIONS.get() as i32)
        .with_salt(salt.to_vec().into())
        .with_salted_password(Keys::derive(mechanism, password, salt, ITERATIONS).salted_password.into())
}

impl Connection {
    /// Logs in. `within` applies to each step; a broker delays a refusal by up to three seconds.
    ///
    /// # Errors
    /// [`RequestError::LoginRefused`] if the broker refuses the credentials.
    #[inline(never)]
    pub fn log_in<'a>(
        &'a self,
        login: &'a Login<'a>,
        within: Duration,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.log_in_for(login, 2, within).await.map(drop) })
    }

    /// Logs in with a version of SaslAuthenticate, and returns the lifetime of the login if it is limited.
    pub(crate) async fn log_in_for(
        &self,
        login: &Login<'_>,
        version: i16,
        within: Duration,
    ) -> Result<Option<Duration>, RequestError> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(text(login.mechanism()));
        let handshake = self.call(1, &handshake, within).await?;
        if handshake.error_code != 0 {
            let offered: Vec<&str> = handshake.mechanisms.iter().map(|name| name.as_str()).collect();
            let offered =
                if offered.is_empty() { "no SASL authentication".to_owned() } else { offered.join(", ") };
            let code = handshake.error_code;
            let mechanism = login.mechanism();
            let why = format!("code {code} to SaslHandshake {mechanism}; the listener offers {offered}");
            return Err(RequestError::LoginRefused(why));
        }
        let (challenge, lifetime) = self.authenticate(login.first_message(), version, within).await?;
        let Login::Scram(scram) = login else {
            // A token is refused with a challenge (RFC 7628, section 3.2.2).
            return if challenge.is_empty() {
                Ok(lifetime)
            } else {
                Err(RequestError::LoginRefused(challenge))
            };
        };
        let (proof, verifier) = scram.prove(&challenge).ok_or_else(|| {
            RequestError::LoginRefused(format!(
                "the broker's SCRAM challenge is invalid, or demands more than {ITERATIONS_MAX} iterations; set \
                 the user's password again with fewer"
            ))
        })?;
        let (signature, lifetime) = self.authenticate(proof, version, within).await?;
        if signature != verifier {
            return Err(RequestError::Malformed("the broker's SCRAM signature is wrong".to_owned()));
        }
        Ok(lifetime)
    }

    async fn authenticate(
        &self,
        message: String,
        version: i16,
        within: Duration,
    ) -> Result<(String, Option<Duration>), RequestError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = self.call(version, &request, within).await?;
        let why = response.error_message.as_deref().unwrap_or_default();
        let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        match response.error_code {
            0 => Ok((
                String::from_utf8_lossy(&response.auth_bytes).into_owned(),
                lifetime.map(Duration::from_millis),
            )),
            code => Err(RequestError::LoginRefused(format!("code {code}: {why}"))),
        }
    }
}
