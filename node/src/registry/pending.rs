//! The memory for the schemas of requests that are being served.
//!
//! A request is admitted if its client then holds no more than was free before. So one client gets about half of the
//! memory, and the client that holds most is refused first.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use strandline_limits::Owner;

/// The bytes that each client holds.
pub(super) struct PendingBytes(Mutex<Usage>);

struct Usage {
    free: usize,
    /// No entry is zero.
    by_client: BTreeMap<Owner, usize>,
}

/// The bytes of one request. They count until this is dropped.
pub(super) struct PendingRequest<'a> {
    pending: &'a PendingBytes,
    client: Owner,
    bytes: usize,
}

impl PendingBytes {
    pub fn new(bytes: usize) -> Self {
        PendingBytes(Mutex::new(Usage { free: bytes, by_client: BTreeMap::new() }))
    }

    /// Counts the `bytes` (> 0) of a request, or returns `None` if the client has its share.
    pub fn admit(&self, client: &Owner, bytes: usize) -> Option<PendingRequest<'_>> {
        let mut usage = self.0.lock();
        let held = usage.by_client.get(client).copied().unwrap_or(0);
        if held + bytes > usage.free {
            return None;
        }
        usage.free -= bytes;
        usage.by_client.insert(client.clone(), held + bytes);
        Some(PendingRequest { pending: self, client: client.clone(), bytes })
    }

    /// Returns the client that holds most.
    pub fn largest_owner(&self) -> Owner {
        let usage = self.0.lock();
        let largest = usage.by_client.iter().max_by_key(|(_, bytes)| **bytes);
        largest.map_or(Owner::Unknown, |(client, _)| client.clone())
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let mut usage = self.pending.0.lock();
        usage.free += self.bytes;
        let held = usage.by_client.get_mut(&self.client).expect("these bytes are counted");
        *held -= self.bytes;
        if *held == 0 {
            usage.by_client.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_many_schemas_is_refused_while_others_are_admitted() {
        let pending = PendingBytes::new(64);
        let [greedy, second, modest] = [1, 2, 3].map(Owner::Node);
        let of_greedy: Vec<_> = std::iter::from_fn(|| pending.admit(&greedy, 1)).collect();
        let of_second: Vec<_> = std::iter::from_fn(|| pending.admit(&second, 1)).collect();
        assert_eq!([of_greedy.len(), of_second.len()], [32, 16]);
        assert_eq!(pending.largest_owner(), greedy);
        assert!(pending.admit(&modest, 16).is_some());
        assert!(pending.admit(&modest, 17).is_none(), "the bound holds for a first request too");

        drop((of_greedy, of_second));
        assert_eq!(pending.largest_owner(), Owner::Unknown);
        assert!(pending.admit(&modest, 64).is_some());
    }
}
