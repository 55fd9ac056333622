//! Prints a plan.

use super::declaration::Declaration;
use super::execute::Status;
use super::plan::Plan;
use crate::commands::preview;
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
    json!({
        "dry_run": dry_run, "matches": matches, "changes": changes, "warnings": plan.warnings, "obstacles": obstacles,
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
