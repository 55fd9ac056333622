//! RegisterBroker, UnfenceBroker, FenceBroker, SetDraining, UnregisterBroker, SetListeners, SetSlow, SetBrokerState.
//!
//! A broker's epoch is the Raft index of its registration. Commands in one entry (a batch) have the same
//! index, so a second registration of a broker in the same entry is rejected: the epochs of one broker
//! strictly increase. Two brokers may register in one entry and have equal epochs; epochs are only compared
//! for the same broker.

use super::store::{CommandResult, current_broker, keeps_candidates, put_partition, settings};
use super::{election, replication};
use crate::broker_state::{BrokerState, RecordedState};
use crate::command::{Rejection, Response};
use crate::configs::FlushMode;
use crate::image::{Broker, BrokerEndpoints, BrokerListener, BrokerProcess, Delta, Image};
use crate::slow::{SlowBroker, SlowChange, SlowState};
use crate::version::{FENCING_INDEX_SINCE, LOG_COMPARISON_SINCE};
use std::sync::Arc;
use strandline_record::{BrokerEpoch, BrokerId, TopicPartition};
use uuid::Uuid;

/// Properties of a broker given at its registration.
pub(super) struct Registration<'a> {
    pub directory: Uuid,
    pub endpoints: &'a BrokerEndpoints,
    pub rack: &'a Option<Arc<str>>,
    pub process: &'a BrokerProcess,
}

pub(super) fn register(
    image: &mut Image,
    index: u64,
    id: BrokerId,
    cluster_id: Uuid,
    registration: Registration<'_>,
    clean_epoch: Option<BrokerEpoch>,
    delta: &mut Delta,
) -> CommandResult {
    let cluster = image.cluster_id.expect("decide() checked that the cluster is formed");
    if cluster_id != cluster {
        return Err(Rejection::WrongCluster(cluster));
    }
    let known = image.brokers.get(&id).cloned();
    if let Some(known) = &known {
        if known.directory != registration.directory {
            return Err(Rejection::WrongDirectory { id, registered: known.directory });
        }
        if known.epoch.0 == index {
            return Err(Rejection::Invalid(format!("broker {id} registered in the same log entry")));
        }
        assert!(known.epoch.0 < index, "broker epochs are indices of earlier entries");
    }
    let broker = Broker {
        id,
        directory: registration.directory,
        endpoints: registration.endpoints.clone(),
        rack: registration.rack.clone(),
        epoch: BrokerEpoch(index),
        fenced: true,
        draining: known.as_ref().is_some_and(|b| b.draining),
    };
    let epoch = broker.epoch;
    put_broker(image, broker, delta);
    if known.is_none() {
        replication::grow(image, delta);
    }
    image.fenced_at.remove(&id);
    // A restart may have been the cure. Otherwise the broker is soon marked again, for longer.
    if let Some(slow) = image.slow.get_mut(&id) {
        slow.state = SlowState::Returned;
        slow.changed_at = index;
    }
    if *registration.process == BrokerProcess::default() {
        image.processes.remove(&id);
    } else {
        image.processes.insert(id, registration.process.clone());
    }

    // After an unclean stop, the end of a log may be missing if records were acknowledged before they were
    // flushed.
    let unclean = known.as_ref().is_some_and(|known| clean_epoch != Some(known.epoch));
    remove_from_isrs(image, id, unclean, delta);
    Ok(Response::Registered { epoch })
}

/// Fences a broker, and elects other leaders for its partitions in the same command.
pub(super) fn fence(image: &mut Image, id: BrokerId, epoch: BrokerEpoch, delta: &mut Delta) -> CommandResult {
    let broker = current_broker(image, id, epoch)?;
    if broker.fenced {
        return Ok(Response::Done);
    }
    put_broker(image, Broker { fenced: true, ..Broker::clone(&broker) }, delta);
    if image.metadata_version >= FENCING_INDEX_SINCE {
        image.fenced_at.insert(id, image.index);
    }
    remove_from_isrs(image, id, false, delta);
    Ok(Response::Done)
}

pub(super) fn unfence(
    image: &mut Image,
    id: BrokerId,
    epoch: BrokerEpoch,
    delta: &mut Delta,
) -> CommandResult {
    let broker = current_broker(image, id, epoch)?;
    if !broker.fenced {
        return Ok(Response::Done);
    }
    let was_replaced = image.broker_state(id) == BrokerState::Replaced;
    put_broker(image, Broker { fenced: false, ..Broker::clone(&broker) }, delta);
    if was_replaced {
        replication::grow(image, delta);
    }
    let waiting: Vec<TopicPartition> = image
        .partitions
        .iter()
        .filter(|(tp, p)| p.leader.is_none() && election::is_eligible(image, **tp, p, id))
        .map(|(tp, _)| *tp)
        .collect();
    for tp in waiting {
        let mut partition = (**image.partitions.get(&tp).expect("listed above")).clone();
        election::elect(image, tp, &mut partition);
        put_partition(image, tp, partition, delta);
    }
    Ok(Response::Done)
}

pub(super) fn set_listeners(
    image: &mut Image,
    id: BrokerId,
    epoch: BrokerEpoch,
    listeners: &[BrokerListener],
    delta: &mut Delta,
) -> CommandResult {
    current_broker(image, id, epoch)?;
    if listeners.is_empty() {
        image.listeners.remove(&id);
    } else {
        image.listeners.insert(id, listeners.to_vec());
    }
    delta.brokers.insert(id);
    Ok(Response::Done)
}

pub(super) fn set_draining(
    image: &mut Image,
    id: BrokerId,
    draining: bool,
    delta: &mut Delta,
) -> CommandResult {
    let broker = image.brokers.get(&id).cloned().ok_or(Rejection::UnknownBroker(id))?;
    if broker.draining != draining {
        put_broker(image, Broker { draining, ..Broker::clone(&broker) }, delta);
    }
    Ok(Response::Done)
}

pub(super) fn set_slow(
    image: &mut Image,
    id: BrokerId,
    change: SlowChange,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let registered_at = image.brokers.get(&id).ok_or(Rejection::UnknownBroker(id))?.epoch.0;
    let known = image.slow.get(&id).copied();
    let changed = known.map_or(registered_at, |known| known.changed_at);
    if changed > seen {
        return Err(Rejection::Outdated { seen, changed });
    }
    let state = match change {
        SlowChange::Mark(_) if !image.may_mark_slow() => {
            return Err(Rejection::Invalid("only a minority of the brokers can be slow".to_owned()));
        }
        SlowChange::Mark(slowness) => Some(SlowState::Marked(slowness)),
        SlowChange::Demote(slowness) => Some(SlowState::Demoted(slowness)),
        SlowChange::Overload(slowness) => Some(SlowState::Overloaded(slowness)),
        SlowChange::Return if known.is_some() => Some(SlowState::Returned),
        SlowChange::Return | SlowChange::Forget => None,
    };
    let mut relapses = 0;
    if let Some(known) = known {
        let is_relief = matches!(change, SlowChange::Mark(_) | SlowChange::Demote(_));
        let is_relapse = is_relief && !matches!(known.state, SlowState::Demoted(_));
        relapses = known.relapses.saturating_add(u32::from(is_relapse));
    }
    let changed_at = image.index;
    match state {
        Some(state) => image.slow.insert(id, SlowBroker { state, relapses, changed_at }),
        None => image.slow.remove(&id),
    };
    delta.brokers.insert(id);
    Ok(Response::Done)
}

pub(super) fn set_state(
    image: &mut Image,
    id: BrokerId,
    recorded: RecordedState,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let broker = image.brokers.get(&id).ok_or(Rejection::UnknownBroker(id))?;
    let fenced_at = image.fenced_at.get(&id).copied().unwrap_or(0);
    let changed = fenced_at.max(broker.epoch.0);
    if changed > seen {
        return Err(Rejection::Outdated { seen, changed });
    }
    if broker.fenced != recorded.state.is_fenced() {
        return Err(Rejection::Invalid(format!(
            "broker {id} cannot be in the state {}",
            recorded.state.name()
        )));
    }
    // A longer outage alone concerns nobody before the next controller, which reads the whole image.
    if image.broker_state(id) != recorded.state {
        delta.brokers.insert(id);
    }
    image.broker_states.insert(id, recorded);
    Ok(Response::Done)
}

/// Also rejected while the broker is a reassignment target, and in the entry that registered it, so that its
/// epoch is never used twice.
pub(super) fn unregister(image: &mut Image, index: u64, id: BrokerId, delta: &mut Delta) -> CommandResult {
    let broker = image.brokers.get(&id).ok_or(Rejection::UnknownBroker(id))?;
    if !broker.fenced {
        return Err(Rejection::BrokerNotFenced(id));
    }
    if broker.epoch.0 == index {
        return Err(Rejection::Invalid(format!("broker {id} registered in the same log entry")));
    }
    let replicas = image
        .partitions
        .values()
        .filter(|p| {
            p.replicas.contains(&id) || p.reassignment.as_ref().is_some_and(|target| target.contains(&id))
        })
        .count();
    if replicas > 0 {
        return Err(Rejection::BrokerHoldsReplicas {
            id,
            replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
        });
    }
    image.brokers.remove_mut(&id);
    image.fenced_at.remove(&id);
    image.processes.remove(&id);
    image.listeners.remove(&id);
    image.cordoned.remove(&id);
    image.standby.remove(&id);
    image.slow.remove(&id);
    image.broker_states.remove(&id);
    delta.node_configs |= image.node_configs.remove(&Some(id)).is_some();
    delta.brokers.insert(id);
    Ok(Response::Done)
}

/// Removes a fenced broker from every ISR, even as the last member. It joins the ELR where candidates are kept,
/// or the ISR is then below `min.insync.replicas`. Partitions that it led elect another leader. With `lost_tail`
/// it also leaves the ELR of partitions that acknowledge records before they are flushed, and in other ELRs it
/// needs a comparison from now on, unless it is the only replica.
fn remove_from_isrs(image: &mut Image, id: BrokerId, lost_tail: bool, delta: &mut Delta) {
    let held: Vec<TopicPartition> = image
        .partitions
        .iter()
        .filter(|(_, p)| p.isr.contains(&id) || (lost_tail && p.elr.contains(&id)))
        .map(|(tp, _)| *tp)
        .collect();
    for tp in held {
        let before = image.partitions.get(&tp).expect("listed above").clone();
        let mut partition = (*before).clone();
        let settings = settings(image, tp, &partition);
        let was_in_sync = partition.isr.remove(&id);
        let is_too_small = partition.isr.len() < settings.min_insync_replicas;
        if was_in_sync && (is_too_small || keeps_candidates(image, &settings)) {
            partition.elr.insert(id);
        }
        if partition.leader == Some(id) {
            election::elect(image, tp, &mut partition);
        }
        if lost_tail && settings.log.flush != FlushMode::Ack {
            partition.elr.remove(&id);
        }
        let compares = image.metadata_version >= LOG_COMPARISON_SINCE && partition.replicas.len() > 1;
        let needs_comparison = compares && lost_tail && partition.elr.contains(&id);
        if needs_comparison {
            let mut former = image.former_members.get(&tp).cloned().unwrap_or_default();
            former.insert(id);
            image.former_members.insert_mut(tp, former);
        }
        if needs_comparison || partition != *before {
            put_partition(image, tp, partition, delta);
        }
    }
}

/// Stores a broker. Its recorded state ends when it is fenced or unfenced.
fn put_broker(image: &mut Image, broker: Broker, delta: &mut Delta) {
    if image.broker_state(broker.id).is_fenced() != broker.fenced {
        image.broker_states.remove(&broker.id);
    }
    delta.brokers.insert(broker.id);
    image.brokers.insert_mut(broker.id, Arc::new(broker));
}
