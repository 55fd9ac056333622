//! Looks for changed certificate files, and reports problems with certificates, if possible before they cause failures.

use super::NodeTls;
use super::certificate::CertificateDetails;
use super::explain::duration;
use super::files::{ReloadOutcome, ReloadingConfig};
use crate::env::Env;
use crate::env::disk_reads::DiskReads;
use crate::env::metadata::Metadata;
use crate::env::problems::Problems;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1::CertificateReport;
use tokio_util::sync::CancellationToken;

/// Interval between checks.
const CHECK: Duration = Duration::from_secs(3);
/// A certificate is reported when this much of its life is left, or a third of it if that is less.
const EXPIRES_SOON: Duration = Duration::from_secs(21 * 86_400);
/// Time for which a failed connection to another node counts as a problem.
const FAILED_LATELY: Duration = Duration::from_secs(20);

/// Runs until the node stops.
pub async fn watch(
    tls: &NodeTls,
    env: &dyn Env,
    reads: &DiskReads,
    metadata: &Metadata,
    problems: &Problems,
    stopping: &CancellationToken,
) {
    if tls.clients.is_empty() && tls.peers.is_none() {
        return;
    }
    if !tls.optional.is_empty() {
        let names: Vec<&str> = tls.optional.iter().map(|listener| listener.name()).collect();
        let text = format!(
            "{} also accept connections without TLS; once everybody uses TLS, remove tls.optional.listeners on each node",
            names.join(" and ")
        );
        problems.set("certificate:optional", text);
    }
    let mut unreachable = BTreeSet::new();
    loop {
        for (at, certificate) in tls.clients.iter().enumerate() {
            let of = if at == 0 { String::new() } else { format!(" of {}", certificate.listeners[0].name) };
            check(env, reads, problems, &format!("clients{of}"), &certificate.configs).await;
        }
        if let Some(peers) = &tls.peers {
            check(env, reads, problems, "nodes", peers).await;
        }
        report_failures(tls, metadata, problems, &mut unreachable);
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            () = tokio::time::sleep(CHECK) => {}
        }
    }
}

/// Checks the files of one certificate and its remaining lifetime.
async fn check<T: Send + Sync + 'static>(
    env: &dyn Env,
    reads: &DiskReads,
    problems: &Problems,
    role: &str,
    reloading: &Arc<ReloadingConfig<T>>,
) {
    let key = format!("certificate:{role} files");
    let reader = reloading.clone();
    match reads.run(move || reader.check()).await {
        Some(ReloadOutcome::Unchanged) => problems.clear(&key),
        Some(ReloadOutcome::Renewed) => {
            problems.clear(&key);
            let CertificateDetails { subject, valid_until_ms, .. } = reloading.details();
            let days = (valid_until_ms - env.wall_clock_ms()) / 86_400_000;
            tracing::info!(%subject, valid_for_days = days, "new connections of {role} use the renewed certificate");
        }
        Some(ReloadOutcome::Unusable(why)) => {
            let text = format!("the changed TLS files cannot be used, and the old ones stay in use: {why}");
            problems.set(&key, text);
        }
        // The node stops.
        None => return,
    }
    let key = format!("certificate:{role}");
    match remaining(&reloading.details(), env.wall_clock_ms()) {
        // The node's report has the time at which each certificate expires.
        Some(text) => problems.set_unlisted(&key, text),
        None => problems.clear(&key),
    }
}

/// Describes what is wrong with the lifetime of a certificate.
fn remaining(details: &CertificateDetails, wall_ms: i64) -> Option<String> {
    let CertificateDetails { subject, valid_from_ms, valid_until_ms } = details;
    let apart = |a: i64, b: i64| duration(Duration::from_millis(u64::try_from(a - b).unwrap_or(0)));
    if wall_ms >= *valid_until_ms {
        return Some(format!(
            "the certificate {subject} expired {} ago, and others refuse it; renew it with `strandline cert renew`, or \
             set the clock of this node if it is wrong",
            apart(wall_ms, *valid_until_ms)
        ));
    }
    if wall_ms < *valid_from_ms {
        return Some(format!(
            "the certificate {subject} becomes valid only in {}; set the clock of this node, or issue the certificate \
             again",
            apart(*valid_from_ms, wall_ms)
        ));
    }
    let soon = (EXPIRES_SOON.as_millis() as i64).min((valid_until_ms - valid_from_ms) / 3);
    (valid_until_ms - wall_ms < soon).then(|| {
        format!(
            "the certificate {subject} expires in {}; renew it with `strandline cert renew`; the node loads the new file \
             automatically",
            apart(*valid_until_ms, wall_ms)
        )
    })
}

/// Reports the nodes to which TLS fails.
fn report_failures(tls: &NodeTls, metadata: &Metadata, problems: &Problems, known: &mut BTreeSet<String>) {
    let Some(dialer) = &tls.dialer else { return };
    let image = metadata.image();
    let is_member = |address: &str| image.brokers.values().any(|broker| *broker.endpoints.peer == *address);
    // A connection without TLS stays open, so that no later failure tells of it.
    let counts = |address: &str, age| age < FAILED_LATELY || dialer.optional && is_member(address);
    let mut failing = BTreeSet::new();
    for (address, why) in dialer.failures(counts) {
        let key = format!("certificate:peer {address}");
        let text = match dialer.optional {
            true => format!("the connection to the node at {address} is not encrypted: {why}"),
            false => format!("no TLS connection to the node at {address}: {why}"),
        };
        problems.set(&key, text);
        failing.insert(key);
    }
    known.difference(&failing).for_each(|key| problems.clear(key));
    *known = failing;
}

impl NodeTls {
    /// Returns the certificate of each listener that uses TLS.
    pub(crate) fn reports(&self) -> Vec<CertificateReport> {
        let report = |listener: &str, details: CertificateDetails| CertificateReport {
            listener: listener.to_ascii_lowercase(),
            subject: details.subject.to_string(),
            expires_at_ms: details.valid_until_ms,
        };
        let mut reports = Vec::new();
        for certificate in &self.clients {
            let listeners = certificate.listeners.iter();
            reports.extend(listeners.map(|listener| report(&listener.name, certificate.configs.details())));
        }
        reports.extend(self.peers.iter().map(|peers| report("peer", peers.details())));
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_it_expires_by_a_time_that_fits_its_life() {
        const DAY: i64 = 86_400_000;
        let lives = |days: i64| CertificateDetails {
            subject: "CN=n".into(),
            valid_from_ms: 0,
            valid_until_ms: days * DAY,
        };
        let says = |days: i64, now: i64| remaining(&lives(days), now).unwrap_or_default();
        assert_eq!(says(365, 300 * DAY), "");
        assert!(says(365, 350 * DAY).contains("expires in 15 days"));
        assert_eq!(says(3, DAY), "", "a short-lived certificate is renewed late in its life");
        assert!(says(3, 3 * DAY - 3_600_000).contains("expires in 60 minutes"));
        assert!(says(3, 5 * DAY).contains("expired 2 days ago"));
        assert!(says(3, -DAY).contains("valid only in 24 hours"));
    }
}
