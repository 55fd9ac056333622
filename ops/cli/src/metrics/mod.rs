//! The metrics of this process and of its node, and the page that documents all metrics.

pub mod process;

pub use process::ProcessMetrics;

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::table;
use futures::future::BoxFuture;
use serde_json::json;
use std::sync::{Arc, OnceLock};
use strandline_metrics::{Metric, Page, Source, markdown};
use strandline_node::inspect::Inspect;
use strandline_node::metrics::NodeMetrics;

/// Metrics of the node that runs in this process; empty until it has started.
#[derive(Clone, Debug, Default)]
pub struct StartedNode(Arc<OnceLock<NodeMetrics>>);

impl StartedNode {
    /// Returns the callback for the start of the node. At most `limit` topics, partitions and groups get series.
    pub fn start(&self, limit: usize) -> impl FnOnce(Inspect) + Send + use<> {
        let slot = self.0.clone();
        move |node| {
            // A process runs one node, once.
            let _ = slot.set(node.metrics(limit));
        }
    }
}

impl Source for StartedNode {
    fn gather(&self, page: &mut Page) {
        if let Some(node) = self.0.get() {
            node.gather(page);
        }
    }

    fn gather_from_logs<'a>(&'a self, page: &'a mut Page) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(node) = self.0.get() {
                node.gather_from_logs(page).await;
            }
        })
    }
}

/// All metrics, with the heading and introduction of their section.
const SECTIONS: &[(&str, &str, &[&[&Metric]])] = &[
    ("Nodes", "Served by nodes with `listen.http`.", &[strandline_node::metrics::METRICS]),
    (
        "Gateways",
        "Served by nodes with `listen.http` and by `strandline gateway`.",
        &[strandline_gateway::metrics::METRICS, crate::pipeline::METRICS],
    ),
    ("Processes", "Served by nodes and gateways, on Linux.", &[process::METRICS]),
];

/// Content of `ops/docs/reference/metrics.md`. A test compares the file with it; `cargo xtask fix` rewrites the file.
pub fn page() -> String {
    let mut page = String::from(include_str!("page.md"));
    for (name, introduction, metrics) in SECTIONS {
        page += &format!("\n## {name}\n\n{introduction}\n\n{}", markdown(&metrics.concat()));
    }
    page
}

/// Lists metrics whose name contains `name`.
pub fn list(name: &str, out: Output) -> Result<(), Failure> {
    let all = SECTIONS.iter().flat_map(|(_, _, tables)| tables.iter().copied().flatten());
    let found: Vec<&&Metric> = all.filter(|metric| metric.name.contains(name)).collect();
    if found.is_empty() {
        return Err(Failure::new(Exit::NotFound, format_args!("no metric has `{name}` in its name")));
    }
    let document = |metric: &&&Metric| json!({ "name": metric.name, "kind": metric.kind.name(), "labels": metric.labels, "help": metric.help });
    let documents: Vec<_> = found.iter().map(document).collect();
    out.show(&documents, || {
        let row = |metric: &&Metric| {
            [
                metric.name.to_owned(),
                metric.kind.name().to_owned(),
                metric.labels.join(", "),
                metric.help.to_owned(),
            ]
        };
        table(["metric", "kind", "labels", "meaning"], found.iter().map(|metric| row(metric)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use strandline_metrics::Kind;

    fn all() -> impl Iterator<Item = &'static &'static Metric> {
        SECTIONS.iter().flat_map(|(_, _, tables)| tables.iter().copied().flatten())
    }

    #[test]
    fn the_page_of_metrics_is_up_to_date() {
        assert_eq!(include_str!("../../../docs/reference/metrics.md"), page(), "run `cargo xtask fix`");
    }

    #[test]
    fn names_follow_the_conventions_and_are_unique() {
        let mut seen = BTreeSet::new();
        for Metric { name, kind, labels, help } in all().copied() {
            assert!(seen.insert(name), "{name} occurs twice");
            assert!(name.starts_with("strandline_") || name.starts_with("process_"), "{name}");
            assert_eq!(name.ends_with("_total"), *kind == Kind::Counter, "{name}");
            let plain = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
            assert!(plain(name) && labels.iter().all(|label| plain(label)), "{name}");
            assert!(
                !["_ms", "_millis", "_micros", "_kb", "_mb"].iter().any(|unit| name.contains(unit)),
                "{name}"
            );
            assert!(!help.is_empty() && !help.ends_with('.') && !help.contains('\n'), "{name}: {help}");
        }
    }

    #[test]
    fn the_process_serves_exactly_the_documented_metrics() {
        let page = Page::of([&ProcessMetrics as &dyn Source]);
        let shown: BTreeSet<_> = page.names().collect();
        assert_eq!(shown, process::METRICS.iter().map(|metric| metric.name).collect());
    }
}
