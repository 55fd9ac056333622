//! Credentials of SCRAM (RFC 5802), computed from a password, which stays in this process. This module is not part
//! of the stable interface.

use crate::error::{Error, Result};
#[cfg(feature = "tls")]
pub use strandline_wire::scram::Keys;
use strandline_wire::v1;
pub use strandline_wire::v1::ScramMechanism;
#[cfg(feature = "tls")]
use {bytes::Bytes, std::num::NonZeroU32};

/// Iterations of the hash function, as Kafka's tools choose by default. Each login of a new client costs that
/// many, too.
#[cfg(feature = "tls")]
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
pub(crate) const SALT_BYTES: usize = 24;

/// Returns credentials for both mechanisms, so that clients may log in with either.
#[cfg(feature = "tls")]
pub(crate) fn credentials(password: &str, salt: [u8; SALT_BYTES]) -> Result<Vec<v1::ScramCredential>> {
    if password.is_empty() {
        return Err(Error::invalid("the password is empty"));
    }
    let sha256 = credential(ScramMechanism::ScramSha256, password, &salt, ITERATIONS);
    let sha512 = credential(ScramMechanism::ScramSha512, password, &salt, ITERATIONS);
    Ok(vec![sha256, sha512])
}

#[cfg(not(feature = "tls"))]
pub(crate) fn credentials(_: &str, _: [u8; SALT_BYTES]) -> Result<Vec<v1::ScramCredential>> {
    Err(Error::invalid("setting a password needs the Cargo feature `tls` of strandline-client"))
}

#[cfg(feature = "tls")]
fn credential(
    mechanism: ScramMechanism,
    password: &str,
    salt: &[u8],
    iterations: NonZeroU32,
) -> v1::ScramCredential {
    let keys = Keys::derive(mechanism, password, salt, iterations);
    let (stored_key, server_key) = keys.for_server();
    v1::ScramCredential {
        mechanism: mechanism as i32,
        salt: Bytes::copy_from_slice(salt),
        iterations: iterations.get(),
        stored_key: Bytes::copy_from_slice(stored_key),
        server_key: Bytes::copy_from_slice(server_key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_lc_rs::{digest, hmac};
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
