//! The forms of single sign-on's secrets, and the values that follow from a verifier. The SDK and the nodes share them;
//! this module is not part of the stable interface.
//!
//! Each value is another hash, so none of them reveals the verifier or one of the others.

#[cfg(feature = "scram")]
use aws_lc_rs::digest;

/// Start of every session's token.
pub const TOKEN_PREFIX: &str = "session.";
/// Characters of a token after its prefix: 32 bytes in base64url.
const TOKEN_RANDOM_CHARS: usize = 43;

/// The purpose of a hash of the verifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The code challenge of the method S256 (RFC 7636, section 4.2).
    Challenge,
    /// The nonce that the ID token must repeat.
    Nonce,
    /// The public name of the attempt.
    Id,
}

/// Whether a text has the form of a verifier (RFC 7636, section 4.1).
pub fn is_verifier(text: &str) -> bool {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    (43..=128).contains(&text.len()) && text.bytes().all(is_unreserved)
}

/// Whether a text has the form of a session's token.
pub fn is_session_token(text: &str) -> bool {
    let Some(random) = text.strip_prefix(TOKEN_PREFIX) else { return false };
    let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    random.len() == TOKEN_RANDOM_CHARS && random.bytes().all(is_base64url)
}

/// Returns the hash of a verifier for one purpose.
#[cfg(feature = "scram")]
pub fn hash(purpose: Purpose, verifier: &str) -> Vec<u8> {
    // No verifier contains a space, so the inputs of two purposes always differ.
    let prefix = match purpose {
        Purpose::Challenge => "",
        Purpose::Nonce => "nonce ",
        Purpose::Id => "id ",
    };
    let input = format!("{prefix}{verifier}");
    digest::digest(&digest::SHA256, input.as_bytes()).as_ref().to_vec()
}
