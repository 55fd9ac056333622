//! The output of `strandline cluster restore --dry-run`.

use crate::exit::Failure;
use crate::output::{Output, human_bytes};
use crate::table::{or_dash, table};
use serde_json::{Value, json};
use strandline_backup::{Target, TargetState};

/// Prints a row for each topic, even if the restore would be refused, and then fails as the restore would.
/// `outcome` has the summary as JSON and as text. Without a backup, the numbers of records are unknown.
pub(super) fn show(
    targets: &[Target],
    has_backup: bool,
    outcome: Result<(Value, String), Failure>,
    out: Output,
) -> Result<(), Failure> {
    let (mut document, last_line) = match &outcome {
        Ok((document, text)) => (document.clone(), format!("would restore {text}")),
        Err(failure) if targets.is_empty() => return Err(failure.clone()),
        Err(_) => (json!({}), "would restore nothing".to_owned()),
    };
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for target in targets {
        let (state, action) = match target.state {
            TargetState::Missing => ("missing", "create"),
            TargetState::Empty => ("empty", "fill"),
            TargetState::Adopted => ("has the bucket's records", "complete"),
            TargetState::Occupied(why) => (why, "refuse"),
        };
        let records = has_backup.then_some(target.records);
        let bytes = has_backup.then_some(target.bytes);
        documents.push(json!({
            "topic": target.name, "saved_topic": target.saved_name, "partitions": target.partitions,
            "records": records, "bytes": bytes, "state": state, "action": action,
        }));
        rows.push([
            target.name.clone(),
            target.partitions.to_string(),
            or_dash(records),
            or_dash(bytes.map(|bytes| human_bytes(bytes as f64))),
            state.to_owned(),
            action.to_owned(),
        ]);
    }
    document["dry_run"] = true.into();
    document["plan"] = documents.into();
    let header = ["topic", "partitions", "records", "size", "in the cluster", "action"];
    out.show(&document, || format!("{}\n{last_line}", table(header, rows)))?;
    outcome.map(drop)
}
