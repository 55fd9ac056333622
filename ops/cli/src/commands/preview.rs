//! Prints the previews of [`strandline_operations::preview`].

use crate::exit::Failure;
use crate::output::Output;
use crate::table::{or_dash, table};
use serde_json::{Value, json};
use strandline_operations::preview::Preview;

/// Prints a dry run. `action` follows the word "would", and `names` has the members that name its object in JSON.
pub fn show(preview: &Preview, action: &str, names: Value, out: Output) -> Result<(), Failure> {
    out.show(&document(preview, names), || format!("would {action}\n{}", page(preview)))
}

/// Adds the members of a preview to a document.
pub fn document(preview: &Preview, mut document: Value) -> Value {
    for (name, value) in [
        ("dry_run", json!(true)),
        ("deleted_records", json!(preview.deleted)),
        ("records", json!(preview.records)),
        ("changes", json!(preview.changes)),
        ("losses", json!(preview.losses)),
        ("risks", json!(preview.risks)),
        ("notes", json!(preview.notes)),
        ("groups", json!(preview.groups)),
        ("groups_complete", json!(preview.groups_complete)),
    ] {
        document[name] = value;
    }
    document
}

pub fn page(preview: &Preview) -> String {
    let mut lines = Vec::new();
    for change in &preview.changes {
        let meaning = change.meaning.as_ref().map(|meaning| format!(" ({meaning})")).unwrap_or_default();
        let before = or_dash(change.before.as_ref());
        let after = or_dash(change.after.as_ref());
        lines.push(format!("{}: {before} → {after}{meaning}", change.name));
    }
    lines.extend(preview.losses.is_empty().then(|| "No record is deleted.".to_owned()));
    lines.extend(sentences(preview));
    if !preview.groups.is_empty() {
        let rows = preview
            .groups
            .iter()
            .map(|it| [it.group.clone(), it.state.clone(), or_dash(it.lag), or_dash(it.lost)]);
        lines.push(format!("\n{}", table(["group", "state", "unread", "deleted unread"], rows)));
    }
    lines.extend(
        (!preview.groups_complete).then(|| "Groups that are not shown may read the topic.".to_owned()),
    );
    lines.join("\n")
}

/// The losses, risks and notes.
pub fn sentences(preview: &Preview) -> impl Iterator<Item = String> {
    let notes = preview.notes.iter().map(|note| format!("note: {note}"));
    preview.losses.iter().chain(&preview.risks).cloned().chain(notes)
}

/// Returns the sentence on the risk of lowering the replicas of a partition to this number.
pub fn fewer_replicas_risk(replicas: usize) -> String {
    if replicas == 1 {
        return "With one replica, a partition stops while its node is down, and a lost disk loses its records."
            .to_owned();
    }
    format!("With only {replicas} replicas, a partition survives the loss of fewer nodes than before.")
}

/// Formats the numbers of replicas of a topic's partitions: `3`, or `1 to 3`.
pub fn replica_range(lowest: usize, highest: usize) -> String {
    if lowest == highest { lowest.to_string() } else { format!("{lowest} to {highest}") }
}
