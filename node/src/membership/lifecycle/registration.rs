//! Registers this process as its node, and detects when another process takes the node's place.

use super::registration_state::{RegistrationState, own_registration_state};
use super::{ASK_AGAIN, ASK_AGAIN_MAX, claim};
use crate::context::Context;
use crate::error::{ConflictKind, IdentityConflict, RunError, ServeError};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_metadata::version::BROKER_PROCESS_SINCE;
use strandline_metadata::{BrokerEndpoints, BrokerProcess, Command, Image, Rejection, Response};
use strandline_record::BrokerEpoch;
use tokio::time::Instant;
use uuid::Uuid;

const REGISTER_DEADLINE: Duration = Duration::from_secs(10);
/// Time for this node to see its own registration.
const APPLIED_DEADLINE: Duration = Duration::from_secs(60);
/// A process that has registered but never served within this time has ended.
const TAKE_BACK_AFTER: Duration = Duration::from_secs(3);

/// Registers this process as the current incarnation of the broker, and waits until its image contains the
/// registration. Before that it takes no role (ops/docs/internals/replication.md).
pub async fn register(context: &Arc<Context>, cluster_id: Uuid) -> Result<BrokerEpoch, RunError> {
    // A node that forms or joins a cluster has not read them yet. Without them every run would count as its own.
    let own = context.clone();
    let read = move || own.identity.read_runs(&*own.env.disk(), &own.config.data_dir);
    let read = context.reads.run(read).await.ok_or(RunError::Stopped)?;
    read.map_err(|error| RunError::Storage(error.to_string()))?;
    // A registration needs a majority as well, so that waiting for its responses costs nothing.
    // The first rounds are short, so that one silent voter does not hide others that have started meanwhile.
    let mut patience = claim::PATIENCE;
    while context.identity.unconfirmed.load(Ordering::Acquire) && !context.stopping.is_cancelled() {
        let began = Instant::now();
        claim::claim(context, patience).await?;
        patience = (began.elapsed() * 3).clamp(claim::PATIENCE, REGISTER_DEADLINE);
        tokio::time::sleep(ASK_AGAIN).await;
    }
    loop {
        if context.stopping.is_cancelled() {
            return Err(RunError::Stopped);
        }
        // If another copy of the data directory has served, the watcher decides first whether this one may follow it.
        if context.raft.loss().is_none()
            && !matches!(
                own_registration_state(context, &context.image()),
                RegistrationState::Taken { served: true, .. }
            )
            && let Some(epoch) = try_register(context, cluster_id).await?
        {
            return Ok(epoch);
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// Adds this run to those of the data directory, and returns the process to register. A full disk is no reason
/// not to start.
async fn note_run(context: &Arc<Context>, image: &Image) -> Result<BrokerProcess, RunError> {
    let registered = image.processes.get(&context.id).map(|process| process.run);
    let own = context.clone();
    let add = move || own.identity.add_run(&*own.env.disk(), &own.config.data_dir, registered);
    match context.reads.run(add).await {
        Some(Err(error)) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "cannot note this run in the data directory; a copy of it would not be noticed");
        }
        Some(added) => added.map_err(|error| RunError::Storage(error.to_string()))?,
        None => return Err(RunError::Stopped),
    }
    Ok(context.identity.registered())
}

/// Proposes the registration once. `None`: try again.
async fn try_register(context: &Arc<Context>, cluster_id: Uuid) -> Result<Option<BrokerEpoch>, RunError> {
    if context.broker_epoch().is_none()
        && context.identity.is_older_copy.load(Ordering::Acquire)
        && let count @ 1.. = claim::only_replicas(context)?
    {
        let text = format!(
            "this node has started from an older copy of its data directory, and has the only replica of {count} \
             partitions; they lack the records that were written since that copy, and new records get those offsets"
        );
        context.report_lost_records("partition:older-copy".to_owned(), text);
    }
    let config = &context.config;
    let image = context.image();
    let process = match image.metadata_version >= BROKER_PROCESS_SINCE {
        true => note_run(context, &image).await?,
        false => BrokerProcess::default(),
    };
    let command = Command::RegisterBroker {
        id: context.id,
        directory: context.store.directory_id(),
        cluster_id,
        endpoints: BrokerEndpoints {
            peer: context.advertised_peer().into(),
            grpc: context.advertised_grpc().into(),
            kafka: config.advertised_kafka().map(|address| address.to_string().into()),
            http: config.advertised_http().map(|address| address.to_string().into()),
        },
        rack: config.broker_rack.as_deref().map(Into::into),
        clean_epoch: context.store.clean_epoch(),
        process,
    };
    let epoch = match context.metadata.propose(command, REGISTER_DEADLINE).await {
        Ok(Response::Registered { epoch }) => epoch,
        Ok(other) => {
            return Err(RunError::Raft(format!("unexpected response to a registration: {other:?}")));
        }
        Err(ServeError::Rejected(Rejection::WrongDirectory { .. })) => {
            return Err(RunError::WipedNode { id: context.id, cluster: cluster_id.to_string() });
        }
        // A copy of this proposal, whose response was lost, is in the same log entry.
        Err(ServeError::Rejected(Rejection::Invalid(why))) => {
            tracing::debug!(%why, "not registered yet");
            return Ok(None);
        }
        Err(ServeError::Rejected(rejection)) => return Err(RunError::Refused(rejection.to_string())),
        Err(error) => {
            tracing::debug!(%error, "not registered yet");
            return Ok(None);
        }
    };
    let applied = context.metadata.image_at(epoch.0, APPLIED_DEADLINE).await;
    applied.map_err(|error| RunError::Raft(error.to_string()))?;
    context.set_broker_epoch(epoch);
    context.problems.clear(claim::RECOVERED);
    tracing::info!(node = %context.id, %epoch, cluster = %cluster_id, "registered");
    Ok(Some(epoch))
}

/// Whether this process is the one that the metadata means by this node's id. If not, it must not apply the
/// metadata: it would take the roles of another process.
pub fn holds_registration(context: &Arc<Context>, image: &Image) -> bool {
    match own_registration_state(context, image) {
        RegistrationState::Current => true,
        // A registration that was proposed twice, because its first response was lost, may be applied twice.
        RegistrationState::Repeated(epoch) => {
            tracing::info!(%epoch, "the registration was applied twice");
            context.set_broker_epoch(epoch);
            true
        }
        RegistrationState::Lost | RegistrationState::Taken { .. } => false,
    }
}

/// Completes when this process must end in favour of another one. Registers again if the registration was
/// lost without that.
pub async fn wait_until_replaced(context: &Arc<Context>) -> IdentityConflict {
    let mut images = context.raft.images();
    let mut displaced: Option<Instant> = None;
    loop {
        tokio::select! {
            biased;
            conflict = context.identity.gave_way() => return conflict,
            _ = images.changed() => {}
            () = tokio::time::sleep(ASK_AGAIN_MAX), if displaced.is_some() || context.broker_epoch().is_none() => {}
        }
        let image = context.image();
        let state = own_registration_state(context, &image);
        let since = match &state {
            RegistrationState::Current | RegistrationState::Repeated(_) => {
                displaced = None;
                continue;
            }
            RegistrationState::Lost | RegistrationState::Taken { .. } => {
                *displaced.get_or_insert_with(Instant::now)
            }
        };
        match state {
            RegistrationState::Taken { by, served: true } => {
                let Some(other) =
                    image.processes.get(&context.id).filter(|_| context.broker_epoch().is_none())
                else {
                    return context.conflict(ConflictKind::TookOver, by);
                };
                if let Err(RunError::IdentityConflict(conflict)) =
                    claim::succeed(context, &by, other.run).await
                {
                    return *conflict;
                }
                continue;
            }
            RegistrationState::Taken { .. } if since.elapsed() < TAKE_BACK_AFTER => continue,
            _ => {}
        }
        let (Some(_), Some(cluster)) = (context.broker_epoch(), context.store.cluster_id()) else { continue };
        tracing::info!("the registration of this node is no longer current; registering again");
        if let Err(error) = try_register(context, cluster).await {
            tracing::warn!(%error, "cannot register again yet");
        }
    }
}
