//! Log lines about connections that a listener did not serve, or ended, each with its cause. A client that keeps trying, or
//! a scanner, causes one line of a kind per [`QUIET`].

use crate::net::tls::Cause;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between two lines of one kind.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Notices {
    listener: &'static str,
    /// The event that affected the connections.
    event: &'static str,
    /// By kind of cause: the last line, and the number of connections without one since.
    last: Mutex<BTreeMap<&'static str, (Instant, u64)>>,
}

impl Notices {
    /// For connections that are not served.
    pub fn new(listener: &'static str) -> Self {
        Notices { listener, event: "refused a connection", last: Mutex::default() }
    }

    /// For connections that are ended because of what the client has sent.
    pub fn of_ended(listener: &'static str) -> Self {
        Notices { event: "disconnected a client", ..Notices::new(listener) }
    }

    pub fn log(&self, remote: &str, cause: &Cause) {
        if let Some(others) = self.may_log(cause.kind) {
            let Notices { listener, event, .. } = self;
            match others {
                0 => tracing::warn!(listener, %remote, "{event}: {}", cause.text),
                _ => tracing::warn!(
                    listener, %remote, others,
                    "{event}, and others for the same reason since the last such line: {}", cause.text
                ),
            }
        }
    }

    /// Returns how many connections had no line since the last one, if another line may be logged.
    fn may_log(&self, kind: &'static str) -> Option<u64> {
        let now = Instant::now();
        let mut last = self.last.lock();
        match last.get_mut(kind) {
            Some((at, others)) if now < *at + QUIET => {
                *others += 1;
                None
            }
            Some(before) => Some(std::mem::replace(before, (now, 0)).1),
            None => {
                last.insert(kind, (now, 0));
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cause_that_repeats_is_logged_once_in_a_while_with_the_number_of_repetitions() {
        let notices = Notices::new("test");
        assert_eq!(notices.may_log("expired"), Some(0));
        assert_eq!((notices.may_log("expired"), notices.may_log("expired")), (None, None));
        assert_eq!(notices.may_log("plain"), Some(0), "another cause has its own line");
        tokio::time::advance(QUIET).await;
        assert_eq!(notices.may_log("expired"), Some(2));
    }
}
