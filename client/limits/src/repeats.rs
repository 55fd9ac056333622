//! Bounds how often one request may ask for costly work on the same resource.

use std::collections::BTreeMap;

/// Clients name a resource once, or by mistake a few times.
const TIMES_MAX: usize = 16;

/// Counts how often a request has named each resource.
#[derive(Debug)]
pub struct RepeatLimit<K>(BTreeMap<K, usize>);

impl<K> Default for RepeatLimit<K> {
    fn default() -> Self {
        RepeatLimit(BTreeMap::new())
    }
}

impl<K: Ord> RepeatLimit<K> {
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
