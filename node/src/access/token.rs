//! Tokens: JWTs of an identity provider, and the short-lived tokens by which nodes of this cluster know each
//! other.
//!
//! ```text
//! node.1.1700000000000.SIGNATURE      node 1, valid until that time, HMAC with the cluster's secret
//! ```

use super::login::cluster_secret;
use super::sign_on::check_verified;
use super::{Access, Identity, LoginError, ProviderGroups, Secret};
use aws_lc_rs::hmac;
use jsonwebtoken::{Algorithm, Validation};
use serde_json::{Map, Value};
use strandline_core::access::scram;
use strandline_metadata::access::MAX_ACCESS_NAME_BYTES;
use strandline_record::BrokerId;

/// Longest token, in bytes.
const MAX_TOKEN_BYTES: usize = 16 << 10;
/// Accepted difference between the clocks of the identity provider and this node, as in Kafka.
pub(super) const CLOCK_SKEW_MS: i64 = 30_000;
/// Validity of a node's token.
const NODE_TOKEN_MS: i64 = 600_000;
const NODE_TOKEN: &str = "node.";

/// Claims of a JWT that are used here. The issuer and the audience are checked while decoding.
#[derive(Debug, PartialEq)]
struct Claims {
    user: String,
    expires_at_ms: i64,
    valid_from_ms: Option<i64>,
}

impl Claims {
    /// Reads the claims. `user` is the name of the one with the user's name. The error says which one is wrong.
    fn read(all: &Map<String, Value>, user: &str) -> Result<Self, String> {
        let given = |name: &str| all.get(name).filter(|value| !value.is_null());
        let time = |name: &str| match given(name).map(Value::as_f64) {
            Some(Some(seconds)) => Ok(Some(milliseconds(seconds))),
            Some(None) => Err(format!("the token's {name} is not a number (seconds since 1970)")),
            None => Ok(None),
        };
        let name = match given(user) {
            Some(Value::String(name)) if name.is_empty() => Err(format!("the token's {user} is empty")),
            Some(Value::String(name)) if name.len() > MAX_ACCESS_NAME_BYTES => {
                Err(format!("the token's {user} has more than {MAX_ACCESS_NAME_BYTES} bytes"))
            }
            Some(Value::String(name)) => Ok(name.clone()),
            Some(_) => Err(format!("the token's {user} is not text")),
            None => Err(format!(
                "the token has no {user}, which names its user (sasl.oauthbearer.sub.claim.name)"
            )),
        };
        Ok(Claims {
            user: name?,
            expires_at_ms: time("exp")?.ok_or("the token has no exp, so it would never expire")?,
            valid_from_ms: time("nbf")?,
        })
    }
}

pub(super) fn is_asymmetric(algorithm: Algorithm) -> bool {
    !matches!(algorithm, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512)
}

fn wrong(why: impl Into<String>) -> LoginError {
    LoginError::Token(why.into())
}

/// Converts seconds since 1970 from a token, which may be any number.
pub(super) fn milliseconds(seconds: f64) -> i64 {
    (seconds * 1000.0) as i64
}

impl Access {
    /// A short-lived token with which the gateway inside a node calls any node of its cluster as
    /// [`Identity::node`]. `None` while the cluster has no secret for it ([`super::keep_current`]).
    pub fn internal_token(&self) -> Option<Secret> {
        let secret = cluster_secret(&self.metadata.image())?;
        let claim = format!("{NODE_TOKEN}{}.{}", self.config.node_id, self.clock.wall_ms() + NODE_TOKEN_MS);
        Some(Secret::new(format!("{claim}.{}", scram::encode(sign(&secret, &claim).as_ref()))))
    }

    pub(super) async fn verify_token(&self, token: &Secret, host: &str) -> Result<Identity, LoginError> {
        let text = token.expose();
        if text.len() > MAX_TOKEN_BYTES {
            return Err(wrong(format!("the token has more than {MAX_TOKEN_BYTES} bytes")));
        }
        if let Some(id) = super::session_id(text) {
            // Boxed, so that other logins do not carry this future.
            return Box::pin(self.verify_session(id, host)).await;
        }
        match text.starts_with(NODE_TOKEN) {
            true => self.verify_node_token(text, host),
            false => self.verify_jwt(text, host).await,
        }
    }

    fn verify_node_token(&self, token: &str, host: &str) -> Result<Identity, LoginError> {
        let Some(secret) = cluster_secret(&self.metadata.image()) else {
            return Err(LoginError::Unavailable(
                "this node does not know the cluster's secret yet".to_owned(),
            ));
        };
        let read = || {
            let (claim, signature) = token.rsplit_once('.')?;
            hmac::verify(&key(&secret), claim.as_bytes(), &scram::decode(signature)?).ok()?;
            let (id, expires) = claim.strip_prefix(NODE_TOKEN)?.split_once('.')?;
            Some((BrokerId(id.parse().ok()?), expires.parse::<i64>().ok()?))
        };
        let (id, expires_at_ms) = read().ok_or_else(|| wrong("the token of a node is not valid"))?;
        if expires_at_ms < self.clock.wall_ms() {
            return Err(wrong("the token of a node has expired; are the clocks of the nodes right?"));
        }
        Ok(Identity { expires_at_ms: Some(expires_at_ms), ..Identity::node(id, host) })
    }

    async fn verify_jwt(&self, token: &str, host: &str) -> Result<Identity, LoginError> {
        let config = &self.config;
        let (Some(issuer), Some(audience)) =
            (&config.sasl_oauthbearer_expected_issuer, &config.sasl_oauthbearer_expected_audience)
        else {
            return Err(wrong(
                "this cluster accepts no tokens; sasl.oauthbearer.jwks.endpoint.url is not set",
            ));
        };
        let header =
            jsonwebtoken::decode_header(token).map_err(|_| wrong("the token is not a signed JWT"))?;
        if !is_asymmetric(header.alg) {
            return Err(wrong(format!("tokens signed with {:?} are not accepted", header.alg)));
        }
        let key = self.keys.find(self, header.kid.as_deref(), header.alg).await?;
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[issuer]);
        validation.set_audience(&audience.split(',').map(str::trim).collect::<Vec<_>>());
        validation.set_required_spec_claims(&["iss", "aud"]);
        // Compared with this node's clock below, which the cluster has agreed on.
        validation.validate_exp = false;
        let claims =
            jsonwebtoken::decode::<Map<String, Value>>(token, &key, &validation).map_err(|error| {
                use jsonwebtoken::errors::ErrorKind;
                wrong(match error.kind() {
                    ErrorKind::InvalidIssuer => format!("the token's issuer is not {issuer}"),
                    ErrorKind::InvalidAudience => {
                        format!("the token is not meant for the audience {audience}")
                    }
                    ErrorKind::InvalidSignature => "the token's signature is wrong".to_owned(),
                    ErrorKind::MissingRequiredClaim(claim) => format!("the token has no {claim}"),
                    _ => "the token is not valid".to_owned(),
                })
            })?;
        let read = Claims::read(&claims.claims, &config.sasl_oauthbearer_sub_claim_name);
        let Claims { user, expires_at_ms, valid_from_ms } = read.map_err(wrong)?;
        // Otherwise a token would get a name that single sign-on refuses. Other clusters keep accepting it.
        if self.has_sign_on() {
            check_verified(&claims.claims, &config.sasl_oauthbearer_sub_claim_name, &user).map_err(wrong)?;
        }
        let wall_ms = self.clock.wall_ms();
        let expired_for = wall_ms.saturating_sub(expires_at_ms);
        if expired_for >= CLOCK_SKEW_MS {
            let seconds = expired_for / 1000;
            return Err(wrong(format!("the token expired {seconds} s ago by this node's clock")));
        }
        let early = valid_from_ms.map_or(0, |from| from.saturating_sub(wall_ms));
        if early > CLOCK_SKEW_MS {
            let seconds = early / 1000;
            return Err(wrong(format!("the token becomes valid in {seconds} s by this node's clock")));
        }
        let until = expires_at_ms.saturating_add(CLOCK_SKEW_MS);
        let provider_groups =
            ProviderGroups::from_claims(&claims.claims, &config.sasl_oauthbearer_groups_claim_name);
        Ok(Identity { expires_at_ms: Some(until), provider_groups, ..Identity::user(&user, host) })
    }
}

fn key(secret: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret)
}

fn sign(secret: &[u8], claim: &str) -> hmac::Tag {
    hmac::sign(&key(secret), claim.as_bytes())
}
