//! Exact sets of clients.

use super::codec::{Reader, put};

/// A sparse bitmap of the numbers of clients: the index and the bits of each word that is not zero, ascending.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientSet(Vec<(u64, u64)>);

impl ClientSet {
    pub(super) fn insert(&mut self, client: u32) {
        self.add_word(u64::from(client / 64), 1 << (client % 64));
    }

    #[inline]
    fn add_word(&mut self, index: u64, bits: u64) {
        // Numbers are dense, so in a large set each word is at its index.
        if let Some(word) = self.0.get_mut(index as usize).filter(|word| word.0 == index) {
            word.1 |= bits;
            return;
        }
        match self.0.binary_search_by_key(&index, |word| word.0) {
            Ok(at) => self.0[at].1 |= bits,
            Err(at) => self.0.insert(at, (index, bits)),
        }
    }

    /// Adds an encoded set; `None` if it is damaged.
    pub(super) fn add_encoded(&mut self, bytes: &[u8]) -> Option<()> {
        let mut reader = Reader(bytes);
        while !reader.is_empty() {
            self.add_word(reader.number()?, u64::from_le_bytes(reader.array()?));
        }
        Some(())
    }

    /// Appends the set to `out`, and empties it.
    pub(super) fn drain_into(&mut self, out: &mut Vec<u8>) {
        for (index, bits) in self.0.drain(..) {
            put(out, index);
            out.extend_from_slice(&bits.to_le_bytes());
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|(_, bits)| u64::from(bits.count_ones())).sum()
    }
}
