//! The output of `dev`: the table of nodes, the line that says that they are ready, and later events.

use super::addresses::Port;
use super::faults::PATH;
use super::plan::{NodePlan, Plan, address_list};
use crate::exit::Failure;
use crate::output::Output;
use crate::table::table;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Maximum events that wait for a reader. Further ones are dropped.
const EVENTS_MAX: usize = 1024;
/// Time for the last events to be printed.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

/// Prints the nodes, whose processes have these ids.
pub fn started(out: Output, plan: &Plan, pid: impl Fn(u64) -> Option<u32>) -> Result<(), Failure> {
    let nodes: Vec<Value> = plan.nodes.iter().map(|node| describe(node, pid(node.id))).collect();
    let warning = plan.warning();
    out.show(&json!({ "event": "started", "nodes": nodes, "warning": warning }), || {
        let rows = plan.nodes.iter().map(|node| {
            let [grpc, peer, kafka, http] = Port::ALL.map(|port| node.address(port));
            let pid = pid(node.id).unwrap_or_default().to_string();
            [node.id.to_string(), pid, grpc, peer, kafka, http, node.dir.display().to_string()]
        });
        let table = table(["node", "pid", "grpc", "peer", "kafka", "http", "data"], rows);
        let settings = plan.security.as_ref().map(|security| security.client_dir());
        let facts = [
            ("dashboard", Some(http_url(plan, &plan.nodes[0]))),
            ("logs", Some("log.txt in the data directory of each node".to_owned())),
            ("clients", settings.map(|dir| format!("settings in {0}; try `. {0}/env`", dir.display()))),
            ("faults", faults_url(plan).map(|url| format!("{url}; see `strandline fault --help`"))),
        ];
        let facts = facts.into_iter().filter_map(|(name, text)| Some(format!("{name:9}  {}\n", text?)));
        format!("{table}\n\n{}", facts.collect::<String>())
    })?;
    out.remark_if_unoptimized();
    if let Some(warning) = warning {
        out.remark(&format!("warning: {warning}"));
    }
    Ok(())
}

/// Prints that the members serve, with all that a test needs to use them.
pub fn ready(
    out: Output,
    plan: &Plan,
    members: &[NodePlan],
    pid: impl Fn(u64) -> Option<u32>,
    after: Duration,
) -> Result<(), Failure> {
    let bootstrap = address_list(members, Port::Grpc);
    let seconds = after.as_secs_f64();
    let document = json!({
        "event": "ready", "seconds": seconds, "bootstrap": bootstrap, "kafka": address_list(members, Port::Kafka),
        "http": members.first().map(|node| http_url(plan, node)), "faults": faults_url(plan),
        "data_dir": plan.data_dir.to_string_lossy(),
        "client_dir": plan.security.as_ref().map(|security| security.client_dir().display().to_string()),
        "nodes": members.iter().map(|node| describe(node, pid(node.id))).collect::<Vec<_>>(),
    });
    out.show(&document, || {
        let count = members.len();
        let s = if members.len() == 1 { "" } else { "s" };
        format!("ready after {seconds:.2} s: {count} node{s}, --bootstrap {bootstrap} (Ctrl-C stops)")
    })
}

fn describe(node: &NodePlan, pid: Option<u32>) -> Value {
    let [grpc, peer, kafka, http] = Port::ALL.map(|port| node.address(port));
    json!({
        "node": node.id, "pid": pid, "grpc": grpc, "peer": peer, "kafka": kafka, "http": http,
        "data_dir": node.dir.to_string_lossy(), "log": node.log().to_string_lossy(),
    })
}

fn http_url(plan: &Plan, node: &NodePlan) -> String {
    format!("{}://{}", if plan.uses_tls(Port::Http) { "https" } else { "http" }, node.address(Port::Http))
}

fn faults_url(plan: &Plan) -> Option<String> {
    plan.faults.as_ref().map(|route| format!("http://{}{PATH}", route.advertised))
}

enum Item {
    Event(Value, String),
    Flush(oneshot::Sender<()>),
}

/// Prints events on a thread of its own. A test that has its addresses reads no further, and neither a full nor a
/// closed pipe may stop its cluster.
#[derive(Clone, Debug)]
pub struct EventPrinter(mpsc::Sender<Item>);

impl EventPrinter {
    pub fn start(out: Output) -> EventPrinter {
        let (sender, mut items) = mpsc::channel(EVENTS_MAX);
        std::thread::spawn(move || {
            while let Some(item) = items.blocking_recv() {
                match item {
                    Item::Event(document, text) => drop(out.show(&document, || text)),
                    Item::Flush(done) => done.send(()).unwrap_or_default(),
                }
            }
        });
        EventPrinter(sender)
    }

    /// Prints `document` with `--json`, and `text` otherwise.
    pub fn show(&self, document: Value, text: String) {
        let _ = self.0.try_send(Item::Event(document, text));
    }

    /// Waits until all events are printed, for [`FLUSH_WITHIN`] at most.
    pub async fn flush(&self) {
        let (done, printed) = oneshot::channel();
        let _ = self.0.try_send(Item::Flush(done));
        let _ = tokio::time::timeout(FLUSH_WITHIN, printed).await;
    }
}
