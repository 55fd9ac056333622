//! The limits that can hold clients back.
//!
//! A bottleneck usually names the client, owner or address that uses most of its limit. These name another cause:
//!
//! * `followers` names the follower, and `open-transaction` the transactional id.
//! * `rebalance` names a member that has not joined.
//! * The quotas and `address-connections` name the client that was held back.
//! * `disk-reads` names none.
//!
//! A fetch that gets no session counts as refused by `fetch-sessions`, although it is served.

/// The clients that a limit holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clients {
    Writers,
    Readers,
    All,
}

macro_rules! limits {
    ($($variant:ident: $name:literal, $clients:ident, $description:literal;)*) => {
        /// A limit, or a shared resource, for which a client can be delayed or refused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Limit {
            $(#[doc = concat!("The limit `", $name, "`.")] $variant,)*
        }

        impl Limit {
            /// All limits.
            pub const ALL: &[Limit] = &[$(Limit::$variant),*];

            /// Returns the stable name for scripts, such as `request-memory`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Limit::$variant => $name,)*
                }
            }

            /// Returns the limit in words, with its configuration key.
            pub fn description(self) -> &'static str {
                match self {
                    $(Limit::$variant => $description,)*
                }
            }

            fn clients(self) -> Clients {
                match self {
                    $(Limit::$variant => Clients::$clients,)*
                }
            }
        }
    };
}

limits! {
    Journal: "journal", Writers, "room in the journal (produce.inflight.max.bytes)";
    UnansweredBatches: "unanswered-batches", Writers, "the limit of batches that wait for their acknowledgement";
    Followers: "followers", Writers, "replication to followers";
    Producers: "producers", Writers, "the partition's table of producers";
    ProduceQuota: "produce-quota", Writers, "the quota producer_byte_rate";
    ConsumeQuota: "consume-quota", Readers, "the quota consumer_byte_rate";
    RequestMemory: "request-memory", All, "the memory for requests (queued.max.request.bytes)";
    ResponseMemory: "response-memory", Readers, "the memory for responses (fetch.inflight.max.bytes)";
    Connections: "connections", All, "the limit of connections (max.connections)";
    AddressConnections: "address-connections", All, "the limit of connections from one address (connections.max.per.ip)";
    UnauthenticatedConnections: "unauthenticated-connections", All, "the limit of Kafka connections that have not logged in";
    FetchSessions: "fetch-sessions", Readers, "the table of Kafka fetch sessions";
    ShareSessions: "share-sessions", Readers, "the table of Kafka share sessions";
    OpenTransaction: "open-transaction", Readers, "an open transaction";
    Rebalance: "rebalance", Readers, "a member that has not joined the rebalance";
    Groups: "groups", Readers, "the cluster's limit of groups and committed offsets";
    Logins: "logins", All, "the threads that verify passwords";
    Compression: "compression", Writers, "the threads that compress batches";
    DiskReads: "disk-reads", Readers, "the threads that read from the disk";
    Schemas: "schemas", All, "the threads and the memory for requests with schemas";
    HttpWrites: "http-writes", Writers, "the limit of HTTP writes (http.max.inflight.requests)";
    HttpReads: "http-reads", Readers, "the limit of HTTP reads (http.max.inflight.reads)";
    HttpBytes: "http-bytes", Writers, "the memory for HTTP bodies (http.max.inflight.bytes)";
    HttpProducers: "http-producers", Writers, "the gateway's producers for large, refused or atomic writes";
    HttpRate: "http-rate", All, "the rate of HTTP requests (http.client.rate)";
    HttpConsumers: "http-consumers", Readers, "the limit of HTTP consumers (http.max.consumers)";
    HttpResponseMemory: "http-response-memory", Readers, "the memory for HTTP responses (fetch.inflight.max.bytes)";
    HttpDecompression: "http-decompression", Readers, "the memory for large records (http.max.decompressed.bytes)";
}

impl Limit {
    /// Returns the limit with this [name](Limit::name), or `None` for a limit of a newer release.
    pub fn from_name(name: &str) -> Option<Limit> {
        Limit::ALL.iter().copied().find(|limit| limit.name() == name)
    }

    /// Whether other clients than its owner are held back by the limit.
    pub fn is_shared(self) -> bool {
        !matches!(
            self,
            Limit::ProduceQuota | Limit::ConsumeQuota | Limit::AddressConnections | Limit::HttpRate
        )
    }

    /// Whether the limit can hold back a consumer.
    pub fn concerns_readers(self) -> bool {
        self.clients() != Clients::Writers
    }
}
