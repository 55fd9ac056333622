//! The kinds of state that a cluster keeps for its users.
//!
//! Backup and restore (`ops/backup/src/state.rs`) and links (`node/src/link/catalog/walk.rs`) go through
//! [`StateKind::ALL`], and match each kind without a wildcard. A new field of [`Image`] does not compile until the table
//! at the end of this file gives it a kind, or a reason to have none.
//!
//! A backup uses the SDK, and a link uses Kafka's protocol, so each has its own code for a kind.

use crate::image::Image;

/// Defines [`StateKind`], and checks that every field of [`Image`] is named once.
macro_rules! inventory {
    (
        $($(#[$doc:meta])* $kind:ident $name:literal [$($field:ident),*],)*
        ; $($reason:literal [$($local:ident),*],)*
    ) => {
        /// A kind of state.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum StateKind {
            $($(#[$doc])* $kind,)*
        }

        impl StateKind {
            /// All kinds, in the order in which a cluster gets them.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The name in messages, in the plural.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }

        // An error here means that the table below lacks a field of `Image`. Do not add `..`.
        const _: fn(&Image) = |Image { $($($field: _,)*)* $($($local: _,)*)* }| {};
    };
}

inventory! {
    /// Names, partitions and numbers of replicas.
    Topics "topics" [topics, topic_ids, replication, awaited_replicas],
    /// The settings of topics. They precede the records, which a shorter retention would delete.
    TopicSettings "settings" [inherited_configs],
    /// The registry with its ids. It precedes the records, which name those ids.
    Schemas "schemas" [registry],
    /// Committed records at their offsets. The ingest pipeline keeps all its state in topics, so that is included.
    Records "records" [],
    /// Committed offsets of groups. They follow the records, so that they never run ahead of them.
    Offsets "offsets" [offsets],
    /// The settings of groups. They precede the progress, so that no worker continues without them.
    GroupSettings "group settings" [group_configs],
    /// Cursors and unfinished records of share groups. Like offsets, they follow the records.
    ShareProgress "queues" [progress],
    /// Byte rates of users and client ids.
    Quotas "quotas" [quotas],
    /// Settings that were changed while the nodes ran.
    NodeSettings "node settings" [node_configs],
    /// Names and SCRAM keys.
    Users "users" [users],
    /// Names, with their users and a provider's groups. They precede the rules that name them.
    Roles "roles" [roles],
    /// They come last, because a rule may take permissions from the user who applies the other kinds.
    AccessRules "access rules" [acls],
    ;
    "the identity and history of this cluster"
        [index, cluster_id, formed_at_ms, metadata_version, recoveries, links],
    "another cluster has its own nodes, and places replicas by itself"
        [brokers, processes, listeners, cordoned, standby, slow, partitions, former_members, new_replicas, given_up],
    "they concern the replicas on this cluster's nodes"
        [placement_rules, balances_by_default, broker_states],
    "each cluster has its own objects; the records of both tiers are copied as records"
        [tiers],
    "members join again in the other cluster"
        [groups, consumer_groups, share_groups],
    "only the committed results of transactions are copied, as records and offsets; producers begin again"
        [transactions, transaction_limit, next_producer_id],
    "people log in again; a copy would outlast their logout"
        [sessions, session_ends],
    "expiry begins again with the copy"
        [offset_clock, offsets_expire, empty_since, transaction_clock],
    "they guard this cluster's log against late commands"
        [fenced_at, deleted_topics, access_changed_at, access_changes],
    "derived from other fields"
        [offset_bytes, group_bytes, lacking_listener],
}
