//! The environment of a node: files, threads, sockets, the wall clock, randomness and the end of the process.
//! The product runs on [`RealEnv`]; the simulation passes another implementation to the same [`crate::run()`].
//! Monotonic time comes from tokio, which a simulation controls anyway.
//!
//! The private submodules are the handles that all other modules build on: reader threads, `Clock`, `Metadata` and
//! `Problems`.

pub(crate) mod clock;
pub mod descriptors;
pub(crate) mod disk_reads;
pub(crate) mod fatal_exit;
mod low_water;
pub(crate) mod metadata;
mod permissions;
pub(crate) mod pool;
pub(crate) mod problems;
mod resets;
mod slow_reader;
mod socket;
pub(crate) mod throttle;

pub use socket::{DeferReads, Socket, WritePinned};

use crate::config::NodeConfig;
use futures::future::BoxFuture;
use rustls_pki_types::CertificateDer;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_bucket::{Bucket, Store, UploadSizes};
use strandline_metadata::MetadataVersion;
use strandline_raft::io::{BoxedIo, Connect, first_connected};
use strandline_raft::{SledStore, StateStore};
use strandline_storage::CommitMode;
use strandline_storage::disk::{Disk, RealDisk};
use strandline_storage::worker::{ThreadHost, WorkerHost};

/// Spawns a task. It is boxed, because tokio compiles its code for tasks four times for each type of future.
pub fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, T>)
}

/// Everything outside of a node that it uses.
pub trait Env: Send + Sync + Debug + 'static {
    fn disk(&self) -> Arc<dyn Disk>;
    /// Where appended bytes become durable. A simulation has its small batches treated as bulk.
    fn commit_mode(&self) -> CommitMode {
        CommitMode::Measured
    }
    /// Runs blocking work (journal, Raft log, background syncs).
    fn workers(&self) -> Arc<dyn WorkerHost>;
    /// Opens connections to `host:port`. The caller sets the deadline.
    fn connect(&self) -> Connect;
    /// Binds `host:port` and listens. Fails with `AddrInUse` if another process has the port.
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Binds `host:port`, but listens only from the first `accept` on, if the platform allows it. Earlier
    /// clients are refused and can ask another node, instead of waiting in the queue of a socket that nobody
    /// accepts from.
    fn reserve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.listen(addr)
    }
    /// Lets the open connection from `remote` end with a reset, which discards unsent bytes.
    fn reset_at_close(&self, _remote: Arc<str>) {}
    /// Milliseconds since 1970. May jump: it only stamps things and never decides about safety.
    fn wall_clock_ms(&self) -> i64;
    /// Total time for which the machine has been suspended, in milliseconds; 0 if unknown.
    fn slept_ms(&self) -> u64 {
        0
    }
    /// Name of the machine, for messages; empty if unknown.
    fn host(&self) -> String {
        String::new()
    }
    /// Version of the program, if possible with the commit that it was built from.
    fn version(&self) -> String {
        env!("CARGO_PKG_VERSION").to_owned()
    }
    /// The newest metadata version that the node reports as supported. A simulation lowers it for a node that stands
    /// for an earlier release.
    fn metadata_version_max(&self) -> MetadataVersion {
        MetadataVersion::LATEST
    }
    /// Number of open files and connections of the process, and their limit. `None` if unknown.
    fn open_files(&self) -> Option<(u64, u64)> {
        None
    }
    /// Explains why this process may not use a directory, and what helps. `None` if that is unknown.
    fn permission_advice(&self, _directory: &Path) -> Option<String> {
        None
    }
    /// The CA certificates that the system trusts. May block.
    fn system_authorities(&self) -> Vec<CertificateDer<'static>> {
        Vec::new()
    }
    /// Changes the level of the process's log; `None` returns to the one with which it was started.
    fn change_log_level(&self, _level: Option<&str>) {}
    /// Seed of an independent random stream. In a simulation, the same name gives the same stream.
    fn fork_seed(&self, stream: &str) -> u64;
    /// Seed of a random stream for keys and secrets, which nobody may guess.
    fn secret_seed(&self) -> [u8; 32] {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.fork_seed("secrets").to_le_bytes());
        seed
    }
    /// Prepares the access to the bucket of tiered storage, without contacting it. `None` if there is none.
    fn bucket(&self, _config: &NodeConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
        Ok(None)
    }
    /// Sizes of the objects in the bucket. A simulation shrinks them.
    fn tier_sizes(&self) -> UploadSizes {
        UploadSizes::default()
    }
    /// Storage for Raft's applied state.
    fn state_store(&self, dir: &Path) -> Box<dyn StateStore>;
    /// Ends the node at once, for example after a failed fsync, which leaves no safe way to continue. In the
    /// product this does not return.
    fn die(&self, what: &str, error: &io::Error);
}

/// A new connection and its remote address.
pub type AcceptedSocket = (Box<dyn Socket>, Arc<str>);

/// A bound socket.
pub trait Listener: Send {
    /// Returns the next connection and its remote address. Cancel safe.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedIo, Arc<str>)>>;
    /// Like [`Listener::accept`], for a caller that may write pinned bytes.
    fn accept_socket(&mut self) -> BoxFuture<'_, io::Result<AcceptedSocket>> {
        Box::pin(async move {
            let (io, remote) = self.accept().await?;
            Ok((Box::new(io) as Box<dyn Socket>, remote))
        })
    }
    fn local_addr(&self) -> io::Result<String>;
}

/// The environment of the product.
pub struct RealEnv {
    workers: Arc<ThreadHost>,
    seed: u64,
    version: &'static str,
    change_log_level: fn(Option<&str>),
}

impl Debug for RealEnv {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RealEnv")
    }
}

/// Exit code of a process that ended itself after a fatal failure, such as a disk error.
pub const EXIT_DISK_FAILED: i32 = 70;

impl RealEnv {
    #[allow(clippy::disallowed_methods, clippy::new_without_default, reason = "this is the real seam")]
    pub fn new() -> Self {
        fatal_exit::prepare();
        let on_fatal = Arc::new(|worker: &str, error: &io::Error| end_process(worker, error));
        let workers = Arc::new(ThreadHost::new(on_fatal));
        RealEnv {
            workers,
            seed: rand::random(),
            version: env!("CARGO_PKG_VERSION"),
            change_log_level: |_| {},
        }
    }

    /// Sets the version that the node reports.
    pub fn with_version(self, version: &'static str) -> Self {
        RealEnv { version, ..self }
    }

    /// Sets the function behind [`Env::change_log_level`]. The log belongs to the program, not to the node.
    pub fn with_log(self, change_log_level: fn(Option<&str>)) -> Self {
        RealEnv { change_log_level, ..self }
    }
}

type FatalReport = Box<dyn Fn(&str) + Send + Sync>;

static FATAL_REPORT: OnceLock<FatalReport> = OnceLock::new();

/// Passes the reason for an exit with [`EXIT_DISK_FAILED`] to `report` instead of standard error. The process ends
/// when it returns, so a program that buffers its log writes it there. Only the first call counts.
pub fn report_fatal_errors_to(report: impl Fn(&str) + Send + Sync + 'static) {
    FATAL_REPORT.get_or_init(|| Box::new(report));
}

fn end_process(what: &str, error: &io::Error) -> ! {
    // Not a clean shutdown: after a failed write or sync nothing may be flushed or acknowledged.
    fatal_exit::close_connections();
    fatal_exit::end_soon();
    tracing::error!(%what, %error, "unrecoverable failure; the process exits, and recovery runs at its next start");
    let text = format!("fatal: {what}: {error}");
    match FATAL_REPORT.get() {
        Some(report) => report(&text),
        None => eprintln!("strandline: {text}"),
    }
    fatal_exit::end_now()
}

impl Env for RealEnv {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(RealDisk::new())
    }

    fn system_authorities(&self) -> Vec<CertificateDer<'static>> {
        strandline_http::system_certificates()
    }

    fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }

    fn connect(&self) -> Connect {
        Arc::new(|addr: String| Box::pin(connect_tcp(addr)))
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let mut listener = bind_tcp(addr).await?;
            listener.listen()?;
            Ok(Box::new(listener) as Box<dyn Listener>)
        })
    }

    fn reserve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(bind_tcp(addr).await?) as Box<dyn Listener>) })
    }

    #[allow(clippy::disallowed_methods, reason = "this is the real seam")]
    fn wall_clock_ms(&self) -> i64 {
        let since =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        since.as_millis() as i64
    }

    #[cfg(target_os = "linux")]
    fn slept_ms(&self) -> u64 {
        system_clock_ms(libc::CLOCK_BOOTTIME).saturating_sub(system_clock_ms(libc::CLOCK_MONOTONIC))
    }

    #[cfg(target_os = "macos")]
    fn slept_ms(&self) -> u64 {
        system_clock_ms(libc::CLOCK_MONOTONIC_RAW).saturating_sub(system_clock_ms(libc::CLOCK_UPTIME_RAW))
    }

    fn reset_at_close(&self, remote: Arc<str>) {
        resets::order(remote);
    }

    fn host(&self) -> String {
        let mut name = [0_u8; 256];
        // SAFETY: `gethostname` writes at most the given number of bytes. One byte less leaves room for the end
        // of the text, which it does not write if the name was cut off.
        let failed = unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len() - 1) } != 0;
        let end = if failed { 0 } else { name.iter().position(|byte| *byte == 0).unwrap_or(0) };
        String::from_utf8_lossy(&name[..end]).into_owned()
    }

    fn permission_advice(&self, directory: &Path) -> Option<String> {
        permissions::advice(directory)
    }

    fn fork_seed(&self, stream: &str) -> u64 {
        // FNV-1a of the name, mixed with the process's own seed.
        stream.bytes().fold(self.seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    }

    fn version(&self) -> String {
        self.version.to_owned()
    }

    fn change_log_level(&self, level: Option<&str>) {
        (self.change_log_level)(level);
    }

    fn open_files(&self) -> Option<(u64, u64)> {
        let open = RealDisk::new().read_dir(Path::new("/proc/self/fd")).ok()?.len() as u64;
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the call only writes the struct that it is given.
        let asked = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
        (asked == 0).then_some((open, limit.rlim_cur))
    }

    #[allow(clippy::disallowed_methods, reason = "this is the real seam")]
    fn secret_seed(&self) -> [u8; 32] {
        rand::random()
    }

    fn bucket(&self, config: &NodeConfig) -> Result<Option<Arc<dyn Bucket>>, String> {
        let Some(bucket) = config.bucket() else { return Ok(None) };
        let store =
            Store::open(&bucket).map_err(|why| format!("remote.log.location cannot be used: {why}"))?;
        Ok(Some(Arc::new(store)))
    }

    fn state_store(&self, dir: &Path) -> Box<dyn StateStore> {
        Box::new(SledStore::new(dir))
    }

    fn die(&self, what: &str, error: &io::Error) {
        end_process(what, error)
    }
}

/// Reads a clock of the operating system. Returns 0 if the system lacks it.
#[cfg(any(target_os = "linux", target_os = "macos"))]
fn system_clock_ms(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

#[allow(clippy::disallowed_methods, reason = "this is the real seam")]
async fn connect_tcp(addr: String) -> io::Result<BoxedIo> {
    let mut attempts: Vec<BoxFuture<'_, io::Result<tokio::net::TcpStream>>> = Vec::new();
    for address in in_turns(tokio::net::lookup_host(&addr).await?.collect()) {
        attempts.push(Box::pin(tokio::net::TcpStream::connect(address)));
    }
    let stream = first_connected(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Orders the addresses of a host name as the system prefers them, but alternates IPv4 and IPv6 (RFC 8305,
/// section 4), so that a family that does not work costs only one attempt.
fn in_turns(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == first_is_v6);
    let mut first = first.into_iter();
    let mut second = second.into_iter();
    let mut ordered = Vec::new();
    while first.len() + second.len() > 0 {
        ordered.extend(first.next().into_iter().chain(second.next()));
    }
    ordered
}

/// Connections that may wait in the kernel's queue to be accepted.
const LISTEN_BACKLOG: u32 = 1024;

async fn bind_tcp(addr: &str) -> io::Result<TcpListener> {
    let mut last = None;
    for candidate in tokio::net::lookup_host(addr).await? {
        let socket = if candidate.is_ipv4() {
            tokio::net::TcpSocket::new_v4()?
        } else {
            tokio::net::TcpSocket::new_v6()?
        };
        // Allows a restarted node to bind its port while old connections are in TIME_WAIT.
        socket.set_reuseaddr(true)?;
        match socket.bind(candidate) {
            Ok(()) => return Ok(TcpListener::Bound(Some(socket))),
            Err(error) => last = Some(error),
        }
    }
    Err(last
        .unwrap_or_else(|| io::Error::new(io::ErrorKind::AddrNotAvailable, "the host name has no address")))
}

enum TcpListener {
    /// `None` after a failed attempt to listen: another socket listens on the address.
    Bound(Option<tokio::net::TcpSocket>),
    Listening(tokio::net::TcpListener),
}

impl TcpListener {
    fn listen(&mut self) -> io::Result<&tokio::net::TcpListener> {
        if let TcpListener::Bound(socket) = self {
            let socket = socket.take().ok_or(io::ErrorKind::AddrInUse)?;
            *self = TcpListener::Listening(socket.listen(LISTEN_BACKLOG)?);
        }
        match self {
            TcpListener::Listening(listener) => Ok(listener),
            TcpListener::Bound(_) => unreachable!("it listens since the lines above"),
        }
    }
}

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedIo, Arc<str>)>> {
        Box::pin(async move {
            let (socket, remote) = self.accept_socket().await?;
            Ok((socket as BoxedIo, remote))
        })
    }

    fn accept_socket(&mut self) -> BoxFuture<'_, io::Result<AcceptedSocket>> {
        Box::pin(async move {
            let (stream, remote) = self.listen()?.accept().await?;
            stream.set_nodelay(true)?;
            let remote: Arc<str> = remote.to_string().into();
            Ok((Box::new(slow_reader::EagerWrites::new(stream, remote.clone())) as Box<dyn Socket>, remote))
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        let address = match self {
            TcpListener::Listening(listener) => listener.local_addr()?,
            TcpListener::Bound(Some(socket)) => socket.local_addr()?,
            TcpListener::Bound(None) => return Err(io::ErrorKind::AddrInUse.into()),
        };
        Ok(address.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_take_turns() {
        let addresses = |text: &str| text.split(' ').map(|a| a.parse().unwrap()).collect::<Vec<SocketAddr>>();
        let resolved = addresses("[::1]:1 [::2]:1 [::3]:1 10.0.0.1:1 10.0.0.2:1");
        assert_eq!(in_turns(resolved), addresses("[::1]:1 10.0.0.1:1 [::2]:1 10.0.0.2:1 [::3]:1"));
        assert_eq!(in_turns(Vec::new()), Vec::new());
    }
}
