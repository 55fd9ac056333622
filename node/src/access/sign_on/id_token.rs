//! The checks of an ID token (OpenID Connect Core, section 3.1.3.7).

use crate::access::token::{CLOCK_SKEW_MS, is_asymmetric, milliseconds};
use crate::access::{Secret, keys};
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use serde_json::{Map, Value};

/// The values that the ID token of one login must have.
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub nonce: &'a str,
    /// The cluster's time.
    pub now_ms: i64,
}

/// Returns the claims of a valid ID token. They include a `sub`.
pub fn verify(token: &Secret, keys: &[Jwk], expected: &Expected<'_>) -> Result<Map<String, Value>, String> {
    let claims = signed_claims(token.expose(), keys);
    let checked = claims.and_then(|claims| check(&claims, expected).map(|()| claims));
    checked.map_err(|why| format!("the identity provider's ID token is refused: {why}"))
}

fn signed_claims(token: &str, keys: &[Jwk]) -> Result<Map<String, Value>, String> {
    let header = jsonwebtoken::decode_header(token).map_err(|_| "it is not a signed JWT")?;
    if !is_asymmetric(header.alg) {
        return Err(format!("it is signed with {:?}; let the provider use RS256 or ES256", header.alg));
    }
    let key = keys::choose(keys, header.kid.as_deref()).ok_or("the provider does not publish its key")?;
    let key = keys::decoding_key(&key, header.alg)?;
    // `check` is stricter than the library, and uses the cluster's time.
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    match jsonwebtoken::decode::<Map<String, Value>>(token, &key, &validation) {
        Ok(decoded) => Ok(decoded.claims),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {
            Err("its signature is wrong".to_owned())
        }
        Err(_) => Err("it is malformed".to_owned()),
    }
}

fn check(claims: &Map<String, Value>, expected: &Expected<'_>) -> Result<(), String> {
    let Expected { issuer, client_id, nonce, now_ms } = *expected;
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let time_ms = |name: &str| claims.get(name).and_then(Value::as_f64).map(milliseconds);
    if text("iss") != Some(issuer) {
        return Err(format!("its issuer is not {issuer}"));
    }
    let audiences = match claims.get("aud") {
        Some(Value::Array(audiences)) => audiences.as_slice(),
        Some(audience) => std::slice::from_ref(audience),
        None => &[],
    };
    if !audiences.iter().any(|audience| audience == client_id) {
        return Err(format!("its audience is not {client_id}"));
    }
    if audiences.iter().any(|audience| audience != client_id) {
        return Err(format!(
            "it has another audience besides {client_id}; add that one only to access tokens"
        ));
    }
    if claims.get("azp").is_some_and(|party| !party.is_null() && party != client_id) {
        return Err(format!("it was issued to another client than {client_id} (azp)"));
    }
    let expired_for_ms = now_ms.saturating_sub(time_ms("exp").ok_or("it has no exp")?);
    if expired_for_ms >= CLOCK_SKEW_MS {
        return Err(format!("it expired {} s ago by the cluster's clock", expired_for_ms / 1000));
    }
    let issued_at_ms = time_ms("iat").ok_or("it has no iat")?;
    let early_ms = issued_at_ms.max(time_ms("nbf").unwrap_or(i64::MIN)).saturating_sub(now_ms);
    if early_ms > CLOCK_SKEW_MS {
        return Err(format!("it becomes valid in {} s by the cluster's clock", early_ms / 1000));
    }
    if text("nonce") != Some(nonce) {
        return Err("its nonce is not that of this attempt".to_owned());
    }
    if text("sub").is_none_or(str::is_empty) {
        return Err("it has no sub".to_owned());
    }
    Ok(())
}
