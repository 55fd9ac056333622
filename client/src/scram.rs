//! The keys of SCRAM (RFC 5802), computed from a password, which stays in this process. `strandline-kafka`
//! logs in with them; this module is not part of the stable interface.

use crate::error::{Error, Result};
use aws_lc_rs::{digest, hmac, pbkdf2};
use bytes::Bytes;
use std::num::NonZeroU32;
use strandline_wire::v1;
pub use strandline_wire::v1::ScramMechanism;

/// Iterations of the hash function, as Kafka's tools choose by default. Each login of a new client costs that
/// many, too.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
pub(crate) const SALT_BYTES: usize = 24;

/// The keys of one password and salt.
pub struct Keys {
    /// The salted password, from which the other keys follow.
    pub salted_password: Vec<u8>,
    hashing: hmac::Algorithm,
    client_key: hmac::Tag,
    stored_key: digest::Digest,
    server_key: hmac::Tag,
}

impl Keys {
    /// Derives the keys. The time for that grows with `iterations`.
    pub fn derive(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: NonZeroU32) -> Keys {
        let (derivation, hashing, hash) = match mechanism {
            ScramMechanism::ScramSha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256, &digest::SHA256),
            ScramMechanism::ScramSha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512, &digest::SHA512),
        };
        let mut salted_password = vec![0; hash.output_len()];
        pbkdf2::derive(derivation, iterations, salt, password.as_bytes(), &mut salted_password);
        let key = hmac::Key::new(hashing, &salted_password);
        let (client_key, server_key) = (hmac::sign(&key, b"Client Key"), hmac::sign(&key, b"Server Key"));
        let stored_key = digest::digest(hash, client_key.as_ref());
        Keys { salted_password, hashing, client_key, stored_key, server_key }
    }

    /// Returns the client's proof and the server's signature for the messages of one exchange.
    pub fn sign(&self, messages: &str) -> (Vec<u8>, Vec<u8>) {
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(self.hashing, key), messages.as_bytes());
        let signature = sign(self.stored_key.as_ref());
        let proof = self.client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, sign)| key ^ sign);
        (proof.collect(), sign(self.server_key.as_ref()).as_ref().to_vec())
    }
}

/// Returns credentials for both mechanisms, so that clients may log in with either.
pub(crate) fn credentials(password: &str, salt: [u8; SALT_BYTES]) -> Result<Vec<v1::ScramCredential>> {
    if password.is_empty() {
        return Err(Error::invalid("the password is empty"));
    }
    let sha256 = credential(ScramMechanism::ScramSha256, password, &salt, ITERATIONS);
    let sha512 = credential(ScramMechanism::ScramSha512, password, &salt, ITERATIONS);
    Ok(vec![sha256, sha512])
}

fn credential(
    mechanism: ScramMechanism,
    password: &str,
    salt: &[u8],
    iterations: NonZeroU32,
) -> v1::ScramCredential {
    let keys = Keys::derive(mechanism, password, salt, iterations);
    v1::ScramCredential {
        mechanism: mechanism as i32,
        salt: Bytes::copy_from_slice(salt),
        iterations: iterations.get(),
        stored_key: Bytes::copy_from_slice(keys.stored_key.as_ref()),
        server_key: Bytes::copy_from_slice(keys.server_key.as_ref()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    /// The exchange of RFC 7677, section 3, as a server with this credential verifies it.
    #[test]
    fn a_server_with_the_credential_accepts_the_proof_of_the_standards_example() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let iterations = NonZeroU32::new(4096).unwrap();
        let credential = credential(ScramMechanism::ScramSha256, "pencil", &salt, iterations);
        let message = "n=user,r=rOprNGfwEbeRWgbNEkqO,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                       s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes());
        let proof = STANDARD.decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=").unwrap();
        let signature = sign(&credential.stored_key);
        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        assert_eq!(digest::digest(&digest::SHA256, &client_key).as_ref(), &credential.stored_key[..]);
        let verifier = STANDARD.encode(sign(&credential.server_key));
        assert_eq!(verifier, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn there_is_a_credential_for_each_mechanism_unless_the_password_is_empty() {
        assert_eq!(credentials("x", [1; SALT_BYTES]).unwrap().len(), 2);
        assert!(credentials("", [1; SALT_BYTES]).is_err());
    }
}
