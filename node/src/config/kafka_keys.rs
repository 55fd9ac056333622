//! The keys of Kafka's brokers that have no equivalent here, each with the reason or with what to do instead.

use WithoutEquivalent::{NotNeeded, NotSupported};
use std::fmt;

/// The effect of a missing key on a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WithoutEquivalent {
    /// Clients see no difference; the text has the reason.
    NotNeeded(&'static str),
    /// The node behaves differently; the text says what to do.
    NotSupported(&'static str),
}

impl fmt::Display for WithoutEquivalent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotNeeded(why) => write!(f, "not needed: {why}"),
            NotSupported(what) => write!(f, "not supported: {what}"),
        }
    }
}

/// Looks up a key of Kafka that is neither a key nor an alias here. Returns `None` if it is unknown.
pub fn without_equivalent(name: &str, value: &str) -> Option<WithoutEquivalent> {
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    };
    let (_, row) = TABLE.iter().find(|(patterns, _)| patterns.split_whitespace().any(matches))?;
    let is_usual =
        AS_HERE.iter().any(|(key, usual)| *key == name && usual.eq_ignore_ascii_case(value.trim()));
    Some(if is_usual { NotNeeded("a node behaves like this value") } else { *row })
}

/// Values of unsupported keys at which Kafka behaves as a node does.
const AS_HERE: &[(&str, &str)] = &[
    ("compression.type", "producer"),
    ("delete.topic.enable", "true"),
    ("group.consumer.migration.policy", "bidirectional"),
    ("group.share.delivery.count.limit", "5"),
    ("group.share.enable", "true"),
    ("group.share.partition.max.record.locks", "2000"),
    ("group.share.record.lock.duration.ms", "30000"),
    ("log.cleaner.delete.retention.ms", "86400000"),
    ("log.cleaner.enable", "true"),
    ("log.cleaner.max.compaction.lag.ms", "9223372036854775807"),
    ("log.cleaner.min.cleanable.ratio", "0.5"),
    ("log.cleaner.min.compaction.lag.ms", "0"),
    ("log.cleanup.policy", "delete"),
    ("log.local.retention.bytes", "-2"),
    ("log.local.retention.ms", "-2"),
    ("log.message.timestamp.after.max.ms", "9223372036854775807"),
    ("log.message.timestamp.before.max.ms", "9223372036854775807"),
    ("log.message.timestamp.difference.max.ms", "9223372036854775807"),
    ("max.connection.creation.rate", "2147483647"),
    (
        "principal.builder.class",
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
    ),
    ("quota.consumer.default", "9223372036854775807"),
    ("quota.producer.default", "9223372036854775807"),
    ("remote.log.storage.system.enable", "false"),
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
    ("ssl.enabled.protocols", "TLSv1.2,TLSv1.3"),
    ("ssl.enabled.protocols", "TLSv1.3,TLSv1.2"),
    ("transaction.two.phase.commit.enable", "false"),
    ("unclean.leader.election.enable", "false"),
];

/// Patterns separated by spaces, in which `*` stands for any text. The first row that matches wins.
const TABLE: &[(&str, WithoutEquivalent)] = &[
    // Defaults of topics that only a topic can have.
    (
        "log.cleanup.policy",
        NotSupported(
            "set cleanup.policy on each topic; without it, records are deleted after the retention time. Topics that \
             `strandline migrate` copies keep their policy",
        ),
    ),
    ("log.cleaner.delete.retention.ms", NotSupported("set delete.retention.ms on each compacted topic")),
    ("log.cleaner.max.compaction.lag.ms", NotSupported("set max.compaction.lag.ms on each compacted topic")),
    ("log.cleaner.min.compaction.lag.ms", NotSupported("set min.compaction.lag.ms on each compacted topic")),
    (
        "log.cleaner.min.cleanable.ratio",
        NotSupported("set min.cleanable.dirty.ratio on each compacted topic"),
    ),
    ("log.cleaner.enable", NotSupported("to stop compaction, set log.cleaner.io.max.bytes.per.second to 0")),
    (
        "unclean.leader.election.enable",
        NotSupported("set it on each topic that may lose records to stay available"),
    ),
    ("compression.type", NotSupported("set compression.type on each topic, or in the producers")),
    (
        "log.message.timestamp.*.max.ms",
        NotSupported("set message.timestamp.after.max.ms or message.timestamp.before.max.ms on each topic"),
    ),
    // Features.
    (
        "confluent.*.replication.factor confluent.*.topic.replicas",
        NotNeeded("there is no such internal topic"),
    ),
    ("delete.topic.enable", NotSupported("deny the operation delete with `strandline acl`")),
    ("quota.consumer.default quota.producer.default", NotSupported("set a default quota with kafka-configs")),
    (
        "max.connections.per.ip.overrides max.connection.creation.rate",
        NotSupported("the limits are max.connections and max.connections.per.ip; use a firewall for others"),
    ),
    (
        "remote.log.storage.system.enable confluent.tier.feature confluent.tier.enable",
        NotSupported("tiered storage needs no plugin; set remote.log.location"),
    ),
    ("log.local.retention.*", NotSupported("set local.retention.ms or local.retention.bytes on each topic")),
    (
        "remote.log.manager.* remote.log.metadata.* remote.log.storage.* remote.log.reader.* \
         remote.log.index.* remote.fetch.* remote.list.* remote.copy.* log.remote.* rsm.config.* rlmm.config.* confluent.tier.*",
        NotNeeded("it tunes Kafka's tiered storage"),
    ),
    ("group.share.enable", NotSupported("share groups cannot be turned off; remove the key")),
    (
        "group.share.delivery.count.limit group.share.partition.max.record.locks \
         group.share.record.lock.duration.ms",
        NotSupported("set it on each group with `strandline queue alter`, without the prefix `group.`"),
    ),
    (
        "transaction.two.phase.commit.enable",
        NotSupported("transactions cannot be prepared; commit them in one step"),
    ),
    (
        "group.consumer.migration.policy",
        NotSupported("groups may always change their protocol; remove the key"),
    ),
    ("metadata.log.dir", NotNeeded("the metadata is in data.dir")),
    (
        "config.providers config.providers.*",
        NotSupported("write the values, or set them as STRANDLINE_ variables"),
    ),
    // Security. `strandline config import` converts what it can before it looks here.
    (
        "ssl.keystore.* ssl.truststore.* ssl.key.password",
        NotSupported("give PEM files in tls.certificate.file, tls.key.file and tls.ca.file"),
    ),
    (
        "ssl.enabled.protocols ssl.cipher.suites",
        NotSupported(
            "a node offers TLS 1.2 and 1.3 with a fixed list of cipher suites; use a proxy to restrict them",
        ),
    ),
    (
        "sasl.jaas.config",
        NotSupported("users are stored in the cluster; add each with `strandline user add`"),
    ),
    ("sasl.kerberos.*", NotSupported("there is no Kerberos; use SCRAM, OAUTHBEARER or client certificates")),
    (
        "principal.builder.class",
        NotSupported("a node cannot load Java classes; use ssl.principal.mapping.rules"),
    ),
    (
        "sasl.server.callback.handler.class",
        NotSupported(
            "a node cannot load Java classes; it checks the users of `strandline user add`, and tokens with \
             sasl.oauthbearer.jwks.endpoint.url",
        ),
    ),
    ("delegation.token.*.key", NotSupported("there are no delegation tokens; use SCRAM or OAUTHBEARER")),
    (
        "confluent.authorizer.* confluent.metadata.* confluent.security.* ldap.*",
        NotSupported("there are no roles and no LDAP; use `strandline user` and `strandline acl`"),
    ),
    (
        "inter.broker.listener.name control.plane.listener.name security.inter.broker.protocol \
         sasl.mechanism.inter.broker.protocol sasl.mechanism.controller.protocol",
        NotNeeded("nodes connect to each other's listen.peer; `peer` in tls.listeners secures that"),
    ),
    (
        "sasl.client.* sasl.login.* sasl.oauthbearer.assertion.* sasl.oauthbearer.client.* sasl.oauthbearer.scope \
         sasl.oauthbearer.token.endpoint.url sasl.oauthbearer.jwt.retriever.class",
        NotNeeded(
            "it is for a broker's own authentication to other brokers, and nodes use certificates for that",
        ),
    ),
    (
        "sasl.oauthbearer.jwks.endpoint.*.ms sasl.oauthbearer.clock.skew.seconds sasl.oauthbearer.scope.claim.name \
         sasl.server.max.receive.size connection.failed.authentication.delay.ms delegation.token.*",
        NotNeeded("a node has its own limits and intervals for authentication"),
    ),
    (
        "ssl.protocol ssl.provider ssl.*.algorithm ssl.secure.random.implementation ssl.allow.* security.providers",
        NotNeeded("it tunes Java's TLS"),
    ),
    (
        "metric.reporters kafka.metrics.* metrics.* telemetry.* auto.include.jmx.reporter",
        NotNeeded("metrics are at /metrics of listen.http"),
    ),
    ("zookeeper.* password.encoder.*", NotNeeded("the nodes keep the metadata themselves")),
    (
        "confluent.schema.registry.url",
        NotNeeded("the nodes have a schema registry; `strandline schema import` fills it"),
    ),
    ("confluent.*", NotNeeded("it configures a component of Confluent Platform")),
    ("group.share.* share.*", NotNeeded("it tunes Kafka's share groups")),
    ("group.streams.*", NotNeeded("it tunes a kind of group that Strandline does not have")),
    (
        "*.class *.class.name",
        NotSupported("a node cannot load Java classes; check what this one did for you"),
    ),
    // Tuning of parts that a node does not have.
    ("process.roles", NotNeeded("every node is a broker and may be a controller")),
    (
        "broker.id.generation.enable reserved.broker.max.id",
        NotNeeded("each node gets its number from node.id"),
    ),
    (
        "inter.broker.protocol.version log.message.format.version log.message.downconversion.enable unstable.*",
        NotNeeded("`strandline cluster upgrade` sets the version of a cluster"),
    ),
    (
        "offsets.topic.* offsets.commit.* offsets.load.* offset.metadata.max.bytes transaction.state.log.*",
        NotNeeded("offsets and transactions are in the metadata, which every node has"),
    ),
    (
        "num.*.threads num.recovery.threads.per.data.dir num.replica.fetchers background.threads log.cleaner.threads \
         group.coordinator.threads",
        NotNeeded("a node has no such thread pool; worker.threads serve all requests"),
    ),
    (
        "log.flush.interval.messages log.flush.*.interval.ms",
        NotNeeded("records are synced before they are acknowledged, unless log.flush.mode says otherwise"),
    ),
    ("socket.*.buffer.bytes socket.listen.backlog.size", NotNeeded("the operating system sizes the sockets")),
    ("controlled.shutdown.*", NotNeeded("a node hands over its leadership when it stops")),
    (
        "replica.fetch.* replica.socket.* replica.high.watermark.* replica.lag.max.messages",
        NotNeeded("replication uses streams, and copies batches of any size"),
    ),
    (
        "controller.quorum.*.ms controller.performance.* controller.socket.timeout.ms controller.message.queue.size \
         metadata.log.max.* metadata.log.segment.ms metadata.max.* internal.metadata.* early.start.listeners \
         initial.broker.registration.timeout.ms server.max.startup.time.ms",
        NotNeeded("it tunes Kafka's controller; the keys that begin with raft. tune the one here"),
    ),
    (
        "log.index.* log.preallocate log.segment.delete.delay.ms log.roll.jitter.* log.cleaner.io.buffer.* \
         log.dir.failure.timeout.ms log.initial.task.delay.ms compression.*.level *.purgatory.* \
         *.purge.interval.requests *.window.num *.window.size.seconds queued.max.requests request.timeout.ms \
         socket.connection.setup.* max.incremental.fetch.session.cache.slots max.request.partition.size.limit \
         leader.imbalance.per.broker.percentage unclean.leader.election.interval.ms group.coordinator.* \
         group.consumer.min.* group.consumer.max.*.ms group.consumer.regex.* add.partitions.to.txn.* \
         producer.id.expiration.* transaction.*.cleanup.interval.ms transaction.partition.verification.enable",
        NotNeeded("it tunes Kafka's implementation"),
    ),
];
