//! The task that keeps the data for logins current: the cluster's secret, the first password of super users, and the
//! keys that verify tokens.

use super::Access;
use crate::config::TlsListener;
use crate::env::clock::every;
use crate::env::metadata::PROPOSE_DEADLINE;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::access::CLUSTER_SECRET;
use strandline_metadata::version::ACCESS_CONTROL_SINCE;
use strandline_metadata::{Command, CredentialChange, ScramCredential, ScramMechanism};
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops. Does nothing in a cluster without logins and rules, unless its gRPC listener uses TLS:
/// the next step is to demand logins, one node after another, and then all gateways need the secret.
pub async fn keep_current(access: Arc<Access>, stopping: CancellationToken) {
    let config = &access.config;
    let has_logins = access.has_logins()
        || access.rules_apply()
        || config.super_user_password_file.is_some()
        || config.sasl_oauthbearer_jwks_endpoint_url.is_some()
        || config.uses_tls(TlsListener::Grpc);
    if !has_logins {
        return;
    }
    let mut interval = every(INTERVAL);
    let mut images = access.metadata.images();
    let mut reported = None;
    loop {
        // The secret is needed as soon as the cluster exists, so a change of the metadata also ends the wait.
        let waits_for_secret = super::login::cluster_secret(&access.metadata.image()).is_none();
        let is_due = tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            _ = interval.tick() => true,
            _ = images.changed_image(), if waits_for_secret => false,
        };
        agree_on_secret(&access).await;
        if !is_due {
            continue;
        }
        let problem = access.read_first_password().await.err();
        if problem != reported {
            if let Some(problem) = &problem {
                tracing::error!("{problem}; the users in super.users cannot authenticate with it");
            }
            reported = problem;
        }
        access.keys.refresh(&access).await;
        access.audit.flush(access.clock.now_ms());
    }
}

/// Proposes a secret if the cluster has none. The first secret that is committed stays.
async fn agree_on_secret(access: &Access) {
    let image = access.metadata.image();
    let can_have_one = image.cluster_id.is_some() && image.metadata_version >= ACCESS_CONTROL_SINCE;
    if !can_have_one || super::login::cluster_secret(&image).is_some() {
        return;
    }
    let credential = ScramCredential {
        salt: access.random::<16>()[..].into(),
        iterations: strandline_metadata::access::MIN_SCRAM_ITERATIONS,
        stored_key: access.random::<32>()[..].into(),
        server_key: access.random::<32>()[..].into(),
    };
    let change = CredentialChange {
        user: CLUSTER_SECRET.into(),
        mechanism: ScramMechanism::Sha256,
        credential: Some(credential),
    };
    let command = Command::AlterCredentials { changes: vec![change] };
    if let Err(error) = access.metadata.propose(command, PROPOSE_DEADLINE).await {
        tracing::debug!(%error, "the cluster has no secret for its nodes yet");
    }
}
