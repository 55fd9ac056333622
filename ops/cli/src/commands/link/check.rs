//! `strandline migrate check`.

use super::{Session, document, plural, status};
use crate::exit::{Exit, Failure};
use crate::output::human_bytes;
use crate::table::{facts, or_dash, table};
use serde_json::{Value, json};
use strandline_client::links::{LinkCheck, LinkSettings};

/// Number of topics in the table, the largest first. `--json` has all.
const TOPICS_SHOWN: usize = 20;

pub(super) async fn run(session: &Session, settings: &LinkSettings) -> Result<(), Failure> {
    let check = session.links.check(settings).await?;
    if check.unreachable.is_none() || session.out.json {
        session.out.show(&document(&check), || page(&check))?;
    }
    let lacking = check.findings.iter().filter(|finding| finding.blocks).count();
    match check.unreachable {
        Some(reason) => {
            Err(Failure::new(Exit::Unreachable, format_args!("cannot ask the old cluster: {reason}")).hint(
                "the nodes must reach the addresses of --from; for TLS and authentication, name a \
                 file with --from-config",
            ))
        }
        None if lacking > 0 => Err(Failure::new(
            Exit::Warning,
            format_args!("the migration has {}", plural(lacking, "obstacle")),
        )),
        None => Ok(()),
    }
}

fn document(check: &LinkCheck) -> Value {
    let topics = check.topics.iter().map(|topic| {
        json!({
            "topic": topic.name, "partitions": topic.partitions, "replicas": topic.replicas, "bytes": topic.bytes,
            "records": topic.records,
        })
    });
    let nodes = check.nodes.iter().map(|node| {
        json!({
            "node": node.node_id, "free_bytes": node.free_bytes, "needed_bytes": node.needed_bytes,
            "unreachable": node.unreachable,
        })
    });
    let findings = check.findings.iter().map(|finding| {
        json!({ "blocks": finding.blocks, "kind": finding.kind, "message": finding.message, "remedy": finding.remedy })
    });
    json!({
        "passes": check.passes(), "unreachable": check.unreachable, "cluster_id": check.cluster_id,
        "version": check.version, "brokers": check.brokers, "bytes": check.bytes,
        "duration_ms": check.duration.map(document::millis), "groups": check.groups,
        "access_rules": check.access_rules, "quotas": check.quotas, "topics": topics.collect::<Value>(),
        "nodes": nodes.collect::<Value>(), "findings": findings.collect::<Value>(),
    })
}

fn page(check: &LinkCheck) -> String {
    let bytes = |count: u64| human_bytes(count as f64);
    // Without the sizes of all logs, the nodes estimate no duration.
    let size = |count: u64| match (check.duration, count) {
        (Some(_), _) => bytes(count),
        (None, 0) => "unknown".to_owned(),
        (None, _) => format!("at least {}", bytes(count)),
    };
    let partitions: u64 = check.topics.iter().map(|topic| u64::from(topic.partitions)).sum();
    let others = [(check.groups, "group"), (check.access_rules, "ACL"), (check.quotas, "quota")];
    let time = match check.duration {
        None => "unknown".to_owned(),
        Some(time) if time.as_secs() < 60 => "less than a minute".to_owned(),
        Some(time) => format!("about {}", status::span(time)),
    };
    let mut total = size(check.bytes);
    if check.duration.is_some() || check.bytes > 0 {
        total += " in one replica";
    }
    let mut page = facts([
        (
            "there",
            format!(
                "Kafka protocol {}, {} (cluster {})",
                check.version,
                plural(check.brokers, "broker"),
                check.cluster_id
            ),
        ),
        ("topics", format!("{} with {}", check.topics.len(), plural(partitions, "partition"))),
        ("size", total),
        ("also", others.map(|(count, noun)| plural(count, noun)).join(", ")),
        ("time", time),
    ]);
    let mut topics: Vec<_> = check.topics.iter().collect();
    topics.sort_by_key(|topic| std::cmp::Reverse(topic.bytes));
    if !topics.is_empty() {
        let rows = topics.iter().take(TOPICS_SHOWN).map(|topic| {
            let [partitions, replicas] = [topic.partitions, topic.replicas].map(|count| count.to_string());
            [topic.name.clone(), partitions, replicas, topic.records.to_string(), size(topic.bytes)]
        });
        page += &format!("\n{}\n", table(["topic", "partitions", "replicas", "records", "size"], rows));
    }
    if topics.len() > TOPICS_SHOWN {
        page +=
            &format!("and {}, which --json shows\n", plural(topics.len() - TOPICS_SHOWN, "smaller topic"));
    }
    let rows = check.nodes.iter().map(|node| {
        let reached = (check.brokers as usize).saturating_sub(node.unreachable.len());
        let reached = format!("{reached} of {}", check.brokers);
        [node.node_id.to_string(), size(node.needed_bytes), or_dash(node.free_bytes.map(bytes)), reached]
    });
    page += &format!("\n{}\n\n", table(["node", "needs", "free", "brokers reached"], rows));
    for finding in &check.findings {
        page += &format!("{}: {}\n", if finding.blocks { "lacking" } else { "note" }, finding.message);
        if !finding.remedy.is_empty() {
            page += &format!("  → {}\n", finding.remedy);
        }
    }
    if check.passes() {
        page += "nothing is in the way\n";
    }
    page
}
