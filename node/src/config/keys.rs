//! The table of configuration keys. Each row defines a field of [`NodeConfig`] and the key's name, type,
//! default, range, example and documentation. Everything else about configuration is derived from this table.
//!
//! No key is a dotted prefix of another, because TOML could not hold both; a test checks it.

use super::address::{FormCluster, HostPort};
use super::listeners::{ByListener, ListenerProtocol, ListenerSettings, SecurityProtocol};
use super::row::Key;
use super::security::{AuditLog, ClientAuthentication, Principals, TopicRights};
use super::tls::{NodeNames, TlsClientAuth, TlsListener};
use super::value::{ConfigValue, FlushMode, LogFormat, TimestampType};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_bucket::Credentials;
use strandline_core::access::SaslMechanism;
use strandline_core::access::principal::MappingRules;
use strandline_core::group::consumer::assignor::Assignor;
use strandline_record::BrokerId;
use strandline_storage::StoreConfig;
use uuid::Uuid;

/// Finds a key by its name.
pub fn key(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// Translates the word at the end of a row to `(required, same_everywhere)`.
macro_rules! flags {
    () => {
        (false, false)
    };
    (required) => {
        (true, false)
    };
    (same_everywhere) => {
        (false, true)
    };
}

macro_rules! range {
    () => {
        None
    };
    ($low:expr) => {
        Some(($low, u64::MAX))
    };
    ($low:expr, $high:expr) => {
        Some(($low, $high))
    };
}

macro_rules! node_config {
    ($(
        $section:literal {
            $(
                #[doc = $first:literal] $(#[doc = $doc:literal])*
                $field:ident: $ty:ty = $default:expr, $name:literal, $example:literal
                $([$low:expr $(, $high:expr)?])? $($flag:ident)?;
            )+
        }
    )+) => {
        /// Configuration of one node. Build it with [`super::load`], or in tests from
        /// [`NodeConfig::new`]; then call [`NodeConfig::validate`].
        #[derive(Clone, Debug, PartialEq)]
        pub struct NodeConfig {
            $($(
                #[doc = $first] $(#[doc = $doc])*
                #[doc = ""]
                #[doc = concat!("Key `", $name, "`.")]
                pub $field: $ty,
            )+)+
        }

        impl Default for NodeConfig {
            /// Every default. `node.id` and `data.dir` have none, so the result is not yet valid.
            fn default() -> Self {
                NodeConfig { $($($field: $default,)+)+ }
            }
        }

        /// Every key, in the order in which they are listed.
        pub static KEYS: &[Key] = &[$($(
            Key {
                name: $name,
                section: $section,
                documentation: concat!($first, $($doc,)*).trim_ascii(),
                example: $example,
                required: flags!($($flag)?).0,
                same_everywhere: flags!($($flag)?).1,
                range: range!($($low $(, $high)?)?),
                kind: <$ty as ConfigValue>::kind,
                allowed: <$ty as ConfigValue>::allowed,
                get: |config, unit| config.$field.render(unit),
                set: |config, text, unit| {
                    config.$field = ConfigValue::parse(text, unit)?;
                    Ok(())
                },
                number: |config, unit| config.$field.number(unit),
            },
        )+)+];
    };
}

/// The defaults of storage.
const STORE: StoreConfig = StoreConfig::new(BrokerId(0), Uuid::nil());
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const DAY_MS: u64 = 86_400_000;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn loopback(port: u16) -> HostPort {
    HostPort::new("127.0.0.1", port)
}

node_config! {
    "Identity and data" {
        /// Number of this node. Each node of a cluster has its own, and it never changes.
        node_id: BrokerId = BrokerId(0), "node.id", "1" required;
        /// Directory for everything that this node stores. It belongs to one node of one cluster and is
        /// locked while the node runs.
        data_dir: PathBuf = PathBuf::new(), "data.dir", "/var/lib/strandline" required;
        /// Rack or availability zone of this node. Replicas of a partition are spread over racks, and Kafka
        /// consumers that name their rack may read from a replica in it.
        broker_rack: Option<String> = None, "broker.rack", "zone-a";
        /// Id of the cluster that this node must belong to. When it is set, the node refuses to join another
        /// cluster, and refuses a data directory of another cluster.
        cluster_id: Option<Uuid> = None, "cluster.id", "7d4ce5f4-6a3a-4f0b-9d2b-3b1f8f1f6c10" same_everywhere;
        /// Name that the dashboard shows for this cluster. It is only a label, and may change at any restart.
        cluster_name: Option<String> = None, "cluster.name", "production" same_everywhere;
        /// Nodes that form a new cluster, each with its peer address. Give every node the same list. A node
        /// whose data directory already belongs to a cluster stays in that one.
        form_cluster: Option<FormCluster> = None, "form.cluster", "1=10.0.0.1:7170,2=10.0.0.2:7170,3=10.0.0.3:7170";
        /// Peer addresses of nodes in an existing cluster that this node joins. One address is enough;
        /// further ones are tried when it does not respond.
        join: Vec<HostPort> = Vec::new(), "join", "10.0.0.1:7170,10.0.0.2:7170";
        /// Enables the features of a new release as soon as every node runs it. When false, `strandline
        /// cluster upgrade` enables them, and until then each node can return to the previous release.
        /// `strandline dev` sets it to true.
        upgrade_automatic: bool = false, "upgrade.automatic", "true" same_everywhere;
    }
    "Listeners" {
        /// Address on which this node serves the SDK and the command line (gRPC).
        listen_grpc: HostPort = loopback(7070), "listen.grpc", "0.0.0.0:7070";
        /// Address that gRPC clients connect to. Defaults to `listen.grpc`; set it when clients reach the
        /// node by another name or port.
        advertise_grpc: Option<HostPort> = None, "advertise.grpc", "node-1.example:7070";
        /// Address on which this node serves the other nodes.
        listen_peer: HostPort = loopback(7170), "listen.peer", "0.0.0.0:7170";
        /// Address that other nodes connect to. Defaults to this node's entry in `form.cluster`, otherwise to
        /// `listen.peer`.
        advertise_peer: Option<HostPort> = None, "advertise.peer", "node-1.example:7170";
        /// Address on which this node serves Kafka clients. Without it, only `listeners` can serve
        /// them.
        listen_kafka: Option<HostPort> = None, "listen.kafka", "127.0.0.1:9092";
        /// Address that Kafka clients connect to. Defaults to `listen.kafka`.
        advertise_kafka: Option<HostPort> = None, "advertise.kafka", "node-1.example:9092";
        /// Address of the HTTP gateway, the dashboard, `/metrics` and health checks. Without it, only
        /// `listeners` can serve HTTP.
        listen_http: Option<HostPort> = None, "listen.http", "127.0.0.1:8080";
        /// Address that HTTP clients connect to. Defaults to `listen.http`.
        advertise_http: Option<HostPort> = None, "advertise.http", "node-1.example:8080";
        /// Further listeners for clients, each with a name and the address that it binds. A client gets the
        /// addresses of the listener through which it came, so use the same names on every node.
        listeners: ByListener<HostPort> = ByListener::default(), "listeners", "OUTSIDE://:19092,WEB://:18080";
        /// Addresses that the clients of `listeners` connect to. Each defaults to the bound address. An empty
        /// host is the name of the machine.
        advertised_listeners: ByListener<HostPort> = ByListener::default(), "advertised.listeners", "OUTSIDE://node-1.example:9094,WEB://node-1.example:8443";
        /// Protocols of `listeners`. A listener without an entry speaks the Kafka protocol.
        listener_protocol_map: ByListener<ListenerProtocol> = ByListener::default(), "listener.protocol.map", "WEB:http";
        /// TLS (`SSL`) and authentication (`SASL`) by listener. The four values are also names that need no
        /// entry. Other listeners without one follow `tls.listeners` and `client.authentication`.
        listener_security_protocol_map: ByListener<SecurityProtocol> = ByListener::default(), "listener.security.protocol.map", "OUTSIDE:SASL_SSL,WEB:SASL_SSL";
        /// Keys that have another value for one listener. Each is also a key `listener.name.NAME.KEY`, with
        /// its variable. A listener can set `tls.certificate.file`, `tls.key.file`, `tls.ca.file`,
        /// `tls.client.auth`, `client.authentication`, `sasl.enabled.mechanisms` and `max.connections`.
        listener_settings: ListenerSettings = ListenerSettings::default(), "listener.settings", "outside.sasl.enabled.mechanisms=SCRAM-SHA-512";
        /// Name of the entry in `listeners` that serves the other nodes. It stands for `listen.peer`, and in
        /// `advertised.listeners` for `advertise.peer`.
        controller_listener_names: String = "CONTROLLER".to_owned(), "controller.listener.names", "CONTROLLER";
        /// Maximum client connections per listener. Further connections are closed at once. The last tenth is only
        /// for IP addresses that have at most a tenth. Connections of other nodes do not count.
        max_connections: usize = 10_000, "max.connections", "2000" [1, 1_000_000];
        /// Maximum Kafka connections from one IP address. Further connections are closed at once.
        connections_max_per_ip: usize = 10_000, "connections.max.per.ip", "500" [1, 1_000_000];
        /// Time after which an idle connection is closed. It is idle while it sends no request, or reads nothing of a
        /// response.
        connections_max_idle: Duration = ms(600_000), "connections.max.idle.ms", "600000" [1000];
    }
    "Security" {
        /// Listeners that use TLS. Clients of the others are not encrypted.
        tls_listeners: Vec<TlsListener> = Vec::new(), "tls.listeners", "grpc,kafka,http,peer" same_everywhere;
        /// Certificate of this node, followed by those between it and the CA (PEM). A changed file is
        /// used for new connections within seconds; so are changed files of the other `tls.` keys.
        tls_certificate_file: Option<String> = None, "tls.certificate.file", "/etc/strandline/node.pem";
        /// Private key of the certificate (PEM, without a password).
        tls_key_file: Option<String> = None, "tls.key.file", "/etc/strandline/node.key";
        /// CAs of the certificates of clients and nodes (PEM).
        tls_ca_file: Option<String> = None, "tls.ca.file", "/etc/strandline/ca.pem";
        /// Whether clients identify themselves with a certificate. It applies to the client listeners that
        /// use TLS. `requested`: they may. HTTP callers have other credentials, and need a certificate only if this is
        /// `required` and `client.authentication` is not.
        tls_client_auth: TlsClientAuth = TlsClientAuth::None, "tls.client.auth", "requested" same_everywhere;
        /// DNS names by which nodes recognise each other's certificates. No client may have a certificate with
        /// one of them. `strandline cert node` issues certificates with the default name.
        tls_peer_names: NodeNames = NodeNames::default(), "tls.peer.names", "*.nodes.example";
        /// Certificate for connections between nodes. Defaults to `tls.certificate.file`.
        tls_peer_certificate_file: Option<String> = None, "tls.peer.certificate.file", "/etc/strandline/peer.pem";
        /// Private key of `tls.peer.certificate.file`.
        tls_peer_key_file: Option<String> = None, "tls.peer.key.file", "/etc/strandline/peer.key";
        /// CAs of the certificates of nodes. Defaults to `tls.ca.file`.
        tls_peer_ca_file: Option<String> = None, "tls.peer.ca.file", "/etc/strandline/peer-ca.pem";
        /// Listeners of `tls.listeners` that also accept connections without TLS. Needed while a running
        /// cluster changes from plain connections to TLS or back. With `peer`, this node also connects without
        /// TLS to nodes where it fails.
        tls_optional_listeners: Vec<TlsListener> = Vec::new(), "tls.optional.listeners", "grpc,kafka,http,peer";
        /// Whether clients must authenticate, unless their listener sets this key itself. `none`: they may, and others
        /// are anonymous. `required`: with a user name and password, a token, or a client certificate.
        client_authentication: ClientAuthentication = ClientAuthentication::None, "client.authentication", "required" same_everywhere;
        /// SASL mechanisms that Kafka clients may use.
        sasl_enabled_mechanisms: Vec<SaslMechanism> = SaslMechanism::ALL.to_vec(), "sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512" same_everywhere;
        /// Enforces the ACLs of `strandline acl` and `kafka-acls`. When false, every client may do
        /// everything.
        authorizer_enable: bool = false, "authorizer.enable", "true" same_everywhere;
        /// Principals that may do everything, whatever the rules say. Separated by semicolons.
        super_users: Principals = Principals::default(), "super.users", "User:admin;User:ops" same_everywhere;
        /// File with the password of those `super.users` that have none in the cluster. It allows the first
        /// login.
        super_user_password_file: Option<String> = None, "super.user.password.file", "/etc/strandline/admin.password";
        /// Allows an operation if no rule names its resource. When false, only what a rule allows is allowed.
        allow_everyone_if_no_acl_found: bool = false, "allow.everyone.if.no.acl.found", "true" same_everywhere;
        /// Time after which a Kafka client must authenticate again on its connection. 0 never asks for it (KIP-368).
        /// Clients that do not are disconnected. A token's own end counts if it is earlier.
        connections_max_reauth: Duration = ms(0), "connections.max.reauth.ms", "1h" same_everywhere;
        /// Keys that verify tokens (JWT): a JWKS file or an https URL. They apply to OAUTHBEARER and to
        /// `Bearer` tokens. Without it, tokens are refused.
        sasl_oauthbearer_jwks_endpoint_url: Option<String> = None, "sasl.oauthbearer.jwks.endpoint.url", "https://login.example/keys" same_everywhere;
        /// Issuer (`iss`) that a token must name.
        sasl_oauthbearer_expected_issuer: Option<String> = None, "sasl.oauthbearer.expected.issuer", "https://login.example" same_everywhere;
        /// Audience (`aud`) that a token must name. Of a comma-separated list, one is enough.
        sasl_oauthbearer_expected_audience: Option<String> = None, "sasl.oauthbearer.expected.audience", "strandline" same_everywhere;
        /// Claim of a token that names its user, such as `preferred_username` or `azp`. Users of the identity
        /// provider must not be able to choose its value.
        sasl_oauthbearer_sub_claim_name: String = "sub".to_owned(), "sasl.oauthbearer.sub.claim.name", "preferred_username" same_everywhere;
        /// Claims of a token that name its user's groups, which roles may name. Each is a name, or a JSON pointer that
        /// begins with `/`. Its value is a string or a list of strings. Up to 1,024 groups of 256 bytes count, and 16 KiB
        /// in all. Users of the identity provider must not be able to choose these values.
        sasl_oauthbearer_groups_claim_name: Vec<String> = vec!["groups".to_owned()], "sasl.oauthbearer.groups.claim.name", "groups,/realm_access/roles" same_everywhere;
        /// Issuer of the OpenID Connect provider for single sign-on. It needs the next three keys and
        /// `authorizer.enable`. Without it, sessions are refused.
        oidc_issuer: Option<String> = None, "oidc.issuer", "https://login.example/realms/corp" same_everywhere;
        /// Id of the client that is registered at that provider.
        oidc_client_id: Option<String> = None, "oidc.client.id", "strandline" same_everywhere;
        /// File with that client's secret. Each login reads it.
        oidc_client_secret_file: Option<String> = None, "oidc.client.secret.file", "/etc/strandline/oidc.secret";
        /// The dashboard's public address, followed by `/login/callback`. Register exactly this URL at the provider.
        oidc_redirect_url: Option<String> = None, "oidc.redirect.url", "https://events.example/login/callback" same_everywhere;
        /// Scopes that a login asks for, separated by spaces.
        oidc_scopes: String = "openid email profile".to_owned(), "oidc.scopes", "openid email profile groups" same_everywhere;
        /// Time after which a session of single sign-on ends. Until then it keeps the groups of its login.
        oidc_session_max: Duration = ms(8 * 3_600_000), "oidc.session.max.ms", "1h" [1000] same_everywhere;
        /// Rules that turn the subject of a certificate into a user name, as in Kafka. `DEFAULT` is the whole
        /// subject. The rule in the example takes the common name, also one with a comma.
        ssl_principal_mapping_rules: MappingRules = MappingRules::default(), "ssl.principal.mapping.rules", r"RULE:^CN=((?:[^,+\\]|\\.)+).*$/$1/,DEFAULT" same_everywhere;
        /// Decisions written to the log under the target `audit`. `denied`: refused requests, and changes
        /// that were made. `all`: every decision, once for each connection.
        audit_log: AuditLog = AuditLog::Denied, "audit.log", "all";
    }
    "Defaults of topics" {
        /// Partitions of a new topic when its creation does not name a number.
        num_partitions: i32 = 1, "num.partitions", "12" [1, 10_000] same_everywhere;
        /// Replicas of a new topic when its creation does not name a number. A smaller cluster begins with
        /// one on each node, and adds the others when nodes join.
        default_replication_factor: u32 = 3, "default.replication.factor", "3" [1, 15] same_everywhere;
        /// In-sync replicas that a write with acks=all needs, for new topics. Becomes the topic key
        /// `min.insync.replicas`; a topic with fewer replicas gets that number instead. Existing topics keep
        /// their value, unless `strandline cluster settings set` changes the default.
        min_insync_replicas: u32 = 2, "min.insync.replicas", "2" [1, 15] same_everywhere;
        /// Durability that an acknowledgement requires, for new topics. `ack`: the replicas have synced the
        /// record to disk. `interval`, `os`: they have it in memory, so a power failure can lose acknowledged
        /// records. Becomes the topic key `flush`; existing topics keep their value.
        log_flush_mode: FlushMode = FlushMode::Ack, "log.flush.mode", "ack" same_everywhere;
        /// Interval between syncs to disk for topics with `flush=interval`. The topic key `flush.ms`
        /// overrides it.
        log_flush_interval: Duration = ms(1000), "log.flush.interval.ms", "1000" [1] same_everywhere;
        /// Size at which a log segment is closed and the next one begins. Retention deletes whole segments.
        /// The topic key `segment.bytes` overrides it.
        log_segment_bytes: u64 = 1024 * MIB, "log.segment.bytes", "128MiB" [64 * KIB, 2047 * MIB] same_everywhere;
        /// Age at which a log segment is closed even if it is not full. The topic key `segment.ms` overrides
        /// it.
        log_roll: Duration = ms(7 * DAY_MS), "log.roll.ms", "7d" [1000] same_everywhere;
        /// Time for which records are kept; -1 keeps them forever. The topic key `retention.ms` overrides it.
        /// Set the same value on every node.
        log_retention: Option<Duration> = Some(ms(7 * DAY_MS)), "log.retention.ms", "30d" same_everywhere;
        /// Size per partition above which the oldest records are deleted; -1 is no limit. The topic key
        /// `retention.bytes` overrides it.
        log_retention_bytes: Option<u64> = None, "log.retention.bytes", "10GiB" same_everywhere;
        /// Largest record batch that a topic accepts. The topic key `max.message.bytes` overrides it.
        message_max_bytes: u64 = MIB + 12, "message.max.bytes", "1048588" [KIB, 60 * MIB] same_everywhere;
        /// Source of record timestamps: the producer or the leader's clock. `CreateTime` keeps the producer's
        /// timestamp, `LogAppendTime` replaces it. The topic key `message.timestamp.type` overrides it.
        log_message_timestamp_type: TimestampType = TimestampType::CreateTime, "log.message.timestamp.type", "LogAppendTime" same_everywhere;
        /// Creates a missing topic when a client that asks for this first uses it. Kafka producers ask for
        /// it, as do `strandline produce` and SDK producers with `auto_create_topics`. `strandline dev` sets
        /// it to true.
        auto_create_topics_enable: bool = false, "auto.create.topics.enable", "true" same_everywhere;
    }
    "Storage" {
        /// Interval between retention checks.
        log_retention_check_interval: Duration = ms(300_000), "log.retention.check.interval.ms", "300000" [10] same_everywhere;
        /// Interval between searches for partitions that need compaction. Applies to topics with
        /// `cleanup.policy=compact`.
        log_cleaner_backoff: Duration = ms(15_000), "log.cleaner.backoff.ms", "15000" [10];
        /// Disk bandwidth of compaction, reads and writes together; 0 disables compaction.
        log_cleaner_io_max_bytes_per_second: u64 = 32 * MIB, "log.cleaner.io.max.bytes.per.second", "32MiB";
        /// Memory for the keys of the partition that is being compacted. Each key takes 24 bytes and some
        /// overhead; a partition with more keys takes several passes.
        log_cleaner_dedupe_buffer_size: u64 = STORE.dedupe_buffer_bytes as u64, "log.cleaner.dedupe.buffer.size", "16MiB" [KIB, 4096 * MIB];
        /// Maximum idempotency keys (`dedup.key`) remembered for all partitions together. Above the limit the
        /// topic with the most keys loses its oldest ones before their window ends, and a resend of their records is
        /// stored again.
        /// The manual's page operate/sizing has the memory per key.
        dedup_max_keys: usize = STORE.dedup_keys_max, "dedup.max.keys", "4000000" [1, 1_000_000_000];
        /// Size of one journal file. The journal makes records of all partitions durable with one sync.
        journal_file_bytes: u64 = STORE.journal_file_bytes, "journal.file.bytes", "64MiB" [MIB, 4096 * MIB];
        /// Maximum journal files in use. When all are full, writes wait until the segments are synced.
        journal_files_max: usize = STORE.journal_files_max, "journal.files.max", "8" [2, 1024];
        /// Memory for the newest records of all partitions together. Followers, and consumers that have
        /// caught up, are served from it without reading files.
        tail_cache_bytes: u64 = STORE.tail_cache_bytes as u64, "tail.cache.bytes", "16MiB";
        /// Free disk space below which this node refuses new records. Producers may retry. The reserve leaves
        /// room for metadata.
        disk_reserved_bytes: u64 = STORE.reserved_bytes, "disk.reserved.bytes", "256MiB" [16 * MIB];
        /// Free space beyond `disk.reserved.bytes` that a leader should have. Below it, other nodes lead in
        /// place of this one, if they are in sync and have more. The default is enough for some seconds of
        /// writes while leadership moves. At most an eighth of the disk counts.
        disk_leader_headroom_bytes: u64 = 768 * MIB, "disk.leader.headroom.bytes", "2GiB";
        /// Sync time from which a disk may count as slow. It does if syncs take this long in five of twelve seconds,
        /// and four times as long as on most nodes. Other nodes then lead in place of this one, unless it is overloaded.
        /// The controller's value applies.
        disk_slow: Duration = ms(100), "disk.slow.ms", "100" [1];
        /// Time after which a disk operation that has not returned counts as stalled. Other nodes then lead in
        /// place of this one.
        disk_stall: Duration = ms(3000), "disk.stall.ms", "3000" [100];
        /// Time that a disk operation may take before the process ends. Its exit code is 70 then. Syncs of the
        /// whole file system and deletions get ten times as long. The node recovers at its next start.
        disk_hang_timeout: Duration = ms(20_000), "disk.hang.timeout.ms", "20000" [500];
        /// Rate at which segments and journal are read back to find damage. 0 disables the check of all files.
        scrub_bytes_per_second: u64 = 4 * MIB, "scrub.bytes.per.second", "4MiB";
    }
    "Requests" {
        /// Maximum record bytes that wait for the disk of this node. Further writes and replication wait, and take turns.
        produce_inflight_max_bytes: u64 = 64 * MIB, "produce.inflight.max.bytes", "64MiB" [MIB];
        /// Maximum size of a fetch response, even if the client asks for more. A single larger batch is still
        /// returned whole. Clients of the SDK get at most 60 MiB at once.
        fetch_max_bytes: u64 = 16 * MIB, "fetch.max.bytes", "16MiB" [KIB, 1024 * MIB];
        /// Memory for records that are on their way to consumers, over all protocols. When it is short, responses
        /// get fewer batches, and connections that have stopped reading are closed.
        fetch_inflight_max_bytes: u64 = 64 * MIB, "fetch.inflight.max.bytes", "64MiB" [MIB];
        /// Maximum size of a Kafka request. Where clients must authenticate, it is 64 KiB before authentication.
        kafka_max_request_bytes: u64 = 100 * MIB, "kafka.max.request.bytes", "100MiB" [64 * KIB, 1024 * MIB];
        /// Memory for requests that are being received. Kafka clients and those of the SDK have it each. When it
        /// is used up, requests of more than 64 KiB wait, those of the SDK for at most 5 s. A request that arrives
        /// slowly meanwhile (after 3 s less than 1 MiB/s) is refused. An eighth is kept for clients that use little.
        queued_max_request_bytes: u64 = 256 * MIB, "queued.max.request.bytes", "256MiB" [MIB];
    }
    "Schema registry" {
        /// Memory for all schemas and subjects, with compressed texts. Every node holds them. Beyond this, the node
        /// that takes a request refuses new versions and settings.
        registry_max_bytes: u64 = 256 * MIB, "registry.max.bytes", "256MiB" [MIB, 1024 * MIB];
        /// Permissions that a topic gives on the subjects `TOPIC-key` and `TOPIC-value`. `read`: the topic's readers
        /// and writers may read its schemas. `write`: its writers may also register them. `none`: only rules for
        /// subjects count.
        registry_topic_rights: TopicRights = TopicRights::Write, "registry.topic.rights", "read";
    }
    "Replication and failover" {
        /// Silence after which the controller declares a broker dead. A process that ends is noticed sooner,
        /// because its connection closes.
        broker_session_timeout: Duration = ms(3000), "broker.session.timeout.ms", "3000" [100] same_everywhere;
        /// Interval between heartbeats from a broker to the controller.
        broker_heartbeat_interval: Duration = ms(500), "broker.heartbeat.interval.ms", "500" [10] same_everywhere;
        /// Delay from which a node may count as slow; 0 turns that off. It does if its disk, network or pauses cause
        /// such a delay in five of twelve seconds, four times that of most nodes. It then gives up its leadership, and
        /// leaves the in-sync replicas where `min.insync.replicas`, and at least two, remain.
        node_slow: Duration = ms(100), "node.slow.ms", "100" same_everywhere;
        /// Time after which a follower that has not caught up leaves the in-sync replicas.
        replica_lag_time_max: Duration = ms(10_000), "replica.lag.time.max.ms", "10000" [100] same_everywhere;
        /// Time for which a crashed replica waits for a second one before it leads. This applies when all in-sync
        /// replicas have crashed, so that the more complete log leads. One that is known to lack records waits for all.
        crash_election_wait: Duration = ms(30_000), "crash.election.wait.ms", "30000" same_everywhere;
        /// Time after which a replica that does not work is replaced on another node. An absent node loses its vote too.
        /// One that comes back earlier keeps both. `cluster replace-node` and `cluster remove-node` do not wait.
        replica_replace_after: Duration = ms(900_000), "replica.replace.after.ms", "900000" [1000] same_everywhere;
        /// Maximum rate at which this node copies partitions to new replicas. It applies to sending and to
        /// receiving; 0 is no limit. Replicas that are or were in sync catch up without a limit.
        replica_copy_bytes_per_second: u64 = 32 * MIB, "replica.copy.bytes.per.second", "32MiB" same_everywhere;
        /// Keeps racks, disks, leaders and load even without a command. If it is not set, a cluster balances
        /// itself unless it was formed by 0.3.0 or earlier.
        auto_balance_enable: Option<bool> = None, "auto.balance.enable", "true" same_everywhere;
        /// Time between a change of nodes or topics and the moves of automatic balancing.
        auto_balance_delay: Duration = ms(30_000), "auto.balance.delay.ms", "30000" [1000] same_everywhere;
        /// Returns leadership to the preferred (first) replica once it is in sync.
        auto_leader_rebalance_enable: bool = true, "auto.leader.rebalance.enable", "true" same_everywhere;
        /// Interval between checks that preferred replicas lead their partitions.
        leader_imbalance_check_interval: Duration = Duration::from_secs(10), "leader.imbalance.check.interval.seconds", "10" [1] same_everywhere;
        /// Interval between rounds of heartbeats of the metadata (Raft) leader. A member that responds skips every
        /// second round, if `raft.election.min.ms` is more than three times as long.
        raft_heartbeat: Duration = ms(50), "raft.heartbeat.ms", "50" [5] same_everywhere;
        /// Shortest silence of the leader after which a voter starts an election. The timeout is chosen at
        /// random between this and `raft.election.max.ms`.
        raft_election_min: Duration = ms(200), "raft.election.min.ms", "200" [10] same_everywhere;
        /// Longest silence of the leader after which a voter starts an election.
        raft_election_max: Duration = ms(400), "raft.election.max.ms", "400" [20] same_everywhere;
        /// Metadata changes after which a snapshot is taken. A fifth of that number stays in the log, for
        /// nodes that were down briefly. A snapshot of 1 MiB or more also waits until the log has grown by twice
        /// its size, or by 64 MiB and its size.
        raft_snapshot_entries: usize = 5000, "raft.snapshot.entries", "5000" [10, 1_000_000];
        /// Size at which a file of the metadata log is closed. A file is deleted once a snapshot covers all
        /// of it.
        raft_log_segment_bytes: u64 = 4 * MIB, "raft.log.segment.bytes", "4MiB" [4 * KIB, 1024 * MIB];
    }
    "Tiered storage" {
        /// Bucket for the old records of topics with `remote.storage.enable=true`. It is `s3://BUCKET`,
        /// `gs://BUCKET` or `az://CONTAINER` with an optional `/PREFIX`, or a directory that all nodes share.
        remote_log_location: Option<String> = None, "remote.log.location", "s3://records/production" same_everywhere;
        /// URL of the bucket's service, if it is not the cloud's own.
        remote_log_endpoint: Option<String> = None, "remote.log.endpoint", "https://s3.example.com";
        /// Region of an S3 bucket, if it is not `us-east-1`.
        remote_log_region: Option<String> = None, "remote.log.region", "eu-central-1";
        /// Source of the credentials for the bucket. `keys` takes the next two keys. `environment` takes
        /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`; `GOOGLE_APPLICATION_CREDENTIALS`;
        /// or `AZURE_STORAGE_ACCOUNT_NAME` and `AZURE_STORAGE_ACCOUNT_KEY`. `instance` takes the role of the
        /// machine or container, in Azure with the account from that variable; only then is the cloud's metadata
        /// service contacted.
        remote_log_credentials: Credentials = Credentials::Keys, "remote.log.credentials", "instance";
        /// Id of the bucket's access key. For Azure, it is the name of the storage account. Google needs none.
        remote_log_access_key_id: Option<String> = None, "remote.log.access.key.id", "strandline";
        /// Secret of the bucket's access key. For Google, it is the JSON key of a service account. Set it in the
        /// file or the environment, because other users of the machine can see flags.
        remote_log_secret_access_key: Option<String> = None, "remote.log.secret.access.key", "SECRET";
        /// Memory for records that were read from the bucket.
        remote_log_cache_bytes: u64 = 128 * MIB, "remote.log.cache.bytes", "512MiB" [16 * KIB];
        /// Longest time for which a record waits for its upload. A partition uploads earlier when 16 MiB wait
        /// or a segment closes.
        remote_log_upload_interval: Duration = ms(3_600_000), "remote.log.upload.interval.ms", "5min" [10] same_everywhere;
        /// Time for which the objects of a deleted topic stay in the bucket. The topic can be restored
        /// meanwhile. It also applies when tiering is turned off.
        remote_log_delete_delay: Duration = ms(86_400_000), "remote.log.delete.delay.ms", "7d" same_everywhere;
        /// Bytes per second that this node may upload to the bucket.
        remote_log_copy_bytes_per_second: Option<u64> = None, "remote.log.manager.copy.max.bytes.per.second", "50MiB" [1];
        /// Bytes per second that this node may read from the bucket.
        remote_log_fetch_bytes_per_second: Option<u64> = None, "remote.log.manager.fetch.max.bytes.per.second", "200MiB" [1];
    }
    "Consumer groups" {
        /// Shortest session timeout that a group member may ask for.
        group_min_session_timeout: Duration = ms(1000), "group.min.session.timeout.ms", "6000" [100] same_everywhere;
        /// Longest session timeout that a group member may ask for.
        group_max_session_timeout: Duration = ms(1_800_000), "group.max.session.timeout.ms", "1800000" [100] same_everywhere;
        /// Time for which a new group waits for members before it assigns partitions. A member that joins
        /// meanwhile extends it, up to the rebalance timeout.
        group_initial_rebalance_delay: Duration = ms(500), "group.initial.rebalance.delay.ms", "3000" [0, 300_000] same_everywhere;
        /// Wait of a member's commit for others that share its disk sync. It counts from the node's previous
        /// metadata write, and is at most 2 % of the time since the group's previous commit. While a node has 8 or
        /// more commits in progress, they may wait as long as its previous write took, up to 20 ms, even if this is 0.
        group_commit_linger: Duration = ms(0), "group.commit.linger.ms", "20" [0, 1000];
        /// Maximum members per group.
        group_max_size: usize = 1000, "group.max.size", "1000" [1, 100_000] same_everywhere;
        /// Silence after which a group member is removed (consumer protocol, KIP-848).
        group_consumer_session_timeout: Duration = ms(45_000), "group.consumer.session.timeout.ms", "45000" [100] same_everywhere;
        /// Interval at which members send heartbeats (consumer protocol, KIP-848).
        group_consumer_heartbeat_interval: Duration = ms(5000), "group.consumer.heartbeat.interval.ms", "5000" [100] same_everywhere;
        /// Maximum members per group (consumer protocol, KIP-848).
        group_consumer_max_size: usize = 1000, "group.consumer.max.size", "1000" [1, 100_000] same_everywhere;
        /// Assignors that members may choose (consumer protocol, KIP-848). The first one is the default.
        group_consumer_assignors: Vec<Assignor> = Assignor::ALL.to_vec(), "group.consumer.assignors", "range,uniform" same_everywhere;
        /// Minutes for which committed offsets of an unused group are kept. They count from the last commit
        /// or from when the last member left, whichever is later; time in which no node runs does not count.
        /// Defaults to 10080 (7 days), except in a cluster that had committed offsets before they could
        /// expire: there they are kept forever. The metadata leader applies its own value, so set the same on
        /// every node.
        offsets_retention_minutes: Option<NonZeroU32> = None, "offsets.retention.minutes", "43200" same_everywhere;
        /// Interval between checks for expired committed offsets.
        offsets_retention_check_interval: Duration = ms(600_000), "offsets.retention.check.interval.ms", "600000" [1000, 3_600_000] same_everywhere;
    }
    "Transactions" {
        /// Longest timeout that a producer may ask for its transactions. Readers of committed records may wait
        /// this long behind a producer that has died.
        transaction_max_timeout: Duration = ms(900_000), "transaction.max.timeout.ms", "900000" [1, 2_147_483_647] same_everywhere;
        /// Time for which an unused transactional id is kept. One with an open transaction stays, and time in which
        /// no node runs does not count. The metadata leader applies its own value.
        transactional_id_expiration: Duration = ms(604_800_000), "transactional.id.expiration.ms", "604800000" [1000] same_everywhere;
        /// Memory for transactional ids and their transactions, about 700 bytes for an id. Every node holds them.
        /// Beyond this, unused ids are dropped before they expire. The metadata leader applies its own value, from
        /// metadata version 8 on.
        transaction_max_bytes: u64 = 128 * MIB, "transaction.max.bytes", "128MiB" [MIB, 512 * MIB] same_everywhere;
    }
    "HTTP gateway" {
        /// Topic of `POST /produce` and `GET /consume` when the request names none. It is created on first
        /// use.
        http_default_topic: String = "events".to_owned(), "http.default.topic", "events";
        /// Maximum size of an HTTP request body.
        http_max_body_bytes: u64 = 4 * MIB, "http.max.body.bytes", "4MiB" [KIB, 64 * MIB];
        /// Memory for large records that are decompressed for HTTP reads. Further reads of such records wait. Batches
        /// of any size are read in parts.
        http_max_decompressed_bytes: u64 = 2048 * MIB, "http.max.decompressed.bytes", "2GiB" [MIB, 65_536 * MIB];
        /// Time for an HTTP request to arrive, and again for it to be processed.
        http_request_timeout: Duration = ms(15_000), "http.request.timeout.ms", "15000" [100, 600_000];
        /// Maximum HTTP writes processed at the same time. Further ones get status 429 before their body is
        /// read.
        http_max_inflight_requests: usize = 4096, "http.max.inflight.requests", "4096" [1, 1_000_000];
        /// Maximum HTTP reads processed at the same time. Reads that wait for records count. Further ones get
        /// status 429.
        http_max_inflight_reads: usize = 256, "http.max.inflight.reads", "256" [1, 1_000_000];
        /// Memory for HTTP request bodies. Further requests get status 429 before their body is read. A
        /// request without a length counts as `http.max.body.bytes`.
        http_max_inflight_bytes: u64 = 64 * MIB, "http.max.inflight.bytes", "64MiB" [KIB, 4095 * MIB];
        /// HTTP requests per second that one client may send; 0 is no limit. Further requests get status 429.
        http_client_rate: u32 = 0, "http.client.rate", "1000" [0, 1_000_000];
        /// HTTP requests that a client may send at once after a pause. This is the size of the token bucket
        /// that `http.client.rate` refills.
        http_client_burst: u32 = 1000, "http.client.burst", "1000" [1, 1_000_000];
        /// Request header that identifies a client for `http.client.rate`. A proxy in front must set it.
        /// Without this key, clients are told apart by IP address.
        http_client_header: Option<String> = None, "http.client.header", "x-forwarded-for";
        /// Maximum consumer group members kept for HTTP clients.
        http_max_consumers: usize = 100, "http.max.consumers", "100" [0, 10_000];
        /// Time after which an unused HTTP consumer leaves its group.
        http_consumer_idle: Duration = ms(300_000), "http.consumer.idle.ms", "300000" [1000];
        /// Time for which the response to an `Idempotency-Key` is repeated.
        http_idempotency_window: Duration = ms(600_000), "http.idempotency.window.ms", "10min" [1000];
        /// Maximum responses kept for `Idempotency-Key`. Above the limit the user with the most loses its oldest.
        http_idempotency_max_keys: usize = 100_000, "http.idempotency.max.keys", "100000" [1, 10_000_000];
        /// Maximum topics, partitions and groups with their own series at `/metrics`. The limit applies to
        /// each kind. Totals include all of them; `strandline_metrics_omitted` counts those without.
        http_metrics_max_partitions: usize = 1000, "http.metrics.max.partitions", "1000" [0, 1_000_000];
        /// Allows the dashboard's button and `/v1/demo` to control the demonstration. `ingest.development`
        /// allows that too.
        http_demo_enable: bool = false, "http.demo.enable", "true";
    }
    "Ingestion" {
        /// Database for ingested events. `sqlite` is a file in the data directory (`strandline gateway`
        /// creates `strandline-gateway-PORT` in its working directory); `sqlite:PATH` is a file of your
        /// choice; `postgres://USER:PASSWORD@HOST:PORT/DATABASE` or `postgres:host=HOST user=USER …` is shared by all
        /// gateways; `none` disables ingestion.
        ingest_store: String = "sqlite".to_owned(), "ingest.store", "postgres://strandline@db.example/events";
        /// TOML file whose `[ingest]` table configures the pipeline, or `none`. See the manual's page develop/ingest.
        ingest_config: String = "none".to_owned(), "ingest.config", "/etc/strandline/ingest.toml";
        /// Enables development mode. `?simulateFailure=true` then makes the store fail for an event. It also
        /// has the effect of `http.demo.enable`.
        ingest_development: bool = false, "ingest.development", "true";
    }
    "Links" {
        /// Hosts of other clusters to which this node may connect for a link. These are patterns of `host` or
        /// `host:port`, separated by commas, in which `*` stands for any text. They also apply to the addresses
        /// that the other cluster advertises, and to OAuth token endpoints. `none` matches no real host.
        link_hosts: String = "*".to_owned(), "link.hosts", "*.kafka.example,10.2.*" same_everywhere;
    }
    "Process" {
        /// Memory that the defaults of this node's buffers are fitted into. 0 takes the limit of the container
        /// (cgroup), or the memory of the machine. Below 4 GiB, some defaults are lower than listed here;
        /// `strandline config check` shows them. The node does not enforce this limit.
        memory_limit_bytes: u64 = 0, "memory.limit.bytes", "512MiB";
        /// Threads that serve requests. In a container with a CPU quota, the default is that quota rounded up, and
        /// at most 16.
        worker_threads: usize = 2, "worker.threads", "2" [1, 1024];
        /// Time limit for a clean shutdown. It covers open requests, the transfer of leadership and closing
        /// the data directory. After it the process exits, and recovers at its next start. Keep it below the
        /// time after which a supervisor kills the process: by default 10 s in Docker, 30 s in Kubernetes, 90
        /// s in systemd.
        shutdown_timeout: Duration = ms(9_000), "shutdown.timeout.ms", "25000";
        /// Log level: `error`, `warn`, `info`, `debug` or `trace`. It may differ by module:
        /// `info,strandline_raft=debug`.
        log_level: String = "info".to_owned(), "log.level", "info";
        /// Format of the log on standard error. `json` writes one object per line.
        log_format: LogFormat = LogFormat::Text, "log.format", "json";
        /// OpenTelemetry collector that receives traces (OTLP over gRPC), or `none`.
        otlp_endpoint: String = "none".to_owned(), "otlp.endpoint", "http://localhost:4317";
        /// Traces one of this many requests. If the caller sends `traceparent`, the caller's decision applies
        /// instead.
        otlp_sample_one_in: u32 = 100, "otlp.sample.one.in", "1" [1, 1_000_000_000];
    }
}

impl NodeConfig {
    /// Defaults for node `node_id`, keeping its data in `data_dir`.
    pub fn new(node_id: BrokerId, data_dir: impl AsRef<Path>) -> Self {
        NodeConfig { node_id, data_dir: data_dir.as_ref().to_owned(), ..NodeConfig::default() }
    }
}
