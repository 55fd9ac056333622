//! Bounds how often one request may ask for costly work on the same thing.

use std::collections::BTreeMap;

/// Clients name a thing once, or by mistake a few times.
const TIMES_MAX: usize = 16;

/// The things that a request has named so far.
#[derive(Debug)]
pub struct Repeats<K>(BTreeMap<K, usize>);

impl<K> Default for Repeats<K> {
    fn default() -> Self {
        Repeats(BTreeMap::new())
    }
}

impl<K: Ord> Repeats<K> {
    /// Counts one mention, and returns the reason for refusing it if there were too many.
    pub fn count(&mut self, key: K) -> Result<(), String> {
        let times = self.0.entry(key).or_default();
        *times += 1;
        if *times > TIMES_MAX {
            Err(format!("the request names this more than {TIMES_MAX} times"))
        } else {
            Ok(())
        }
    }
}
