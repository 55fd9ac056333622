//! Prints a plan.

use super::declaration::Declaration;
use super::execute::Status;
use super::plan::Plan;
use crate::commands::preview;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::{Value, json};

/// Returns a line for each change, with its details and losses below it.
pub fn text(plan: &Plan) -> String {
    let mut lines = Vec::new();
    for change in &plan.changes {
        let mark = if change.loses_records { " (needs --yes)" } else { "" };
        lines.push(format!("{change}{mark}"));
        let page = change.preview.as_ref().map(preview::page).unwrap_or_default();
        let details = change.details.iter().map(String::as_str).chain(page.lines());
        lines.extend(details.filter(|line| !line.is_empty()).map(|line| format!("    {line}")));
    }
    lines.join("\n")
}

/// Fails unless the plan of a dry run shows that the cluster matches the file.
pub fn check_drift(plan: &Plan, file_name: &str) -> Result<(), Failure> {
    let mut differences = Vec::new();
    if !plan.changes.is_empty() {
        differences.push(format!("{} to make", count(plan.changes.len(), "change")));
    }
    if !plan.spared.is_empty() {
        differences.push(format!("{} that only --yes prunes", count(plan.spared.len(), "object")));
    }
    let message = if !differences.is_empty() {
        format!("the cluster differs from {file_name}: {}", differences.join(", and "))
    } else if !plan.obstacles.is_empty() {
        format!("the cluster may differ from {file_name}: not everything could be compared")
    } else {
        return Ok(());
    };
    Err(Failure::new(Exit::Warning, message))
}

/// Returns the last line of a run that has carried out its plan.
pub fn success(plan: &Plan, file_name: &str) -> String {
    let mut line = match plan.changes.len() {
        0 => format!("no changes: the cluster matches {file_name}"),
        made => format!("made {}: the cluster matches {file_name}", count(made, "change")),
    };
    if !plan.spared.is_empty() {
        line += &format!(", except for {} that only --yes prunes", count(plan.spared.len(), "object"));
    }
    line
}

/// Returns the document of `--json`. `statuses` has those of the changes that were tried, and `matches` says whether
/// the cluster matches the file at the end.
pub fn json(plan: &Plan, statuses: &[Status], dry_run: bool, matches: bool) -> Value {
    let mut changes = Vec::new();
    for (index, change) in plan.changes.iter().enumerate() {
        changes.push(json!({
            "status": statuses.get(index).map_or("planned", |status| status.name()),
            "action": change.action.verb(),
            "kind": change.kind,
            "name": change.name,
            "file": change.location.as_ref().map(|location| location.file()),
            "line": change.location.as_ref().map(|location| location.line),
            "details": change.details,
            "needs_yes": change.loses_records,
            "preview": change.preview.as_ref().map(|found| preview::document(found, json!({}))),
        }));
    }
    let obstacles: Vec<&String> = plan.obstacles.iter().map(|obstacle| &obstacle.message).collect();
    let spared: Vec<Value> =
        plan.spared.iter().map(|object| json!({ "kind": object.kind, "name": object.name })).collect();
    json!({
        "dry_run": dry_run, "matches": matches, "changes": changes, "warnings": plan.warnings, "obstacles": obstacles,
        "spared": spared,
    })
}

/// Prints the warnings about the files to standard error.
pub fn print_file_warnings(file: &Declaration, out: Output) {
    for warning in &file.warnings {
        out.remark(&format!("warning: {warning}"));
    }
}

/// Prints the warnings to standard error.
pub fn print_warnings(plan: &Plan, out: Output) {
    for warning in &plan.warnings {
        out.remark(&format!("warning: {warning}"));
    }
}

/// Prints the obstacles of a dry run to standard error.
pub fn print_obstacles(plan: &Plan, out: Output) {
    for obstacle in &plan.obstacles {
        out.remark(&format!("warning: a real run would be refused: {}", obstacle.message));
    }
}
