//! Metrics of the archive. Only gateways that have one report them.

use super::Archive;
use strandline_metrics::{Metric, Page};

pub(crate) const UP: Metric = Metric::gauge(
    "strandline_ingest_archive_up",
    &[],
    "1 if the last round of archiving had no problem; absent without an archive",
);
pub(crate) const FAILURES: Metric = Metric::counter(
    "strandline_ingest_archive_failures_total",
    &[],
    "Rounds of archiving that had a problem",
);
pub(crate) const RECORDS: Metric =
    Metric::gauge("strandline_ingest_archive_records", &[], "Records in the cluster's archive");
pub(crate) const BYTES: Metric =
    Metric::gauge("strandline_ingest_archive_bytes", &[], "Size of the files in the cluster's archive");

pub(crate) fn gather(archive: &Archive, page: &mut Page) {
    if archive.location_and_format().is_none() {
        return;
    }
    let size = archive.size();
    let report = archive.report.borrow();
    page.add(&UP, &[], report.problems.is_empty());
    page.add(&FAILURES, &[], report.failed_rounds);
    page.add(&RECORDS, &[], size.records);
    page.add(&BYTES, &[], size.bytes);
}
