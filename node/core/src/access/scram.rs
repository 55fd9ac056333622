//! The server's side of SCRAM (RFC 5802, RFC 7677), and the verification of plain passwords against the same
//! credentials.
//!
//! ```text
//! client  n,,n=alice,r=NONCE                              first message
//! server  r=NONCE+OURS,s=SALT,i=4096                      [`Exchange::begin`]
//! client  c=biws,r=NONCE+OURS,p=PROOF
//! server  v=SIGNATURE                                     [`Exchange::finish`]
//! ```
//!
//! A user that does not exist gets a response as well ([`unknown_user`]), always the same one, so that nobody
//! learns from it which users there are.

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use std::num::NonZeroU32;
use strandline_metadata::access::MAX_ACCESS_NAME_BYTES;
use strandline_metadata::{ScramCredential, ScramMechanism};

/// Longest message of a client, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 16 << 10;
/// Iterations for new credentials, and for those that are made up while the cluster has none.
pub const DEFAULT_ITERATIONS: u32 = 4096;
/// Length of a new salt, in bytes.
pub const SALT_BYTES: usize = 24;

/// Reason why an exchange failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("the message does not follow RFC 5802")]
    Malformed,
    #[error("channel binding is not supported")]
    ChannelBinding,
    #[error("the authorization id differs from the user name")]
    AuthorizationId,
    /// The password is wrong, or the user does not exist.
    #[error("the proof is wrong")]
    Proof,
}

fn hash(mechanism: ScramMechanism) -> &'static digest::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => &digest::SHA256,
        ScramMechanism::Sha512 => &digest::SHA512,
    }
}

fn sign(mechanism: ScramMechanism, key: &[u8], text: &[u8]) -> hmac::Tag {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    };
    hmac::sign(&hmac::Key::new(algorithm, key), text)
}

/// Derives the credential of a password. Takes milliseconds.
pub fn credential(
    mechanism: ScramMechanism,
    password: &str,
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let algorithm = match mechanism {
        ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut salted = vec![0; mechanism.key_bytes()];
    let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(algorithm, rounds, salt, password.as_bytes(), &mut salted);
    let credential = credential_of_salted(mechanism, &salted, salt, iterations);
    salted.fill(0);
    credential
}

/// Derives the credential from a password that a client has already salted and hashed (KIP-554).
pub fn credential_of_salted(
    mechanism: ScramMechanism,
    salted: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let client_key = sign(mechanism, salted, b"Client Key");
    ScramCredential {
        salt: salt.into(),
        iterations,
        stored_key: digest::digest(hash(mechanism), client_key.as_ref()).as_ref().into(),
        server_key: sign(mechanism, salted, b"Server Key").as_ref().into(),
    }
}

/// Whether a password belongs to a credential. Takes milliseconds, and as long for a wrong password.
pub fn verify_password(mechanism: ScramMechanism, password: &str, known: &ScramCredential) -> bool {
    let offered = credential(mechanism, password, &known.salt, known.iterations);
    constant_time::verify_slices_are_equal(&offered.stored_key, &known.stored_key).is_ok()
}

/// A credential for a user that does not exist, with which no login succeeds. `secret` must be the same on
/// all nodes, so that each gives the same response; `like` is a credential of this cluster, which it resembles.
pub fn unknown_user(
    mechanism: ScramMechanism,
    secret: &[u8],
    user: &str,
    like: Option<&ScramCredential>,
) -> ScramCredential {
    let salt_bytes = like.map_or(SALT_BYTES, |known| known.salt.len());
    let made_up = |purpose: &str, length: usize| -> Vec<u8> {
        let blocks = (0..length.div_ceil(32)).flat_map(|block| {
            let text = format!("{purpose} {block} {} {user}", mechanism.name());
            sign(ScramMechanism::Sha256, secret, text.as_bytes()).as_ref().to_vec()
        });
        blocks.take(length).collect()
    };
    ScramCredential {
        salt: made_up("salt", salt_bytes).into(),
        iterations: like.map_or(DEFAULT_ITERATIONS, |known| known.iterations),
        stored_key: made_up("stored key", mechanism.key_bytes()).into(),
        server_key: made_up("server key", mechanism.key_bytes()).into(),
    }
}

/// The first message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstMessage {
    pub user: String,
    nonce: String,
    /// The part before the user name, which the last message repeats.
    header: String,
    /// The message without that part; both sides sign it.
    bare: String,
}

impl FirstMessage {
    /// Reads the message and checks its form.
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(ScramError::Malformed);
        }
        let message = std::str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        let mut parts = message.splitn(3, ',');
        let flag = parts.next();
        let authorization = parts.next();
        let bare = parts.next();
        let (Some(flag), Some(authorization), Some(bare)) = (flag, authorization, bare) else {
            return Err(ScramError::Malformed);
        };
        match flag {
            // `y`: the client could bind the channel, but believes that the server cannot.
            "n" | "y" => {}
            _ if flag.starts_with("p=") => return Err(ScramError::ChannelBinding),
            _ => return Err(ScramError::Malformed),
        }
        let mut fields = bare.split(',');
        let user = fields.next().and_then(|field| field.strip_prefix("n=")).and_then(unescape);
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        let (Some(user), Some(nonce)) = (user, nonce) else { return Err(ScramError::Malformed) };
        let printable = nonce.bytes().all(|byte| byte.is_ascii_graphic());
        if user.is_empty() || user.len() > MAX_ACCESS_NAME_BYTES || nonce.is_empty() || !printable {
            return Err(ScramError::Malformed);
        }
        match authorization.strip_prefix("a=").map(unescape) {
            None if authorization.is_empty() => {}
            None | Some(None) => return Err(ScramError::Malformed),
            Some(Some(other)) if other != user => return Err(ScramError::AuthorizationId),
            Some(Some(_)) => {}
        }
        Ok(FirstMessage {
            user,
            nonce: nonce.to_owned(),
            header: format!("{flag},{authorization},"),
            bare: bare.to_owned(),
        })
    }
}

/// Undoes the escapes of a user name; `None` if it has others.
fn unescape(name: &str) -> Option<String> {
    let mut plain = String::with_capacity(name.len());
    let mut pieces = name.split('=');
    plain.push_str(pieces.next()?);
    for piece in pieces {
        let (letter, rest) = match (piece.strip_prefix("2C"), piece.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return None,
        };
        plain.push(letter);
        plain.push_str(rest);
    }
    Some(plain)
}

/// An exchange after the client's first message.
#[derive(Clone)]
pub struct Exchange {
    mechanism: ScramMechanism,
    credential: ScramCredential,
    /// `c=` of the last message: the header in base64.
    binding: String,
    nonce: String,
    /// The text that both sides sign, without the last message.
    signed: String,
}

impl std::fmt::Debug for Exchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Exchange({})", self.mechanism.name())
    }
}

impl Exchange {
    /// Responds to the first message. `ours` is this node's part of the nonce: random, printable, without commas.
    pub fn begin(
        mechanism: ScramMechanism,
        first: &FirstMessage,
        credential: ScramCredential,
        ours: &str,
    ) -> (Self, String) {
        let nonce = format!("{}{ours}", first.nonce);
        let salt = encode(&credential.salt);
        let iterations = credential.iterations;
        let response = format!("r={nonce},s={salt},i={iterations}");
        let signed = format!("{},{response}", first.bare);
        let binding = encode(first.header.as_bytes());
        (Exchange { mechanism, credential, binding, nonce, signed }, response)
    }

    /// Checks the client's proof, and returns the last message, with which this node proves that it knows the
    /// credential.
    pub fn finish(self, message: &[u8]) -> Result<String, ScramError> {
        let message = std::str::from_utf8(message).map_err(|_| ScramError::Malformed)?;
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(ScramError::Malformed);
        }
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let mut fields = without_proof.split(',');
        let binding = fields.next().and_then(|field| field.strip_prefix("c="));
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        // Older versions of librdkafka put their own part in front once more. Kafka accepts that, and the
        // proof covers it.
        if binding != Some(&self.binding) || !nonce.is_some_and(|nonce| nonce.ends_with(&self.nonce)) {
            return Err(ScramError::Malformed);
        }
        let proof = decode(proof).ok_or(ScramError::Malformed)?;
        let signed = format!("{},{without_proof}", self.signed);
        let signature = sign(self.mechanism, &self.credential.stored_key, signed.as_bytes());
        if proof.len() != signature.as_ref().len() {
            return Err(ScramError::Proof);
        }
        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let stored_key = digest::digest(hash(self.mechanism), &client_key);
        constant_time::verify_slices_are_equal(stored_key.as_ref(), &self.credential.stored_key)
            .map_err(|_| ScramError::Proof)?;
        let ours = sign(self.mechanism, &self.credential.server_key, signed.as_bytes());
        Ok(format!("v={}", encode(ours.as_ref())))
    }
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Base64 with padding (RFC 4648).
pub fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let group =
            chunk.iter().fold(0_u32, |group, byte| group << 8 | u32::from(*byte)) << (8 * (3 - chunk.len()));
        for place in 0..4 {
            let letter = ALPHABET[(group >> (18 - 6 * place) & 63) as usize];
            text.push(if place <= chunk.len() { char::from(letter) } else { '=' });
        }
    }
    text
}

/// Reads base64 with padding; `None` if the text is not in its one valid form.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let digits = text.trim_end_matches('=');
    let mut bytes = Vec::with_capacity(digits.len() * 3 / 4);
    let mut group = 0_u32;
    let mut bits = 0;
    for letter in digits.bytes() {
        let value = ALPHABET.iter().position(|known| *known == letter)?;
        group = group << 6 | value as u32;
        bits += 6;
        if bits >= 8 {
            bits -= 8;
            bytes.push((group >> bits) as u8);
            group &= (1 << bits) - 1;
        }
    }
    (encode(&bytes) == text).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn the_exchange_of_rfc_7677_succeeds() {
        let salt = decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let known = credential(ScramMechanism::Sha256, "pencil", &salt, 4096);
        let first = FirstMessage::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        assert_eq!(first.user, "user");
        let ours = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let (exchange, response) = Exchange::begin(ScramMechanism::Sha256, &first, known, ours);
        assert_eq!(
            response,
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let last = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let signature = exchange.clone().finish(last);
        assert_eq!(signature.unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        let wrong = String::from_utf8(last.to_vec()).unwrap().replace("p=dHzb", "p=dHza");
        assert_eq!(exchange.clone().finish(wrong.as_bytes()), Err(ScramError::Proof));
        let other_nonce = String::from_utf8(last.to_vec()).unwrap().replace("k0,p", "k1,p");
        assert_eq!(exchange.finish(other_nonce.as_bytes()), Err(ScramError::Malformed));
    }

    #[test]
    fn names_are_unescaped_and_wrong_messages_refused() {
        let user = |message: &str| FirstMessage::parse(message.as_bytes()).map(|first| first.user);
        assert_eq!(user("n,,n=a=2Cb=3Dc,r=x"), Ok("a,b=c".to_owned()));
        assert_eq!(user("y,a=bob,n=bob,r=x,tokenauth=true"), Ok("bob".to_owned()));
        assert_eq!(user("n,a=eve,n=bob,r=x"), Err(ScramError::AuthorizationId));
        assert_eq!(user("p=tls-unique,,n=bob,r=x"), Err(ScramError::ChannelBinding));
        for wrong in
            ["", "n,,", "n,,n=,r=x", "n,,n=a=4,r=x", "n,,n=a,r=", "n,,n=a", "x,,n=a,r=b", "n,,r=b,n=a"]
        {
            assert_eq!(user(wrong), Err(ScramError::Malformed), "{wrong}");
        }
        assert!(FirstMessage::parse(&[0xff; 9]).is_err());
    }

    #[test]
    fn passwords_are_verified_against_the_same_credential() {
        for mechanism in ScramMechanism::ALL {
            let known = credential(mechanism, "a secret", b"salt", 4096);
            assert!(verify_password(mechanism, "a secret", &known));
            assert!(!verify_password(mechanism, "another", &known));
        }
    }

    #[test]
    fn an_unknown_user_looks_like_a_known_one_and_never_logs_in() {
        let like = credential(ScramMechanism::Sha256, "x", &[7; 40], 8192);
        let first = unknown_user(ScramMechanism::Sha256, b"secret", "eve", Some(&like));
        assert_eq!((first.salt.len(), first.iterations), (40, 8192));
        assert!(first == unknown_user(ScramMechanism::Sha256, b"secret", "eve", Some(&like)));
        assert_ne!(first.salt, unknown_user(ScramMechanism::Sha256, b"secret", "eva", Some(&like)).salt);
        assert!(!verify_password(ScramMechanism::Sha256, "x", &first));
    }

    #[test]
    fn base64_is_read_only_in_its_valid_form() {
        for length in 0..40_u8 {
            let bytes: Vec<u8> = (0..length).map(|n| n.wrapping_mul(37)).collect();
            assert_eq!(decode(&encode(&bytes)), Some(bytes));
        }
        for wrong in ["a", "YQ", "YR==", "YQ=", "Y Q=", "YQ==="] {
            assert_eq!(decode(wrong), None, "{wrong}");
        }
    }
}
