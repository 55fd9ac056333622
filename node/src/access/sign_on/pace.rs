//! The rate of a method that needs no login.
//!
//! Calls take turns by sender: an address, or the user who logs out. A sender with many calls delays only itself, and
//! is the one that a full queue refuses.
//!
//! Failures lock no address out, because many people share that of a gateway or a proxy.

use crate::error::ServeError;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{FairPermit, FairSemaphore};

/// Calls that are served at the same time.
const TURNS: usize = 8;
/// Shortest time of a turn. With [`TURNS`], a node serves at most 160 calls of a method in a second.
const SHORTEST_TURN: Duration = Duration::from_millis(50);
/// Most calls that wait for their turn.
const MAX_WAITING: usize = 256;

/// The turns of one method.
pub struct Pace(FairSemaphore<Arc<str>>);

impl Default for Pace {
    fn default() -> Self {
        Pace(FairSemaphore::new(TURNS))
    }
}

impl Pace {
    /// Waits until a call from `sender` may be served.
    pub async fn turn(&self, sender: &Arc<str>) -> Result<FairPermit<Arc<str>>, ServeError> {
        let Ok(turn) = self.0.acquire_bounded(sender, MAX_WAITING).await else {
            return Err(ServeError::ClusterNotReady(format!(
                "too many logins or logouts of {sender} at once; try again"
            )));
        };
        // Before the work, so that a client cannot shorten its turn by cancelling the call.
        tokio::time::sleep(SHORTEST_TURN).await;
        Ok(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn an_address_with_many_calls_is_slowed_and_refused_while_another_is_served_at_once() {
        let pace = Pace::default();
        let greedy: Arc<str> = "10.0.0.1".into();
        let modest: Arc<str> = "10.0.0.2".into();
        let began = Instant::now();
        let flood = join_all((0..1000).map(|_| async { pace.turn(&greedy).await.is_ok() }));
        let login = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(pace.turn(&modest).await.unwrap());
            began.elapsed()
        };
        let (outcomes, waited) = tokio::join!(flood, login);
        assert!(waited <= 3 * SHORTEST_TURN, "{waited:?}");
        let served = outcomes.into_iter().filter(|is_served| *is_served).count();
        assert!(served <= TURNS + MAX_WAITING, "{served}");
        assert!(began.elapsed() >= SHORTEST_TURN * (served / TURNS) as u32);
    }
}
