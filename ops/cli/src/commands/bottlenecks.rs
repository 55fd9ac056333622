//! The part of `topic describe` and `group describe` that names the limits which hold clients back.

use crate::output::Output;
use crate::table::printable;
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::{Bottleneck, BottleneckOwner, BottleneckReport};

/// Time for the report. The rest of a description is shown without it.
const PATIENCE: Duration = Duration::from_secs(5);
/// Most bottlenecks on a page. The JSON document has all.
const SHOWN: usize = 10;

/// The bottlenecks of a topic or a group; `None` if they are not known.
pub struct Bottlenecks(Option<Vec<Bottleneck>>);

impl Bottlenecks {
    /// Waits for a report, and remarks on the parts that are missing.
    pub async fn receive(
        report: impl Future<Output = strandline_client::Result<BottleneckReport>>,
        out: Output,
    ) -> Self {
        let reason = match tokio::time::timeout(PATIENCE, report).await {
            Ok(Ok(report)) => {
                for node in report.silent_nodes {
                    out.remark(&format!("the bottlenecks of node {node} are left out: it does not respond"));
                }
                return Bottlenecks(Some(report.bottlenecks));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} s", PATIENCE.as_secs()),
        };
        out.remark(&format!("the bottlenecks are left out: {reason}"));
        Bottlenecks(None)
    }

    /// Returns the list for a JSON document, or null if it is not known.
    pub fn document(&self) -> Value {
        self.0.as_ref().map_or(Value::Null, |all| all.iter().map(document).collect())
    }

    /// Returns the section for the end of a page, which is empty without bottlenecks.
    pub fn section(&self) -> String {
        let all = self.0.as_deref().unwrap_or_default();
        if all.is_empty() {
            return String::new();
        }
        let mut section = "\n\nbottlenecks of the last minute:".to_owned();
        for bottleneck in all.iter().take(SHOWN) {
            section += &format!("\n- {}", printable(&bottleneck.to_string()));
        }
        if all.len() > SHOWN {
            section += &format!("\n--json lists {} more", all.len() - SHOWN);
        }
        section
    }
}

fn document(bottleneck: &Bottleneck) -> Value {
    let mut owner = json!({ "kind": bottleneck.owner.kind() });
    match &bottleneck.owner {
        BottleneckOwner::Client { principal, client_id, address, .. } => {
            owner["principal"] = json!(principal);
            owner["client_id"] = json!(client_id);
            owner["address"] = json!(address);
        }
        BottleneckOwner::Node(node) => owner["node"] = json!(node),
        BottleneckOwner::Transaction(id) => owner["transactional_id"] = json!(id),
        _ => {}
    }
    json!({
        "limit": bottleneck.limit, "node": bottleneck.node, "owner": owner,
        "topic": bottleneck.topic, "partition": bottleneck.partition, "group": bottleneck.group,
        "delayed": bottleneck.delayed, "refused": bottleneck.refused,
        "longest_wait_ms": bottleneck.longest_wait.as_millis() as u64,
        "quiet_ms": bottleneck.quiet_for.as_millis() as u64,
        "what": bottleneck.to_string(),
    })
}
