//! Limits that the Kafka, gRPC and HTTP listeners share.
//!
//! A [`Budget`] bounds the memory for responses. A client may be silent or slow for `connections.max.idle.ms` while
//! there is enough of everything. Shorter limits apply only when that memory or the connections
//! ([`ConnectionPressure`]) run out. A [`RequestCost`] bounds the memory for serving a request, and [`offload`] keeps
//! costly work away from other clients.
//! A [`FairSemaphore`] lets the clients or topics that wait for a thread take turns.
//! A [`FairTable`] refuses the client that holds most of a table first.
//! [`Bottlenecks`] records which limit has held clients back, and who had used it up.
//!
//! Two rules keep one client's trouble from becoming another's. Nothing shared is held while waiting for another node
//! or for a client. Near a limit, the client that uses most is slowed or refused first.
//! `ops/docs/operate/request-limits.md` lists the exceptions and the shared tables. The node applies the rules as
//! follows:
//!
//! | Shared | Bound | Rule |
//! |---|---|---|
//! | room in the journal | `produce.inflight.max.bytes` | small writes, large writes and replication take turns, and so do the clients of each kind |
//! | requests of more than 64 KiB that are being received | `queued.max.request.bytes`, for Kafka and gRPC each | an eighth is kept for clients that use at most 1/32; a slow request loses its room after 3 s |
//! | decoded Kafka requests with more than about 4 000 elements | `queued.max.request.bytes` once more | the same |
//! | password checks | 2 threads, 512 waiting logins | hosts take turns, and the one with most is refused first |
//! | requests with schemas | 2 threads, 64 MiB | clients take turns and wait up to 5 s; none may hold more memory than stays free |
//! | large requests | half of `worker.threads`, at least 2 | they take turns |
//! | reads from the disk | 8 threads | topics take turns; reads from the cache need no thread |
//! | compression of batches | 4 threads | clients take turns, one batch at a time |
//! | reads from the bucket | `remote.log.cache.bytes`, 64 requests | topics take turns for the cache, the requests and the rate |
//! | the lock of a partition | one short operation | only that partition's clients wait |
//!
//! A Kafka fetch that holds memory for requests ends its long poll when another request waits for that memory, but not
//! before 500 ms. That memory is still held during three waits. The reserved eighth keeps them from stopping a client
//! that uses little:
//!
//! * Any other Kafka request keeps it until its response is ready, for example during a rebalance.
//! * A produce request keeps it while it waits for the journal, for a schema, or up to 3 s for its transaction.
//! * A gRPC stream of fetches keeps that of one request while its client takes no responses.

mod bottlenecks;
mod budget;
mod client_name;
mod closing;
mod fair_semaphore;
mod fair_table;
pub mod offload;
mod repeats;
mod request_cost;

pub use bottlenecks::{AffectedClients, Bottleneck, Bottlenecks, Impact, Limit, Owner, RecentBottleneck};
pub use budget::{Budget, InFlight, Position, ReadMemory, Recipient, Reservation, Usage};
pub use client_name::ClientName;
pub use closing::{CloseCounts, CloseReason, ConnectionPressure, Disconnect};
pub use fair_semaphore::{FairPermit, FairSemaphore, QueueFull};
pub use fair_table::{FairTable, Holding};
pub use repeats::RepeatLimit;
pub use request_cost::{ELEMENTS_MAX, ExceededLimit, RequestCost, Scope};
