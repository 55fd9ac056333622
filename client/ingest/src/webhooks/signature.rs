//! Signatures of the Standard Webhooks specification (standardwebhooks.com), in its symmetric scheme `v1`.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::ops::RangeInclusive;

/// Beginning of a secret in text.
pub(super) const PREFIX: &str = "whsec_";
/// Lengths of a secret that the specification allows.
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;
/// Maximum number of secrets that sign one message.
const MAX_SECRETS: usize = 4;

/// The keys of one webhook. There are several while a secret is being replaced.
pub(super) struct Signer(Vec<hmac::Key>);

impl Signer {
    /// Parses secrets of the form `whsec_BASE64`. The error never contains one.
    pub(super) fn new(secrets: &[String]) -> Result<Signer, String> {
        if !(1..=MAX_SECRETS).contains(&secrets.len()) {
            return Err(format!("must have 1 to {MAX_SECRETS} secrets"));
        }
        let key = |secret: &String| {
            let bytes = STANDARD.decode(secret.strip_prefix(PREFIX)?).ok()?;
            SECRET_BYTES.contains(&bytes.len()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        secrets.iter().map(key).collect::<Option<_>>().map(Signer).ok_or_else(|| {
            format!(
                "must be {PREFIX} and 24 to 64 random bytes in base64; make one with \
                 `echo {PREFIX}$(openssl rand -base64 32)`"
            )
        })
    }

    /// The value of the header `webhook-signature`: one signature for each key.
    pub(super) fn sign(&self, id: &str, timestamp_s: i64, body: &[u8]) -> String {
        let signatures = self.0.iter().map(|key| {
            let mut context = hmac::Context::with_key(key);
            context.update(format!("{id}.{timestamp_s}.").as_bytes());
            context.update(body);
            format!("v1,{}", STANDARD.encode(context.sign()))
        });
        signatures.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The secret of the test vector in the specification's libraries.
    pub(in crate::webhooks) const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const SIGNATURE: &str = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";

    fn sign(secrets: &[String]) -> String {
        let body = br#"{"test": 2432232314}"#;
        Signer::new(secrets).unwrap().sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, body)
    }

    #[test]
    fn the_published_vector_is_reproduced_and_each_secret_adds_a_signature() {
        assert_eq!(sign(&[SECRET.into()]), SIGNATURE);
        let new = format!("{PREFIX}{}", STANDARD.encode([7; 32]));
        assert_eq!(sign(&[new.clone(), SECRET.into()]), format!("{} {SIGNATURE}", sign(&[new])));
    }

    #[test]
    fn weak_and_damaged_secrets_are_refused_without_being_shown() {
        for secret in ["whsec_c2hvcnQ=", "whsec_not base64", &SECRET[PREFIX.len()..]] {
            let error = Signer::new(&[secret.into()]).err().unwrap();
            assert!(!error.contains(secret), "{error}");
        }
        assert!(Signer::new(&[]).is_err());
    }
}
