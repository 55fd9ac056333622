//! The position of a stream, and its sealed form, which is the id of a message.
//!
//! ```text
//!  base64url( version (1) │ topic mark (4) │ nonce (12) │ AES-256-GCM-SIV( (next (8), epoch (4)) × partitions ) )
//! ```
//!
//! Offsets count the events of all tenants, so no reader may see them. The key is derived from the topic's id, which
//! every gateway knows and no route of tenants shows. All ids of a topic have the same length, and each has its own
//! nonce: a reader cannot even tell whether the position has moved.

use crate::store::Position;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::Rng;
use sha2::{Digest, Sha256};

const VERSION: u8 = 1;
/// Bytes of the version and the topic mark.
const HEAD: usize = 5;
/// Bytes of the position in one partition.
const POSITION: usize = 12;
/// The id of the position before the first event, while the topic does not exist.
pub(super) const BEFORE_TOPIC: &str = "0";

/// Seals and opens the positions in one topic.
pub(super) struct Seal {
    key: LessSafeKey,
    head: [u8; HEAD],
}

/// Why an id has no position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CursorError {
    /// No gateway has written it.
    Invalid,
    /// It belongs to a topic that was deleted, or to another cluster.
    OtherTopic,
}

impl Seal {
    pub(super) fn new(topic_id: [u8; 16]) -> Seal {
        let derive = |purpose: &str| Sha256::new().chain_update(purpose).chain_update(topic_id).finalize();
        let key = UnboundKey::new(&AES_256_GCM_SIV, &derive("strandline event stream key"));
        let mark = derive("strandline event stream mark");
        let key = LessSafeKey::new(key.expect("a digest has the length of a key"));
        Seal { key, head: [VERSION, mark[0], mark[1], mark[2], mark[3]] }
    }

    /// The id of these positions, one for each partition.
    pub(super) fn close(&self, positions: &[Position], rng: &mut impl Rng) -> String {
        let mut sealed = Vec::with_capacity(positions.len() * POSITION + AES_256_GCM_SIV.tag_len());
        for position in positions {
            sealed.extend(position.next.to_be_bytes());
            sealed.extend(position.epoch.to_be_bytes());
        }
        let mut nonce = [0; NONCE_LEN];
        rng.fill_bytes(&mut nonce);
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(self.head), &mut sealed)
            .expect("positions are far shorter than the limit of the cipher");
        URL_SAFE_NO_PAD.encode([&self.head[..], &nonce, &sealed].concat())
    }

    /// The positions of an id.
    pub(super) fn open(&self, id: &str) -> Result<Vec<Position>, CursorError> {
        let mut bytes = URL_SAFE_NO_PAD.decode(id).map_err(|_| CursorError::Invalid)?;
        let positions = bytes.len().checked_sub(HEAD + NONCE_LEN + AES_256_GCM_SIV.tag_len());
        if positions.is_none_or(|length| length % POSITION != 0) || bytes[0] != VERSION {
            return Err(CursorError::Invalid);
        }
        let (head, rest) = bytes.split_at_mut(HEAD);
        if *head != self.head {
            return Err(CursorError::OtherTopic);
        }
        let (nonce, sealed) = rest.split_at_mut(NONCE_LEN);
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| CursorError::Invalid)?;
        let plain =
            self.key.open_in_place(nonce, Aad::from(self.head), sealed).map_err(|_| CursorError::Invalid)?;
        let position = |bytes: &[u8]| {
            let next = i64::from_be_bytes(*bytes.first_chunk()?);
            (next >= 0).then_some(Position { next, epoch: i32::from_be_bytes(*bytes.last_chunk()?) })
        };
        plain.chunks(POSITION).map(position).collect::<Option<_>>().ok_or(CursorError::Invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    #[test]
    fn an_id_opens_on_every_gateway_and_tells_nothing_about_the_offsets() {
        let mut rng = StdRng::seed_from_u64(1);
        let far = [Position { next: 1 << 50, epoch: 7 }, Position::default()];
        let mut close = |positions: &[Position]| Seal::new([1; 16]).close(positions, &mut rng);
        let id = close(&far);
        let again = close(&far);
        let near = close(&[Position::default(); 2]);
        assert_eq!(Seal::new([1; 16]).open(&id), Ok(far.to_vec()));
        assert_ne!(id, again);
        assert_eq!(id.len(), near.len());
        assert_eq!(Seal::new([2; 16]).open(&id), Err(CursorError::OtherTopic));
    }

    #[test]
    fn a_changed_or_shortened_id_has_no_position() {
        let seal = Seal::new([1; 16]);
        let id = seal.close(&[Position::default(); 3], &mut StdRng::seed_from_u64(1));
        for at in 0..id.len() {
            let other = if &id[at..=at] == "A" { "B" } else { "A" };
            assert!(seal.open(&format!("{}{other}{}", &id[..at], &id[at + 1..])).is_err(), "{at}");
            assert_eq!(seal.open(&id[..at]), Err(CursorError::Invalid), "{at}");
        }
    }
}
