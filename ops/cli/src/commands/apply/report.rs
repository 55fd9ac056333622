//! Prints a plan.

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

/// Returns the document of `--json`. `matches` says whether the cluster matches the file at the end.
pub fn json(plan: &Plan, dry_run: bool, matches: bool) -> Value {
    let mut changes = Vec::new();
    for change in &plan.changes {
        changes.push(json!({
            "action": change.action.verb(),
            "kind": change.kind,
            "name": change.name,
            "line": change.location.as_ref().map(|location| location.line),
            "details": change.details,
            "needs_yes": change.loses_records,
            "preview": change.preview.as_ref().map(|found| preview::document(found, json!({}))),
        }));
    }
    json!({ "dry_run": dry_run, "matches": matches, "changes": changes, "warnings": plan.warnings })
}

/// Prints the warnings to standard error.
pub fn print_warnings(plan: &Plan, out: Output) {
    for warning in &plan.warnings {
        out.remark(&format!("warning: {warning}"));
    }
}
