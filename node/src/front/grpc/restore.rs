//! Calls for backups: restoring records, and the quotas that a backup includes.

use super::produce::wait_for_journal;
use super::{Answer, GrpcFront, convert};
use crate::error::ServeError;
use crate::partition::ProduceCall;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::quotas::{QuotaEntity, QuotaName};
use strandline_record::{Offset, ProducerId};
use strandline_storage::BackupBatches;
use strandline_wire::v1;
use tokio::sync::oneshot;
use tonic::Response;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_TIMEOUT: Duration = Duration::from_secs(120);

impl GrpcFront {
    pub(super) async fn restore(
        &self,
        request: v1::RestoreRecordsRequest,
    ) -> Answer<v1::RestoreRecordsResponse> {
        let restored = self.append_backup(request).await;
        let error = restored.err().and_then(|error| self.error(&error));
        Ok(Response::new(v1::RestoreRecordsResponse { error }))
    }

    async fn append_backup(&self, request: v1::RestoreRecordsRequest) -> Result<(), ServeError> {
        let tp = convert::topic_partition(&request.topic_id, request.partition)?;
        let partition = self.broker.partition_or_error(tp)?;
        let _budget = self.broker.produce_budget(request.batches.len()).await;
        wait_for_journal(&self.broker).await;
        let timeout = match request.timeout_ms {
            0 => DEFAULT_TIMEOUT,
            ms => Duration::from_millis(u64::from(ms)).min(MAX_TIMEOUT),
        };
        let deadline_ms = self.context().now_ms() + timeout.as_millis() as u64;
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
        partition.restore(&backup, convert::epoch_of(request.leader_epoch), deadline_ms, call.completion(0));
        let results = result.await.map_err(|_| ServeError::Deposed)?;
        results.into_iter().next().unwrap_or(Err(ServeError::Deposed)).map(|_| ())
    }

    pub(super) async fn list_quotas(&self) -> Answer<v1::DescribeQuotasResponse> {
        if let Err(error) = self.context().metadata.linearize().await {
            return Ok(Response::new(v1::DescribeQuotasResponse {
                error: self.error(&error),
                quotas: Vec::new(),
            }));
        }
        let image = self.context().image();
        let quotas = image.quotas.iter().map(|(entity, limits)| {
            let (user, default_user) = wire_name(entity.user.as_ref());
            let (client_id, default_client_id) = wire_name(entity.client_id.as_ref());
            let limits = limits.iter().map(|(key, limit)| (key.to_string(), *limit)).collect();
            v1::Quota { user, default_user, client_id, default_client_id, limits }
        });
        Ok(Response::new(v1::DescribeQuotasResponse { error: None, quotas: quotas.collect() }))
    }

    pub(super) async fn set_quota(&self, quota: v1::Quota) -> Answer<v1::AdminResponse> {
        let entity = QuotaEntity {
            user: name(quota.user, quota.default_user),
            client_id: name(quota.client_id, quota.default_client_id),
        };
        let changes: BTreeMap<Arc<str>, Option<u64>> =
            quota.limits.into_iter().map(|(key, limit)| (key.into(), Some(limit))).collect();
        self.admin(self.controller.alter_quotas(entity, changes, false).await)
    }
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
