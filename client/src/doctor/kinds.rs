//! The kinds of findings, in order of urgency.

use std::fmt;

/// Urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Urgency {
    /// Clients fail, or records are at risk: act now.
    Critical,
    /// Everything works, but the next failure may stop something: act today.
    Warning,
    /// Worth knowing. Nothing has to be done soon.
    Notice,
}

impl fmt::Display for Urgency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Urgency::Critical => "critical",
            Urgency::Warning => "warning",
            Urgency::Notice => "notice",
        })
    }
}

/// A kind of finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FindingKind {
    /// Stable name for scripts, such as `disk-full`. It is also the anchor of the section in
    /// the manual's page operate/troubleshooting.
    pub name: &'static str,
    /// Title in words, such as "Disk full".
    pub title: &'static str,
    /// Urgency.
    pub urgency: Urgency,
}

macro_rules! kinds {
    ($($name:ident: $slug:literal, $title:literal, $urgency:ident;)*) => {
        $(pub(super) static $name: FindingKind =
            FindingKind { name: $slug, title: $title, urgency: Urgency::$urgency };)*
        /// All kinds of findings, the most urgent first.
        pub static FINDING_KINDS: &[&FindingKind] = &[$(&$name),*];
    };
}

kinds! {
    NO_MAJORITY: "no-majority", "No majority", Critical;
    NO_LEADER: "partitions-without-leader", "Partitions without leader", Critical;
    NOT_SERVED: "partitions-not-served", "Partitions not served", Critical;
    REFUSES_WRITES: "partitions-refuse-writes", "Partitions refuse writes", Critical;
    RECORDS_LOST: "records-lost", "Records lost", Critical;
    DISK_STALLED: "disk-stalled", "Disk stalled", Critical;
    DISK_FULL: "disk-full", "Disk full", Critical;
    CERTIFICATE_EXPIRED: "certificate-expired", "Certificate expired", Critical;
    RACK_DOWN: "rack-down", "Rack down", Critical;
    NODE_DOWN: "node-down", "Node down", Critical;
    NODE_CUT_OFF: "node-cut-off", "Node cut off", Critical;
    ADDRESS_WRONG: "advertised-address-wrong", "Advertised address wrong", Critical;
    RECORDS_DAMAGED: "records-damaged", "Records damaged", Warning;
    NODE_STARTING: "node-not-in-service", "Node not in service", Warning;
    NODE_SLOW: "node-slow", "Node slow", Warning;
    HALF_AWAY: "half-of-the-nodes-away", "Half of the nodes away", Warning;
    NO_SPARE_VOTER: "no-spare-voter", "No spare voter", Warning;
    AT_MINIMUM: "partitions-at-minimum", "Partitions at minimum", Warning;
    UNDER_REPLICATED: "partitions-under-replicated", "Partitions under-replicated", Warning;
    NO_SPARE_REPLICA: "topics-without-spare-replica", "Topics without spare replica", Warning;
    RACK_NEEDED: "rack-is-a-single-point-of-failure", "Rack is a single point of failure", Warning;
    RACK_MISSING: "rack-missing", "Rack missing", Warning;
    DISK_NEARLY_FULL: "disk-nearly-full", "Disk nearly full", Warning;
    DISK_SLOW: "disk-slow", "Disk slow", Warning;
    NODE_PROBLEM: "node-reports-a-problem", "Node reports a problem", Warning;
    NO_REPORT: "node-without-report", "Node without report", Warning;
    OPEN_FILES: "too-many-open-files", "Too many open files", Warning;
    CLOCK: "clock-wrong", "Clock wrong", Warning;
    CERTIFICATE_EXPIRES: "certificate-expires-soon", "Certificate expires soon", Warning;
    OPEN_TO_STRANGERS: "open-to-strangers", "Open to strangers", Warning;
    CLIENTS_HELD_BACK: "clients-held-back", "Clients held back", Warning;
    GROUP_STUCK: "group-makes-no-progress", "Group makes no progress", Warning;
    LETTERS_WAIT: "dead-letters-wait", "Dead letters wait", Warning;
    QUEUE_BLOCKED: "queue-blocked", "Queue blocked", Warning;
    TRANSACTION_OVERDUE: "transaction-overdue", "Transaction overdue", Warning;
    KEYS_SPLIT: "keys-in-several-partitions", "Keys in several partitions", Warning;
    CONFIG_DIFFERS: "configuration-differs", "Configuration differs", Warning;
    UNREACHABLE: "addresses-unreachable", "Addresses unreachable", Warning;
    LISTENER_MISSING: "listener-missing", "Listener missing", Warning;
    REPLACEMENT_SUSPENDED: "replacement-suspended", "Replacement suspended", Warning;
    RESTORE_UNFINISHED: "restore-unfinished", "Restore unfinished", Warning;
    VERSIONS_DIFFER: "versions-differ", "Versions differ", Notice;
    UPGRADE: "upgrade-not-finished", "Upgrade not finished", Notice;
    NODE_REPLACED: "node-replaced", "Node replaced", Notice;
    OUT_OF_SERVICE: "node-taken-out-of-service", "Node taken out of service", Notice;
    ONE_REPLICA: "topics-with-one-replica", "Topics with one replica", Notice;
    TOO_FEW_RACKS: "too-few-racks", "Too few racks", Notice;
    KEYS_UNEXPECTED: "keys-in-unexpected-partitions", "Keys in unexpected partitions", Notice;
    ORPHANED: "orphaned-files", "Orphaned files", Notice;
    NAMES_EDITABLE: "user-names-may-be-editable", "User names may be editable", Notice;
    CLIENTS_SLOWED: "clients-slowed", "Clients slowed", Notice;
    GROUP_ABANDONED: "group-without-members", "Group without members", Notice;
    GROUP_MISSED: "group-missed-records", "Group missed records", Notice;
    DEAD_JOBS: "dead-jobs", "Dead jobs", Notice;
    JOBS_HELD: "jobs-held-back", "Jobs held back", Notice;
    QUEUE_WITHOUT_TOPIC: "queue-without-a-topic", "Queue without a topic", Notice;
}

/// The critical kinds that follow from the rules of [`strandline_wire::health`]. Any other one is listed by its title
/// among the reasons of the verdict, and forbids the stop of other nodes.
pub(super) static OF_REPLICATION: [&FindingKind; 9] = [
    &NO_MAJORITY,
    &NO_LEADER,
    &NOT_SERVED,
    &REFUSES_WRITES,
    &RECORDS_LOST,
    &DISK_STALLED,
    &RACK_DOWN,
    &NODE_DOWN,
    &NODE_CUT_OFF,
];

/// Position of a kind in [`FINDING_KINDS`].
pub(super) fn rank(kind: &FindingKind) -> usize {
    FINDING_KINDS.iter().position(|known| known.name == kind.name).unwrap_or(FINDING_KINDS.len())
}
