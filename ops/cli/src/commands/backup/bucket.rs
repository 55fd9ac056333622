//! `strandline cluster restore --from-bucket`, and the flags that lead to a bucket.

use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use serde_json::{Value, json};
use strandline_backup::{BucketReport, MissingRange};
use strandline_bucket::{BucketConfig, Credentials, Store};

const KEY_ID: &str = "STRANDLINE_REMOTE_LOG_ACCESS_KEY_ID";
const SECRET: &str = "STRANDLINE_REMOTE_LOG_SECRET_ACCESS_KEY";

// The flags and variables of a node. Not a doc comment, which would replace the command's description.
#[derive(Clone, Debug, clap::Args)]
pub struct BucketAccess {
    /// URL of the bucket's service, if it is not the cloud's own
    #[arg(long, value_name = "URL", env = "STRANDLINE_REMOTE_LOG_ENDPOINT")]
    remote_log_endpoint: Option<String>,
    /// Region of an S3 bucket
    #[arg(long, value_name = "NAME", env = "STRANDLINE_REMOTE_LOG_REGION")]
    remote_log_region: Option<String>,
    /// Source of the credentials. The default, `keys`, reads STRANDLINE_REMOTE_LOG_ACCESS_KEY_ID
    /// and STRANDLINE_REMOTE_LOG_SECRET_ACCESS_KEY
    #[arg(long, value_name = "SOURCE", env = "STRANDLINE_REMOTE_LOG_CREDENTIALS")]
    #[arg(value_parser = ["keys", "environment", "instance"])]
    remote_log_credentials: Option<String>,
}

impl BucketAccess {
    /// Prepares the access to `location`. Contacts nothing.
    pub fn open(&self, location: &str) -> Result<Store, Failure> {
        let mut config = BucketConfig { location: location.to_owned(), ..BucketConfig::default() };
        if location.contains("://") {
            (config.endpoint, config.region) =
                (self.remote_log_endpoint.clone(), self.remote_log_region.clone());
            let variable = |name| Some(std::env::var(name).ok()?.trim().to_owned());
            match self.remote_log_credentials.as_deref() {
                Some("environment") => config.credentials = Credentials::Environment,
                Some("instance") => config.credentials = Credentials::Instance,
                _ => (config.access_key_id, config.secret_access_key) = (variable(KEY_ID), variable(SECRET)),
            }
        } else if let Ok(directory) = std::fs::canonicalize(location) {
            config.location = directory.display().to_string();
        }
        Store::open(&config).map_err(|why| {
            let why = why.replace("access_key_id", KEY_ID).replace("secret_access_key", SECRET);
            let why = why.replace("credentials =", "--remote-log-credentials");
            Failure::usage(format_args!("cannot use the bucket: {why}"))
        })
    }
}

/// Returns the summary of a dry run, as JSON and as text.
pub(super) fn planned(report: &BucketReport) -> (Value, String) {
    let topics = report.topics.len();
    let document = json!({ "topics": topics, "unreadable": report.unreadable, "warnings": report.warnings });
    let mut text = format!("{} from the bucket", count(topics, "topic"));
    if !report.unreadable.is_empty() {
        text += &format!(", without the unreadable ones in {}", report.unreadable.join(", "));
    }
    (document, text)
}

/// Prints the result of a restore, and fails if it has gaps.
pub(super) fn show(report: &BucketReport, out: Output) -> Result<(), Failure> {
    let mut missing: Vec<Value> = Vec::new();
    for range @ MissingRange { partition: tp, offsets, why } in &report.missing {
        let start = offsets.start;
        let end = offsets.end;
        out.remark(&format!("warning: {range}"));
        missing.push(json!({
            "topic": &*tp.topic, "partition": tp.partition, "start": start, "end": end, "reason": why,
        }));
    }
    for path in &report.unreadable {
        out.remark(&format!("warning: the topic in {path} is left out: none of its objects is readable"));
    }
    let mut absent: Vec<Value> = Vec::new();
    for tp in &report.absent {
        out.remark(&format!("warning: {tp} is restored without records: the bucket lacks its directory"));
        absent.push(json!({ "topic": &*tp.topic, "partition": tp.partition }));
    }
    let partitions = || report.topics.iter().flat_map(|topic| &topic.partitions);
    let records: u64 = partitions().map(|partition| partition.records).sum();
    let bytes: u64 = partitions().map(|partition| partition.bytes).sum();
    let topics = report.topics.len();
    let document = json!({
        "topics": topics, "partitions": partitions().count(), "records": records, "bytes": bytes,
        "missing": missing, "absent": absent, "unreadable": report.unreadable, "warnings": report.warnings,
    });
    out.show(&document, || {
        format!("restored {} records ({}); topics: {topics}", grouped(records), human_bytes(bytes as f64))
    })?;
    match missing.len() + absent.len() + report.unreadable.len() {
        0 => Ok(()),
        gaps => {
            Err(Failure::new(Exit::Warning, format!("the restore is incomplete: {}", count(gaps, "gap")))
                .hint("the warnings name them; all other records of the bucket are restored"))
        }
    }
}
