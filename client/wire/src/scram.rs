//! The client's keys of SCRAM (RFC 5802), computed from a password. The SDK and the Kafka client share them; this
//! module is not part of the stable interface.

use crate::v1::ScramMechanism;
use aws_lc_rs::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;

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
        let client_key = hmac::sign(&key, b"Client Key");
        let server_key = hmac::sign(&key, b"Server Key");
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

    /// Returns the stored key and the server key, with which a server verifies logins.
    pub fn for_server(&self) -> (&[u8], &[u8]) {
        (self.stored_key.as_ref(), self.server_key.as_ref())
    }
}
