//! `strandline cluster doctor`.

use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::{Value, json};
use strandline_client::{Admin, Diagnosis, FINDING_KINDS, Finding, FindingGroup, Urgency};

/// Width to which the text is wrapped.
const WIDTH: usize = 100;
const INDENT: &str = "          ";
/// Starts of the first line of an effect, and of its further lines.
const EFFECT_MARK: &str = "          - ";
const EFFECT_INDENT: &str = "            ";

/// Say what is wrong with the cluster and what to do, most urgent first
///
/// Examines replicas, leaders, disks, clocks, open files, certificates, versions, configuration, advertised addresses,
/// the metadata quorum, racks and consumer groups. It changes nothing. Each cause is listed once, with its effects below
/// it. With --json, effects are findings too, and name their cause in `effect_of`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster doctor
    strandline cluster doctor --json | jq -r '.findings[].what'
    strandline cluster doctor --ignore open-to-strangers --ignore group-without-members

--ignore removes only the named kind, and its effects are then shown on their own. As exceptions, node-down \
also removes rack-down, and advertised-address-wrong also removes addresses-unreachable.

Exit codes, for monitoring:
    0  nothing is wrong, or there are only notices
    4  no node responded
    8  warnings: everything works, but the next failure may stop something
    9  critical: clients fail, or records are at risk

Each finding has a section in the manual's page operate/troubleshooting.")]
pub struct DoctorArgs {
    /// Leave out findings of this kind, such as open-to-strangers; may be repeated
    #[arg(long, value_name = "KIND", value_parser = kind)]
    ignore: Vec<String>,
}

fn kind(name: &str) -> Result<String, String> {
    if FINDING_KINDS.iter().any(|kind| kind.name == name) {
        return Ok(name.to_owned());
    }
    let names: Vec<&str> = FINDING_KINDS.iter().map(|kind| kind.name).collect();
    Err(format!("there is no such kind of finding; the kinds are {}", names.join(", ")))
}

/// Whether `--ignore` covers a kind of finding. Some kinds were split off an earlier one, whose name still covers them.
fn is_ignored(kind: &str, ignored: &[String]) -> bool {
    let earlier = match kind {
        "rack-down" => "node-down",
        "addresses-unreachable" => "advertised-address-wrong",
        _ => kind,
    };
    ignored.iter().any(|name| name == kind || name == earlier)
}

pub async fn run(args: &DoctorArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let mut diagnosis = admin.diagnose().await?;
    diagnosis.findings.retain(|finding| !is_ignored(finding.kind.name, &args.ignore));
    out.show(&document(&diagnosis), || page(&diagnosis))?;
    let exit = match diagnosis.urgency() {
        Some(Urgency::Critical) => Exit::Critical,
        Some(Urgency::Warning) => Exit::Warning,
        _ if diagnosis.verdict.is_uncertain() => {
            return Err(Failure::new(Exit::Warning, "parts of the cluster could not be examined"));
        }
        _ => return Ok(()),
    };
    Err(Failure::new(exit, format_args!("the cluster needs attention: {}", summary(&diagnosis))))
}

fn document(diagnosis: &Diagnosis) -> Value {
    let findings = diagnosis.findings.iter().map(|finding| {
        json!({
            "urgency": finding.kind.urgency.to_string(), "kind": finding.kind.name, "title": finding.kind.title,
            "what": finding.what, "cure": finding.cure, "nodes": finding.nodes,
            "effect_of": finding.effect_of.as_ref().map(|cause| json!({ "kind": cause.kind.name, "nodes": cause.nodes })),
        })
    });
    json!({
        "urgency": diagnosis.urgency().map(|urgency| urgency.to_string()),
        "findings": findings.collect::<Vec<_>>(), "not_examined": diagnosis.skipped,
    })
}

/// Formats `1 critical finding, 2 warnings`.
fn summary(diagnosis: &Diagnosis) -> String {
    let kinds =
        [(Urgency::Critical, "critical finding"), (Urgency::Warning, "warning"), (Urgency::Notice, "notice")];
    let groups = diagnosis.by_cause();
    let count = |urgency| groups.iter().filter(|group| group.urgency() == urgency).count();
    let counts = kinds.iter().filter_map(|(urgency, name)| match count(*urgency) {
        0 => None,
        1 => Some(format!("1 {name}")),
        more => Some(format!("{more} {name}s")),
    });
    counts.collect::<Vec<_>>().join(", ")
}

fn page(diagnosis: &Diagnosis) -> String {
    let mut text: String = diagnosis.by_cause().iter().map(entry).collect();
    for part in &diagnosis.skipped {
        text += &format!("Not examined: {part}\n");
    }
    match (diagnosis.findings.is_empty(), diagnosis.skipped.is_empty()) {
        (true, true) if diagnosis.nodes.len() == 1 => "nothing is wrong with the node\n".to_owned(),
        (true, true) => format!("nothing is wrong with the {} nodes\n", diagnosis.nodes.len()),
        (true, false) => format!("nothing else is wrong\n{text}"),
        (false, _) => text,
    }
}

fn entry(group: &FindingGroup<'_>) -> String {
    let cause = group.cause;
    let mut text = format!("{:<8}  {}\n", group.urgency().to_string().to_uppercase(), cause.kind.title);
    text += &wrapped(&sentence(&cause.what), INDENT);
    text += &cure(cause, INDENT);
    for effect in &group.effects {
        let lines = wrapped(&format!("{}: {}.", effect.kind.title, effect.what), EFFECT_INDENT);
        text += &lines.replacen(EFFECT_INDENT, EFFECT_MARK, 1);
        // While clients fail, there may be a quicker way out than to cure the cause.
        if effect.kind.urgency == Urgency::Critical {
            text += &cure(effect, EFFECT_INDENT);
        }
    }
    text + "\n"
}

fn cure(finding: &Finding, indent: &str) -> String {
    wrapped(&format!("→ {}", sentence(&finding.cure)), indent)
}

/// Begins with a capital letter and ends with a full stop.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first: String = letters.next().map(|letter| letter.to_uppercase().collect()).unwrap_or_default();
    let end = if text.ends_with(['.', '!', '?']) { "" } else { "." };
    format!("{first}{}{end}", letters.as_str())
}

fn wrapped(text: &str, indent: &str) -> String {
    let mut lines = String::new();
    let mut line = String::new();
    // A command stays in one line, so that it can be pasted.
    let mut is_command = false;
    let words = text.split(|c: char| {
        is_command ^= c == '`';
        c.is_whitespace() && !is_command
    });
    for word in words.filter(|word| !word.is_empty()) {
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > WIDTH - indent.len() {
            lines += &format!("{indent}{line}\n");
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line += word;
    }
    lines + &format!("{indent}{line}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_sentences_of_readable_width() {
        let text = wrapped(&sentence(&"word ".repeat(40)), INDENT);
        assert!(text.lines().count() == 3 && text.lines().all(|line| line.len() <= WIDTH), "{text}");
        assert!(text.starts_with("          Word word"));
        assert_eq!(sentence("/data is full"), "/data is full.");
        assert_eq!(sentence("wait."), "Wait.");
        let command = "`strandline group delete 'old team'`";
        assert!((0..30).all(|words| wrapped(&("word ".repeat(words) + command), INDENT).contains(command)));
    }

    #[test]
    fn ignoring_stopped_nodes_also_ignores_their_rack_but_not_their_effects() {
        let nodes = [kind("node-down").unwrap()];
        let racks = [kind("rack-down").unwrap()];
        assert!(is_ignored("node-down", &nodes));
        assert!(is_ignored("rack-down", &nodes));
        assert!(!is_ignored("partitions-without-leader", &nodes));
        assert!(!is_ignored("node-down", &racks));
    }

    #[test]
    fn unknown_kinds_are_refused_with_the_known_ones() {
        assert_eq!(kind("disk-full"), Ok("disk-full".to_owned()));
        assert!(kind("disk").unwrap_err().contains("disk-full"));
    }
}
