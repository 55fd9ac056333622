//! Injected access to the network: the program that starts the node provides a [`Connect`] that opens real or
//! simulated connections.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use strandline_storage::disk::Disk;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// A byte stream to a peer.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

pub type BoxedIo = Box<dyn Io>;

/// Opens a connection to `host:port`. The caller applies deadlines.
pub type Connect = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<BoxedIo>> + Send + Sync>;

/// Time that one connection attempt gets before the next one starts: RFC 8305 recommends 250 ms and allows
/// 100 ms. An election may wait for the second address.
const HEAD_START: Duration = Duration::from_millis(100);
/// Time after which a connection attempt is dropped. With TLS it takes up to three round trips.
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(8);

type Attempt = BoxFuture<'static, io::Result<BoxedIo>>;

/// The unfinished connection attempts of one channel. Callers learn soon that a peer is not reached, and each call
/// makes a new attempt, which finds a repaired network at once. Earlier attempts continue during later calls, so a
/// slow network connects too.
#[derive(Clone, Default)]
pub struct ConnectAttempts(Arc<Mutex<Vec<(Instant, Attempt)>>>);

impl ConnectAttempts {
    /// Returns the connection of `attempt` or of an earlier one.
    ///
    /// # Errors
    /// `attempt` has failed, or `TimedOut` after `patience`.
    pub async fn connect(self, mut attempt: Attempt, patience: Duration) -> io::Result<BoxedIo> {
        let began = Instant::now();
        let mut earlier = std::mem::take(&mut *self.0.lock());
        earlier.retain(|(since, _)| began < *since + ATTEMPT_LIFETIME);
        let any = std::future::poll_fn(|context| {
            let mut connected = None;
            earlier.retain_mut(|(_, earlier)| {
                let Poll::Ready(ended) = earlier.as_mut().poll(context) else { return true };
                connected = ended.ok().or(connected.take());
                false
            });
            connected.map_or_else(|| attempt.as_mut().poll(context), |io| Poll::Ready(Ok(io)))
        });
        if let Ok(ended) = tokio::time::timeout(patience, any).await {
            return ended;
        }
        earlier.push((began, attempt));
        *self.0.lock() = earlier;
        Err(io::Error::new(io::ErrorKind::TimedOut, "no response to the connection attempt"))
    }
}

/// Returns the first connection that one of several attempts to reach a peer yields (RFC 8305, "Happy
/// Eyeballs"). The next attempt starts as soon as one has failed, or has not ended within [`HEAD_START`]. So
/// an address that drops packets costs that time and not the caller's whole deadline.
///
/// # Errors
/// All attempts failed. The error is `ConnectionRefused` only if each attempt was refused, which proves that
/// there is no process.
pub async fn first_connected<'a, T>(attempts: Vec<BoxFuture<'a, io::Result<T>>>) -> io::Result<T> {
    let mut later = attempts.into_iter();
    let mut under_way: FuturesUnordered<_> = later.next().into_iter().collect();
    let mut failure = None;
    while !under_way.is_empty() {
        let head_start = tokio::time::sleep(HEAD_START);
        let next = tokio::select! {
            biased;
            Some(ended) = under_way.next() => match ended {
                Ok(connected) => return Ok(connected),
                Err(error) => {
                    let says_more = |known: &io::Error| known.kind() == io::ErrorKind::ConnectionRefused;
                    if failure.as_ref().is_none_or(says_more) {
                        failure = Some(error);
                    }
                    later.next()
                }
            },
            () = head_start, if later.len() > 0 => later.next(),
        };
        under_way.extend(next);
    }
    Err(failure
        .unwrap_or_else(|| io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no addresses")))
}

/// Creates `dir` so that it survives a power loss. Its grandparent must be durable already.
pub fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    for ancestor in dir.ancestors().skip(1).take(2) {
        let relative = ancestor.as_os_str().is_empty();
        disk.sync_dir(if relative { Path::new(".") } else { ancestor })?;
        if relative {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable};

    fn refused<'a>() -> BoxFuture<'a, io::Result<u8>> {
        std::future::ready(Err(ConnectionRefused.into())).boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_drops_packets_costs_a_head_start_and_not_the_deadline() {
        let silent = || std::future::pending::<io::Result<u8>>().boxed();
        let began = Instant::now();
        let connected = first_connected(vec![silent(), silent(), async { Ok(3) }.boxed()]).await;
        assert_eq!(connected.unwrap(), 3);
        assert!((HEAD_START * 2..HEAD_START * 8).contains(&began.elapsed()), "{:?}", began.elapsed());

        let began = Instant::now();
        assert_eq!(first_connected(vec![refused(), async { Ok(2) }.boxed()]).await.unwrap(), 2);
        assert!(began.elapsed() < HEAD_START, "a refusal is no reason to wait");

        let slow = async {
            tokio::time::sleep(HEAD_START * 3).await;
            Ok(1)
        };
        assert_eq!(first_connected(vec![slow.boxed(), silent()]).await.unwrap(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn refused_means_that_every_address_has_refused() {
        let unreachable = || std::future::ready(Err(HostUnreachable.into())).boxed();
        for (attempts, kind) in [
            (vec![refused(), refused()], ConnectionRefused),
            (vec![refused(), unreachable()], HostUnreachable),
            (vec![unreachable(), refused()], HostUnreachable),
            (vec![], io::ErrorKind::AddrNotAvailable),
        ] {
            assert_eq!(first_connected(attempts).await.unwrap_err().kind(), kind);
        }
    }
}
