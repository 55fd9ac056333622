//! `apply`: the only code that turns one image into the next. It follows the command table of
//! ops/docs/internals/replication.md; each file here implements some of its rows.
//!
//! ```text
//!   brokers     RegisterBroker  UnfenceBroker  FenceBroker  SetDraining  UnregisterBroker  SetListeners  SetSlow
//!               SetBrokerState
//!   topics      CreateTopic  DeleteTopic  AddPartitions  AlterTopicConfigs (SetMinInsyncReplicas)
//!   partitions  AlterPartition  SetReplicas  SetReassignment
//!   election    ElectLeader  ElectCompared  RecoverPartition  ReplicaDamaged, and "elect" itself
//!   groups      PutGeneration  PutAssignment  ReplaceMember  DeleteGroup
//!   consumer_groups  AlterConsumerGroup
//!   share       AlterGroupConfigs  AlterShareGroup  SaveShareProgress  ResetShareProgress
//!   offsets     CommitOffsets  DeleteOffsets
//!   expiry      ExpireOffsets
//!   quotas      AlterQuotas
//!   replication  SetReplication  OrderReassignment  SetCordoned  SetStandby  Rebalance  SetPlacementRule
//!   access      AlterCredentials  AlterAcls
//!   roles       AlterRoles
//!   sessions    BeginSession  EndSessions
//!   node_configs  AlterNodeConfigs
//!   registry    RegisterSchema  DeleteSchemas  AlterRegistryScope
//!   transactions  BeginProducer  AddToTransaction  AddTransactionOffsets  EndTransaction  AbortTransaction
//!                 MarkersWritten  ExpireTransactionalIds  SetTransactionLimit  AgeTransactions
//!   links       PutLink  DeleteLink  SetLinkTopics  CreateLinkedTopic  AddLinkedPartitions  SetLinkGroups
//!               CopyOffsets  AlterLinkNotes  RewindPartition  EndRewind  DeleteLinkedTopics  AlterLinkedConfigs
//!               FollowLink
//!   tiers       Tier
//!   order, access_order  Ordered
//!   here        FormCluster  AllocateProducerIds  SetMetadataVersion  Coordinated
//! ```
//!
//! Invariants:
//! * a rejected command changes nothing but `Image::index`;
//! * the response and the next image depend only on the image, the index and the command;
//! * every accepted command that names or changes a partition raises its partition epoch by exactly one, even
//!   if nothing else changes; a rejected one never does, nor does a change of its remote log;
//! * whenever the ISR reaches the effective `min.insync.replicas`, the ELR is empty (from then on the high
//!   watermark may pass what the members of the ELR hold), except where `store::keeps_candidates` holds;
//! * [`Image::check_partition`] holds for every partition that was written.

mod access;
mod access_order;
mod brokers;
mod consumer_groups;
mod election;
mod expiry;
mod groups;
mod links;
mod listeners;
mod node_configs;
mod offsets;
mod order;
mod partitions;
mod quotas;
mod registry;
mod replication;
mod roles;
mod sessions;
mod share;
mod store;
mod tiers;
mod topics;
mod transactions;

pub use groups::{ASSIGNMENT_RESERVE_BYTES, MAX_GROUP_BYTES, MAX_GROUP_ID_BYTES, MAX_GROUPS, check_group_id};
pub use links::pause_all_links;
pub use offsets::{MAX_OFFSET_BYTES, MAX_OFFSET_METADATA_BYTES};
pub use replication::MAX_REPLICAS;
pub use sessions::end_all_sessions;
pub use topics::{MAX_TOPIC_NAME_BYTES, MAX_TOPIC_PARTITIONS, altered_configs, check_topic_name};
pub use transactions::fence_all_producers;

use crate::command::{Command, ProposalOrder, Rejection, Response};
use crate::configs::MIN_INSYNC_LIMITED_SINCE;
use crate::image::{Delta, Image};
use crate::version::{
    BALANCING_SINCE, INTENDED_REPLICAS_SINCE, MetadataVersion, NODE_TOPIC_DEFAULTS_SINCE, OFFSET_EXPIRY_SINCE,
};
use store::CommandResult;
use transactions::Sender;

/// Largest block of producer ids that one command allocates.
pub const MAX_PRODUCER_ID_BLOCK: u32 = 1_000_000;

/// Applies the committed `command` of Raft entry `index`, and adds all changes to `delta`.
///
/// The parts of a `Batch` are applied one after another under the same index, each with its own response; a
/// rejected part does not stop the others. A batch within a batch is rejected.
///
/// # Panics
/// If `index` is below the image's, or if an invariant of the image breaks. Both are bugs in this code.
pub fn apply(image: &mut Image, index: u64, command: &Command, delta: &mut Delta) -> Response {
    assert!(index >= image.index, "applied index went back from {} to {index}", image.index);
    image.index = index;
    match command {
        Command::Batch(commands) => {
            Response::Batch(commands.iter().map(|c| apply_one(image, index, c, delta)).collect())
        }
        command => apply_one(image, index, command, delta),
    }
}

fn apply_one(image: &mut Image, index: u64, command: &Command, delta: &mut Delta) -> Response {
    let decided = match command {
        Command::Ordered { order, command } => order::check(image, order, command)
            .and_then(|()| decide(image, index, command, Some(order), delta)),
        Command::Coordinated { coordinator, group, seen, command } => image
            .check_coordinator(*coordinator, group, *seen)
            .and_then(|()| decide(image, index, command, None, delta)),
        command => decide(image, index, command, None, delta),
    };
    listeners::update(image, command, delta);
    decided.unwrap_or_else(Response::Rejected)
}

fn decide(
    image: &mut Image,
    index: u64,
    command: &Command,
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    if let Command::FormCluster { cluster_id, now_ms, metadata_version } = command {
        if image.cluster_id.is_some() {
            return Err(Rejection::AlreadyFormed);
        }
        image.cluster_id = Some(*cluster_id);
        image.formed_at_ms = *now_ms;
        set_metadata_version(image, *metadata_version, delta)?;
        image.balances_by_default = *metadata_version >= BALANCING_SINCE;
        return Ok(Response::Done);
    }
    if image.cluster_id.is_none() {
        return Err(Rejection::NotFormed);
    }
    match command {
        Command::FormCluster { .. } => unreachable!("handled above"),
        Command::RegisterBroker { id, directory, cluster_id, endpoints, rack, clean_epoch, process } => {
            let registration = brokers::Registration { directory: *directory, endpoints, rack, process };
            brokers::register(image, index, *id, *cluster_id, registration, *clean_epoch, delta)
        }
        Command::UnfenceBroker { id, epoch } => brokers::unfence(image, *id, *epoch, delta),
        Command::FenceBroker { id, epoch } => brokers::fence(image, *id, *epoch, delta),
        Command::SetSlow { id, change, seen } => brokers::set_slow(image, *id, *change, *seen, delta),
        Command::SetBrokerState { id, recorded, seen } => {
            brokers::set_state(image, *id, *recorded, *seen, delta)
        }
        Command::SetListeners { id, epoch, listeners } => {
            brokers::set_listeners(image, *id, *epoch, listeners, delta)
        }
        Command::SetDraining { id, draining } => brokers::set_draining(image, *id, *draining, delta),
        Command::UnregisterBroker { id } => brokers::unregister(image, index, *id, delta),
        Command::CreateTopic { id, name, assignments, configs, now_ms } => {
            topics::create(image, *id, name, assignments, configs, *now_ms, delta)
        }
        Command::DeleteTopic { id } => topics::delete(image, *id, delta),
        Command::AddPartitions { topic, expected, assignments } => {
            links::refuse_copy(image, *topic)?;
            topics::add_partitions(image, *topic, *expected, assignments, delta)
        }
        Command::AlterTopicConfigs { topic, set, unset } => {
            topics::alter_configs(image, *topic, set, unset, delta)
        }
        Command::InheritConfigs { topic, keys } => topics::inherit_configs(image, *topic, keys, delta),
        Command::AlterPartition { tp, requester, leader_epoch, partition_epoch, isr } => {
            partitions::alter(image, *tp, *requester, (*leader_epoch, *partition_epoch), isr, delta)
        }
        Command::ElectLeader { tp, kind } => election::elect_leader(image, *tp, *kind, delta),
        Command::ElectCompared { tp, partition_epoch, leader, broker_epoch } => {
            election::elect_compared(image, *tp, *partition_epoch, (*leader, *broker_epoch), delta)
        }
        Command::RecoverPartition { tp, partition_epoch, leader, broker_epoch, ordered } => {
            election::recover(image, *tp, *partition_epoch, (*leader, *broker_epoch), *ordered, delta)
        }
        Command::ReplicaDamaged { id, epoch, tp, from } => {
            election::replica_damaged(image, *id, *epoch, *tp, *from, delta)
        }
        Command::SetReplicas { tp, partition_epoch, replicas } => {
            partitions::set_replicas(image, *tp, *partition_epoch, replicas, delta)
        }
        Command::SetReassignment { tp, target } => {
            partitions::plan_reassignment(image, *tp, target.as_deref(), delta)
        }
        Command::AllocateProducerIds { count } => allocate_producer_ids(image, *count),
        Command::PutGeneration { group, expected, next } => {
            groups::put_generation(image, group, *expected, next, delta)
        }
        Command::CommitOffsets { group, member, offsets } => {
            offsets::commit(image, group, member.as_ref(), offsets, order, delta)
        }
        Command::DeleteOffsets { group, partitions } => {
            offsets::delete(image, group, partitions, order, delta)
        }
        Command::DeleteGroup { group } => groups::delete(image, group, order, delta),
        Command::PutAssignment { group, generation, assignments } => {
            groups::put_assignment(image, group, *generation, assignments, delta)
        }
        Command::ReplaceMember { group, generation, from, to, member } => {
            groups::replace_member(image, group, *generation, (from, to), member, delta)
        }
        Command::AlterQuotas { entity, changes } => quotas::alter(image, entity, changes, delta),
        Command::AlterConsumerGroup { group, expected, change } => {
            consumer_groups::alter(image, index, group, *expected, change, delta)
        }
        Command::SetMetadataVersion { version } => set_metadata_version(image, *version, delta),
        Command::ExpireOffsets { clock_ms, elapsed_ms, retention_ms } => {
            expiry::expire(image, *clock_ms, *elapsed_ms, *retention_ms, delta)
        }
        Command::SetReplication { topic, partition, replicas } => {
            replication::set_replication(image, *topic, *partition, *replicas, delta)
        }
        Command::SetCordoned { id, cordoned } => replication::set_cordoned(image, *id, *cordoned, delta),
        Command::OrderReassignment { tp, target } => {
            replication::order_reassignment(image, *tp, target.as_deref(), delta)
        }
        Command::Rebalance { tp, partition_epoch, target, rule } => {
            replication::rebalance(image, *tp, *partition_epoch, target, *rule, delta)
        }
        Command::SetPlacementRule { partitions, rule } => {
            replication::set_placement_rule(image, partitions, *rule, delta)
        }
        Command::SetStandby { id, standby } => replication::set_standby(image, *id, *standby, delta),
        Command::AlterNodeConfigs { node, set, unset } => {
            node_configs::alter(image, *node, set, unset, delta)
        }
        Command::AlterCredentials { changes } => access::alter_credentials(image, changes, order, delta),
        Command::AlterAcls { add, remove } => access::alter_acls(image, add, remove, order, delta),
        Command::AlterRoles { changes } => roles::alter(image, changes, order, delta),
        Command::BeginSession { id, session, now_ms, seen } => {
            sessions::begin(image, *id, session, *now_ms, *seen, delta)
        }
        Command::EndSessions { ids } => {
            sessions::end(image, ids, delta);
            Ok(Response::Done)
        }
        Command::RegisterSchema { subject, new, seen, max_bytes } => {
            links::check_own_registry(image, subject)?;
            registry::register(image, subject, new, *seen, *max_bytes, delta)
        }
        Command::DeleteSchemas { subject, versions, permanent, seen } => {
            links::check_own_registry(image, subject)?;
            registry::delete(image, subject, *versions, *permanent, *seen, delta)
        }
        Command::AlterRegistryScope { scope, change, seen, max_bytes } => {
            links::check_own_registry(image, scope)?;
            registry::alter_scope(image, scope, change, *seen, *max_bytes, delta)
        }
        Command::BeginProducer { id, timeout_ms, current, seen, owner } => {
            transactions::begin(image, (id, *owner), *timeout_ms, *current, *seen, delta)
        }
        Command::AddToTransaction { id, identity, flow, partitions, seen, now_ms } => {
            let sender = Sender { id, identity: *identity, flow: *flow };
            transactions::add_partitions(image, sender, partitions, *seen, *now_ms, delta)
        }
        Command::AddTransactionOffsets { id, identity, flow, group, member, offsets, now_ms } => {
            let sender = Sender { id, identity: *identity, flow: *flow };
            transactions::add_offsets(image, sender, (group, member.as_ref()), offsets, *now_ms, order, delta)
        }
        Command::EndTransaction { id, identity, flow, outcome, seen } => {
            transactions::end(image, Sender { id, identity: *identity, flow: *flow }, *outcome, *seen, delta)
        }
        Command::AbortTransaction { id, producer, number, reason } => {
            transactions::abort(image, id, (*producer, *number), *reason, delta)
        }
        Command::MarkersWritten { markers } => transactions::confirm_markers(image, markers, delta),
        Command::ExpireTransactionalIds { clock_ms, elapsed_ms, expiration_ms } => {
            transactions::expire(image, *clock_ms, *elapsed_ms, *expiration_ms, delta)
        }
        Command::PutLink { link, seen } => links::put(image, link, *seen, delta),
        Command::FollowLink { link, change, seen } => links::follow(image, link, change, *seen, delta),
        Command::DeleteLink { name, seen } => links::delete(image, name, *seen, delta),
        Command::SetLinkTopics { link, changes, seen } => {
            links::set_topics(image, link, changes, *seen, delta)
        }
        Command::CreateLinkedTopic { id, name, assignments, configs, now_ms, linked, seen } => {
            links::create_topic(image, *id, linked, *seen, delta, |image, delta| {
                topics::create(image, *id, name, assignments, configs, *now_ms, delta)
            })
        }
        Command::AddLinkedPartitions { topic, expected, assignments } => {
            links::check_pulls(image, *topic)?;
            topics::add_partitions(image, *topic, *expected, assignments, delta)
        }
        Command::SetLinkGroups { link, here, there } => links::set_groups(image, link, (here, there), delta),
        Command::CopyOffsets { link, group, offsets, seen } => {
            links::copy_offsets(image, link, group, offsets, *seen, delta)
        }
        Command::AlterLinkNotes { link, add, remove } => {
            links::alter_notes(image, link, (add, remove), delta)
        }
        Command::RewindPartition { tp, leader_epoch, offset } => {
            links::rewind(image, *tp, *leader_epoch, *offset, delta)
        }
        Command::EndRewind { tp, leader_epoch } => links::end_rewind(image, *tp, *leader_epoch, delta),
        Command::DeleteLinkedTopics { topics: ids, seen } => {
            ids.iter().try_for_each(|id| links::check_same_copy(image, *id, *seen))?;
            for id in ids {
                topics::delete(image, *id, delta)?;
            }
            Ok(Response::Done)
        }
        Command::AlterLinkedConfigs { topic, set, unset, seen } => {
            links::check_same_copy(image, *topic, *seen)?;
            topics::alter_configs(image, *topic, set, unset, delta)
        }
        Command::SetTransactionLimit { max_bytes } => {
            image.transaction_limit.max_bytes = *max_bytes;
            Ok(Response::Done)
        }
        Command::AgeTransactions { ages } => transactions::store_ages(image, ages, delta),
        Command::AlterGroupConfigs { group, set, unset } => {
            share::alter_configs(image, group, set, unset, delta)
        }
        Command::AlterShareGroup { group, expected, change } => {
            share::alter_group(image, group, *expected, change, delta)
        }
        Command::SaveShareProgress { saves, now_ms } => share::save(image, saves, *now_ms, delta),
        Command::ResetShareProgress { group, changes, seen, now_ms } => {
            share::reset(image, group, changes, *seen, *now_ms, delta)
        }
        Command::Tier(command) => tiers::decide(image, command, delta),
        Command::Batch(_) | Command::Ordered { .. } | Command::Coordinated { .. } => {
            Err(Rejection::Invalid("commands are nested too deeply".to_owned()))
        }
    }
}

fn set_metadata_version(image: &mut Image, version: MetadataVersion, delta: &mut Delta) -> CommandResult {
    if version < image.metadata_version {
        return Err(Rejection::Invalid(format!(
            "metadata version {} is in use and cannot be lowered to {version}",
            image.metadata_version
        )));
    }
    if version >= OFFSET_EXPIRY_SINCE && image.metadata_version < OFFSET_EXPIRY_SINCE {
        let groups = image.groups.size() + image.consumer_groups.size();
        image.offsets_expire = groups == 0 && image.offsets.is_empty();
    }
    if version >= NODE_TOPIC_DEFAULTS_SINCE && image.metadata_version < NODE_TOPIC_DEFAULTS_SINCE {
        topics::pin_retention(image, delta);
    }
    if version >= INTENDED_REPLICAS_SINCE && image.metadata_version < INTENDED_REPLICAS_SINCE {
        replication::record_existing_topics(image, delta);
    }
    let before = std::mem::replace(&mut image.metadata_version, version);
    if version >= MIN_INSYNC_LIMITED_SINCE && before < MIN_INSYNC_LIMITED_SINCE {
        topics::limit_min_insync(image, delta);
    }
    Ok(Response::Done)
}

fn allocate_producer_ids(image: &mut Image, count: u32) -> CommandResult {
    if count == 0 || count > MAX_PRODUCER_ID_BLOCK {
        return Err(Rejection::Invalid(format!(
            "a block must have 1 to {MAX_PRODUCER_ID_BLOCK} producer ids"
        )));
    }
    Ok(Response::ProducerIds { first: take_producer_ids(image, count)?, count })
}

/// Returns the first of `count` unused producer ids.
fn take_producer_ids(image: &mut Image, count: u32) -> Result<i64, Rejection> {
    let first = image.next_producer_id;
    image.next_producer_id = first
        .checked_add(i64::from(count))
        .ok_or_else(|| Rejection::Invalid("no producer ids are left".to_owned()))?;
    Ok(first)
}
