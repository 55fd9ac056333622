//! The shared store: one PostgreSQL database for all gateways, which share the work as a consumer group.
//!
//! Every transaction has its own connection, and leaves no state on it: options are set for
//! the transaction only, and statements are unnamed. A pooler such as PgBouncer can therefore use another
//! server connection for each transaction. A connection that failed or missed a deadline is closed. One that
//! was idle for a while is checked before use, because a server may disappear without closing it.
//!
//! A transaction locks the row of each source whose offset it moves. A member that lost its partitions
//! without noticing finds the offset moved, and its records are skipped.
//!
//! Connections are encrypted if the server can do it, or as the connection string demands ([`options`]).

mod options;
mod schema;
mod tls;
mod transaction;

use super::database::{Database, Job, JobOutput, MaintenanceState, TransactionKind};
use super::*;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tls::{Connector, Tls};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_postgres::config::{LoadBalanceHosts, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::{CancelToken, Client, Config};
use tokio_util::sync::CancellationToken;

/// Timeout for cancelling an abandoned query on the server.
const CANCEL: Duration = Duration::from_secs(5);
/// A connection that was used this recently needs no check. `CHECK` is the timeout of the check.
const TRUSTED: Duration = Duration::from_secs(1);
const CHECK: Duration = Duration::from_secs(1);
/// TCP keep-alive: idle time before the first probe, interval between probes, and number of failed probes
/// after which a connection counts as dead.
const KEEPALIVE: Duration = Duration::from_secs(15);
const PROBE: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;
/// Default of the driver, which tells that the URL does not set the option.
const KEEPALIVE_DEFAULT: Duration = Duration::from_secs(2 * 60 * 60);
/// Number of connections for queries, and for looking up what requests wait for.
const QUERY_CONNECTIONS: usize = 4;
const LOOKUP_CONNECTIONS: usize = 2;

/// Steps of an upgrade that time out are made smaller, down to about this many events.
const MIN_UPGRADE_STEP: usize = 200;

/// Key of the advisory lock of [`TransactionKind::Shared`] and [`TransactionKind::Exclusive`].
const DETAILS_LOCK: i64 = 0x5374_7261_6e64_6c6a;

/// Options of every transaction. Each statement is written for one index, but statistics are missing or out of
/// date while tables grow quickly; and compiling a plan takes longer than running it.
const OPTIONS: &str = "SET LOCAL search_path = strandline_ingest; SET LOCAL enable_seqscan = off; \
                       SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off";

/// A store in a database that all gateways share.
pub struct PostgresStore {
    config: Config,
    tls: Tls,
    deadline: Duration,
    writer: Connections,
    queries: Connections,
    lookups: Connections,
    /// Set after a failed connection attempt. The next attempt tries the hosts in random order.
    unreachable: AtomicBool,
    /// Whether the log has said that connections are not encrypted although the server has TLS.
    is_plain: AtomicBool,
    /// Whether [`open`](Self::open) is still running, which alone upgrades tables.
    is_opening: bool,
    maintenance: MaintenanceState,
}

/// A pool of connections for one kind of work.
struct Connections {
    /// Idle connections with the time of their last use.
    idle: Mutex<Vec<(Arc<Client>, Instant)>>,
    slots: Semaphore,
}

impl Connections {
    fn new(most: usize) -> Self {
        Connections { idle: Mutex::default(), slots: Semaphore::new(most) }
    }

    /// The most recently used idle connection that still responds.
    async fn take(&self) -> Option<Arc<Client>> {
        loop {
            let (client, used) = self.idle.lock().pop()?;
            if client.is_closed() {
                continue;
            }
            if used.elapsed() < TRUSTED {
                return Some(client);
            }
            if let Ok(Ok(())) = tokio::time::timeout(CHECK, client.check_connection()).await {
                return Some(client);
            }
            // The other connections have been idle for longer and are probably dead as well.
            self.idle.lock().clear();
        }
    }
}

/// Cancels a query on the server when its caller stops waiting. Otherwise it would continue and hold locks
/// that the retry needs.
struct CancelOnDrop(Option<(CancelToken, Connector)>);

impl CancelOnDrop {
    fn new(client: &Client, tls: &Tls) -> Self {
        CancelOnDrop(tls.current().map(|connector| (client.cancel_token(), connector)))
    }

    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let (Some((token, connector)), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(tokio::time::timeout(CANCEL, async move {
                if let Err(error) = token.cancel_query(connector).await {
                    tracing::debug!(%error, "could not cancel a query of the ingest store");
                }
            }));
        }
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").field("hosts", &self.config.get_hosts()).finish_non_exhaustive()
    }
}

/// Whether an error is caused by the state of the server rather than by the data to write, judging by its
/// class (PostgreSQL documentation, appendix A).
fn is_out_of_order(state: &SqlState) -> bool {
    // 08 connection, 40 transaction rollback (deadlock, serialization), 53 resources (disk, memory,
    // connections), 55 object in use (locks), 57 operator intervention, 58 system error; 25 read-only
    // transaction, 28 authorization; 3D, 3F and 42 missing database, schema or table, or insufficient
    // privilege.
    let classes = ["08", "40", "53", "55", "57", "58", "25", "28", "3D", "3F", "42"];
    classes.iter().any(|class| state.code().starts_with(class))
}

impl From<tokio_postgres::Error> for StoreError {
    fn from(error: tokio_postgres::Error) -> Self {
        // The driver's own message is only "db error".
        match error.as_db_error() {
            Some(error) => {
                let what = format!("{} ({})", error.message(), error.code().code());
                match is_out_of_order(error.code()) {
                    true => StoreError::OutOfOrder(what),
                    false => StoreError::Unavailable(what),
                }
            }
            None => {
                let source = std::error::Error::source(&error);
                let of_connection =
                    source.is_some_and(|source| source.is::<std::io::Error>() || source.is::<tls::Failure>());
                match error.is_closed() || of_connection {
                    true => StoreError::OutOfOrder(describe(&error)),
                    false => StoreError::Unavailable(describe(&error)),
                }
            }
        }
    }
}

/// An error of the driver with its cause, which its own message lacks.
fn describe(error: &tokio_postgres::Error) -> String {
    let Some(source) = std::error::Error::source(error) else { return error.to_string() };
    // With TLS 1.3 the server refuses a client certificate only after the handshake.
    match source.downcast_ref().and_then(tls::explain) {
        Some(why) => format!("{error}: {why}"),
        None => format!("{error}: {source}"),
    }
}

/// Parses the connection string and sets the options that it leaves open.
fn configure(text: &str, deadline: Duration) -> Result<(Config, Tls), StoreError> {
    let (mut config, tls) = options::parse(text)?;
    let hosts = config.get_hosts().len().max(config.get_hostaddrs().len()).max(1);
    // Split the deadline between connection attempts to all hosts and the call itself.
    let share = deadline / (hosts as u32 + 1);
    let timeout = config.get_connect_timeout().map_or(share, |timeout| share.min(*timeout));
    config.connect_timeout(timeout);
    if hosts > 1 && config.get_target_session_attrs() == TargetSessionAttrs::Any {
        // After a failover, the first host may have come back as a standby.
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    if config.get_keepalives_idle() == KEEPALIVE_DEFAULT {
        config.keepalives_idle(KEEPALIVE);
    }
    config.keepalives_interval(config.get_keepalives_interval().unwrap_or(PROBE));
    config.keepalives_retries(config.get_keepalives_retries().unwrap_or(PROBES));
    if config.get_tcp_user_timeout().is_none() {
        config.tcp_user_timeout(deadline);
    }
    if config.get_application_name().is_none() {
        config.application_name("strandline-ingest");
    }
    Ok((config, Tls::new(tls)))
}

impl PostgresStore {
    /// Checks a connection string, and contacts nothing.
    pub(crate) fn check(connection: &str) -> Result<(), String> {
        options::parse(connection).map(drop).map_err(|error| match error {
            StoreError::Unavailable(why) => why,
            error => error.to_string(),
        })
    }

    /// Opens the store in a database, and creates its tables if necessary. The connection string has libpq's
    /// form, `postgres://user:password@host:port/database` or `host=… dbname=…`. `deadline` limits each
    /// transaction. The upgrade of older tables takes many, and is complete when this returns.
    ///
    /// # Errors
    /// If the connection string is invalid, the database cannot be reached, or its tables belong to another
    /// version.
    #[inline(never)]
    pub fn open(connection: &str, deadline: Duration) -> BoxFuture<'_, Result<Self, StoreError>> {
        Box::pin(async move {
            let mut store = PostgresStore::unopened(connection, deadline)?;
            let mut progress = upgrade::Progress::default();
            let mut size = upgrade::STEP;
            loop {
                match store
                    .run(TransactionKind::Exclusive, move |sql| upgrade::step(sql, progress, size))
                    .await
                {
                    Ok(Some(next)) => (progress, size) = (next, (size + size / 8).min(upgrade::STEP)),
                    Ok(None) => break,
                    Err(error) if size > MIN_UPGRADE_STEP && store.has_timed_out(&error) => size /= 4,
                    Err(error) => return Err(error),
                }
            }
            store.is_opening = false;
            Ok(store)
        })
    }

    fn unopened(connection: &str, deadline: Duration) -> Result<Self, StoreError> {
        let (config, tls) = configure(connection, deadline)?;
        Ok(PostgresStore {
            config,
            tls,
            deadline,
            writer: Connections::new(1),
            queries: Connections::new(QUERY_CONNECTIONS),
            lookups: Connections::new(LOOKUP_CONNECTIONS),
            unreachable: AtomicBool::new(false),
            is_plain: AtomicBool::new(false),
            is_opening: true,
            maintenance: MaintenanceState::default(),
        })
    }

    /// See [`StoreLocation::check`].
    pub(super) fn check_database(
        connection: &str,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let check = async move {
            let store = PostgresStore::unopened(connection, deadline)?;
            let client = store.connect().await.map_err(|error| match error {
                StoreError::Unavailable(why) => StoreError::OutOfOrder(why),
                error => error,
            })?;
            store.begin(&client, TransactionKind::Lookup).await.map_err(|error| match error {
                // PgBouncer has one code for all its errors.
                StoreError::OutOfOrder(why) if why.contains("statement pooling") => {
                    StoreError::Unavailable(format!("{why}; use the pool mode transaction or session"))
                }
                error => error,
            })?;
            let limitation = schema::check_encoding(&client).await?;
            client.batch_execute("COMMIT").await?;
            limitation.map_or(Ok(()), |why| Err(StoreError::OutOfOrder(why)))
        };
        Box::pin(async move {
            tokio::time::timeout(deadline, check).await.unwrap_or(Err(StoreError::Late(deadline)))
        })
    }

    /// Whether a transaction took too long for this side or for the server, which can be reached.
    fn has_timed_out(&self, error: &StoreError) -> bool {
        let by_server = |why: &str| {
            [SqlState::QUERY_CANCELED, SqlState::LOCK_NOT_AVAILABLE]
                .iter()
                .any(|state| why.contains(state.code()))
        };
        !self.unreachable.load(Ordering::Relaxed)
            && (matches!(error, StoreError::Late(_))
                || matches!(error, StoreError::OutOfOrder(why) if by_server(why)))
    }

    async fn connect(&self) -> Result<Client, StoreError> {
        let mut config = self.config.clone();
        // Otherwise a host that accepts connections but never responds would use up the time of the others.
        if self.unreachable.swap(true, Ordering::Relaxed) {
            config.load_balance_hosts(LoadBalanceHosts::Random);
        }
        let tls = self.tls.renew().map_err(StoreError::OutOfOrder)?;
        let mut connected = config.connect(tls.clone()).await;
        if let Err(error) = &connected
            && self.tls.options.is_optional
            // The server may refuse encrypted connections of this user (`hostnossl`).
            && (tls.has_failed() || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION))
            && let Ok(plain) = config.ssl_mode(SslMode::Disable).connect(tls).await
        {
            if !self.is_plain.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    error = describe(error),
                    "the connection to the ingest store is not encrypted, because TLS failed; sslmode=disable avoids \
                     the attempt"
                );
            }
            connected = Ok(plain);
        }
        let (client, connection) = connected?;
        self.unreachable.store(false, Ordering::Relaxed);
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection to the ingest store failed");
            }
        });
        Ok(client)
    }

    /// Begins a transaction.
    async fn begin(&self, client: &Client, kind: TransactionKind) -> Result<(), StoreError> {
        let mode = match kind {
            TransactionKind::Lookup | TransactionKind::Query => "REPEATABLE READ READ ONLY",
            _ => "READ COMMITTED READ WRITE",
        };
        let lock = match kind {
            TransactionKind::Shared => format!("SELECT pg_advisory_xact_lock_shared({DETAILS_LOCK})"),
            TransactionKind::Exclusive => format!("SELECT pg_advisory_xact_lock({DETAILS_LOCK})"),
            _ => String::new(),
        };
        // The last timeout frees the locks of a gateway that froze.
        let limit = self.deadline.as_millis();
        let begin = format!(
            "BEGIN ISOLATION LEVEL {mode}; {OPTIONS}; SET LOCAL statement_timeout = {limit}; \
             SET LOCAL lock_timeout = {limit}; SET LOCAL idle_in_transaction_session_timeout = {limit}; {lock}"
        );
        Ok(client.batch_execute(&begin).await?)
    }

    /// Runs `job` in a transaction, on a thread that ends with the job or when this future is dropped.
    async fn transact(
        &self,
        client: &Arc<Client>,
        kind: TransactionKind,
        job: Job,
    ) -> Result<JobOutput, StoreError> {
        self.begin(client, kind).await?;
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        let open =
            transaction::OpenTransaction { client: client.clone(), runtime: Handle::current(), abandoned };
        let result = worker::run_on_thread("ingest-store", move || job(&open)).await;
        match &result {
            Ok(_) => client.batch_execute("COMMIT").await?,
            Err(error) if leaves_connection(error) => client.batch_execute("ROLLBACK").await?,
            Err(_) => {}
        }
        result
    }
}

/// Errors that were raised on this side, after which the connection is still usable.
fn leaves_connection(error: &StoreError) -> bool {
    use StoreError::{Behind, Expired, TooManyGroups, TooManyPoints};
    matches!(error, Behind { .. } | Expired { .. } | TooManyGroups | TooManyPoints)
}

#[async_trait]
impl Database for PostgresStore {
    const SHARED: bool = true;

    fn maintenance(&self) -> &MaintenanceState {
        &self.maintenance
    }

    /// Uses a pooled connection. After an error or a timeout it is closed, and the server rolls back.
    async fn run_job(&self, kind: TransactionKind, job: Job) -> Result<JobOutput, StoreError> {
        let (connections, writes) = match kind {
            TransactionKind::Lookup => (&self.lookups, false),
            TransactionKind::Query => (&self.queries, false),
            TransactionKind::Positions
            | TransactionKind::Write
            | TransactionKind::Shared
            | TransactionKind::Exclusive => (&self.writer, true),
        };
        let all = async {
            let slot = connections.slots.acquire().await;
            let _slot = slot.map_err(|error| StoreError::OutOfOrder(error.to_string()))?;
            let known = connections.take().await;
            let is_new = known.is_none();
            let client = match known {
                Some(client) => client,
                None => Arc::new(self.connect().await?),
            };
            let cancel = CancelOnDrop::new(&client, &self.tls);
            // The reason that ended the previous connection may also have dropped the tables.
            if (is_new && writes) || kind == TransactionKind::Positions {
                self.begin(&client, TransactionKind::Write).await?;
                if is_new && let Some(limitation) = schema::check_encoding(&client).await? {
                    tracing::warn!("{limitation}");
                }
                schema::prepare(&client, self.is_opening).await?;
                if is_new {
                    schema::add_missing_keys(&client).await?;
                    schema::warn_without_readings(&client).await?;
                }
                client.batch_execute("COMMIT").await?;
            }
            let result = self.transact(&client, kind, job).await;
            cancel.disarm();
            if result.as_ref().err().is_none_or(leaves_connection) {
                connections.idle.lock().push((client, Instant::now()));
            }
            result
        };
        tokio::time::timeout(self.deadline, all).await.unwrap_or(Err(StoreError::Late(self.deadline)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(9);

    #[test]
    fn options_have_the_names_and_units_of_libpq() {
        let url = "postgres://u@one/d?keepalives_count=7&keepalives_interval=2&tcp_user_timeout=1500";
        let (config, _) = configure(url, DEADLINE).unwrap();
        assert_eq!(config.get_keepalives_retries(), Some(7));
        assert_eq!(config.get_keepalives_interval(), Some(Duration::from_secs(2)));
        assert_eq!(config.get_tcp_user_timeout(), Some(&Duration::from_millis(1500)));
    }

    #[test]
    fn the_deadline_is_split_between_hosts_which_must_accept_writes() {
        let (two, _) = configure("postgres://u@one:5432,two:5433/d", DEADLINE).unwrap();
        assert_eq!(two.get_connect_timeout(), Some(&(DEADLINE / 3)));
        assert_eq!(two.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
        assert_eq!((two.get_keepalives_idle(), two.get_tcp_user_timeout()), (KEEPALIVE, Some(&DEADLINE)));
        let set = "postgres://u@one/d?connect_timeout=1&keepalives_idle=60&application_name=shop";
        let (set, _) = configure(set, DEADLINE).unwrap();
        assert_eq!(set.get_connect_timeout(), Some(&Duration::from_secs(1)));
        assert_eq!(set.get_target_session_attrs(), TargetSessionAttrs::Any);
        let idle = Duration::from_secs(60);
        assert_eq!((set.get_keepalives_idle(), set.get_application_name()), (idle, Some("shop")));
    }

    #[test]
    fn errors_of_the_server_are_distinguished_from_those_of_an_event() {
        // In this order: full disk, deadlock, serialization failure, lock, too many connections, read-only,
        // shutdown, missing table.
        for code in ["53100", "40P01", "40001", "55P03", "53300", "25006", "57P01", "42P01"] {
            assert!(is_out_of_order(&SqlState::from_code(code)), "{code}");
        }
        for code in ["22003", "23505", "54000", "XX000"] {
            assert!(!is_out_of_order(&SqlState::from_code(code)), "{code}");
        }
    }
}
