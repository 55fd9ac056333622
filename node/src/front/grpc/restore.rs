//! Calls for backups: restoring records, and the quotas that a backup includes.

use super::convert;
use super::produce::{MAX_THROTTLE, timeout_of};
use crate::error::ServeError;
use crate::partition::ProduceCall;
use crate::service::{Caller, Service};
use std::collections::BTreeMap;
use strandline_metadata::AclOperation;
use strandline_metadata::quotas::{QuotaEntity, QuotaName};
use strandline_record::{Offset, ProducerId};
use strandline_storage::BackupBatches;
use strandline_wire::v1;
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant, sleep};

const UPLOADS_PAUSE: Duration = Duration::from_millis(50);

/// Produces batches at offsets that the client chooses.
pub async fn records(caller: &Caller, request: v1::RestoreRecordsRequest) -> Result<(), ServeError> {
    let partition = caller
        .replicas(AclOperation::Write, convert::topic_ref(&request.topic_id)?)?
        .get(request.partition)?;
    if request.resumes {
        // Restored records pass none of the checks that a topic's settings ask for.
        caller.replicas(AclOperation::AlterConfigs, convert::topic_ref(&request.topic_id)?)?;
    }
    // A topic may be larger than the disks, so its restore keeps the pace of the uploads.
    let give_up_at = Instant::now() + timeout_of(request.timeout_ms) / 2;
    while partition.uploads_are_behind() {
        if Instant::now() >= give_up_at {
            return Err(ServeError::Throttled);
        }
        sleep(UPLOADS_PAUSE).await;
    }
    caller.admit_write(request.batches.len(), MAX_THROTTLE, None, std::future::pending()).await?;
    let room = caller.service.journal_room(caller.name(), request.batches.len(), Some(partition.tp()));
    let room = tokio::time::timeout(timeout_of(request.timeout_ms), room).await;
    let room = room.map_err(|_| ServeError::JournalFull)?;
    let deadline_ms = caller.service.produce_deadline_ms(timeout_of(request.timeout_ms));
    let backup = BackupBatches {
        batches: request.batches,
        base: Offset(request.base_offset),
        end: Offset(request.end_offset),
        producer: ProducerId(request.producer_id),
    };
    let (done, result) = oneshot::channel();
    let call = ProduceCall::new(
        1,
        Box::new(move |results| {
            // Fails only when the client is gone.
            let _ = done.send(results);
        }),
    );
    partition.restore(
        &backup,
        request.resumes,
        convert::epoch_of(request.leader_epoch),
        deadline_ms,
        call.completion(0),
    );
    drop((room, backup));
    let results = result.await.map_err(|_| ServeError::Deposed)?;
    results.into_iter().next().unwrap_or(Err(ServeError::Deposed)).map(|_| ())
}

pub async fn list_quotas(service: &Service) -> Result<v1::DescribeQuotasResponse, ServeError> {
    let image = service.newest_image().await?;
    let quotas = image.quotas.iter().map(|(entity, limits)| {
        let (user, default_user) = wire_name(entity.user.as_ref());
        let (client_id, default_client_id) = wire_name(entity.client_id.as_ref());
        let limits = limits.iter().map(|(key, limit)| (key.to_string(), *limit)).collect();
        v1::Quota { user, default_user, client_id, default_client_id, limits }
    });
    Ok(v1::DescribeQuotasResponse { error: None, quotas: quotas.collect() })
}

pub async fn alter_quota(caller: &Caller, request: v1::AlterQuotaRequest) -> Result<(), ServeError> {
    let quota = request.quota.unwrap_or_default();
    let entity = QuotaEntity {
        user: name(quota.user, quota.default_user),
        client_id: name(quota.client_id, quota.default_client_id),
    };
    let mut changes = BTreeMap::new();
    for (key, limit) in quota.limits {
        changes.insert(key.into(), Some(limit));
    }
    // A removal overrides the limit that the SDK sends with it for older nodes.
    for key in request.remove {
        changes.insert(key.into(), None);
    }
    caller.alter_quotas(entity, changes, false).await
}

fn wire_name(name: Option<&QuotaName>) -> (Option<String>, bool) {
    match name {
        None => (None, false),
        Some(QuotaName::Default) => (None, true),
        Some(QuotaName::Named(name)) => (Some(name.to_string()), false),
    }
}

fn name(name: Option<String>, default: bool) -> Option<QuotaName> {
    if default { Some(QuotaName::Default) } else { name.map(|name| QuotaName::Named(name.into())) }
}
