//! `strandline ingest resubmit`: sends rejected events through the current rules again.

use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped};
use serde_json::json;
use strandline_ingest::normalise::{EventId, bound};
use strandline_ingest::resubmit::{Counts, Outcome, Scan, ScanError, Selection};
use strandline_ingest::tenant::Tenant;

/// Most events whose reason is shown, of those that are still rejected and of those that failed.
const MAX_SHOWN: u64 = 20;

/// Send rejected events and records through the current rules again
///
/// An event gets the identity and time of its first arrival, and a record is written to its topic. Each counts or is
/// written once, however often it is resubmitted. Exits with 0 unless one of them could not be tried or written.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline ingest resubmit --all
    strandline ingest resubmit --all --tenant acme --client shop --from 2024-01-15

Reads ingest.rejected and ingest.events from their beginning, or from --from. Needs Read on these
topics and on ingest.rules; Create, Read and Write on ingest.resubmitted; and Write on the topics to
which it writes.")]
pub struct ResubmitArgs {
    /// Ids of rejected events, as GET /api/events?status=rejected shows them
    #[arg(value_name = "ID", value_parser = id, required_unless_present = "all")]
    ids: Vec<EventId>,
    /// Every rejected event of the tenant that the other flags select
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// The tenant of the events
    #[arg(long, default_value = "default")]
    tenant: Tenant,
    /// Only events of this client
    #[arg(long, value_name = "NAME", conflicts_with = "ids")]
    client: Option<String>,
    /// Only events that arrived on or after this day or time
    #[arg(long, value_name = "TIME", value_parser = period, conflicts_with = "ids")]
    from: Option<(i64, i64)>,
    /// Only events that arrived on or before this day or time
    #[arg(long, value_name = "TIME", value_parser = period, conflicts_with = "ids")]
    to: Option<(i64, i64)>,
}

fn id(text: &str) -> Result<EventId, &'static str> {
    EventId::parse(text).ok_or("the id of an event has 64 hexadecimal digits")
}

fn period(text: &str) -> Result<(i64, i64), String> {
    bound(text).map_err(|why| format!("it {why}"))
}

fn failure(error: ScanError) -> Failure {
    match error {
        ScanError::Cluster(error) => error.into(),
        ScanError::Unavailable(why) => Failure::new(Exit::Failure, why),
    }
}

pub async fn run(args: ResubmitArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let selection = Selection {
        tenant: args.tenant,
        ids: args.ids.into_iter().collect(),
        client: args.client,
        from_ms: args.from.map(|(first, _)| first),
        to_ms: args.to.map(|(_, next)| next),
    };
    let mut scan = Scan::begin(connect(global).await?, selection).await.map_err(failure)?;
    let mut counts = Counts::default();
    let mut shown = Vec::new();
    let mut add = |id: EventId, outcome: Outcome| {
        counts.add(&outcome);
        match outcome {
            Outcome::Rejected(_) if counts.rejected <= MAX_SHOWN => shown.push((id, outcome)),
            Outcome::Failed(_) if counts.failed <= MAX_SHOWN => shown.push((id, outcome)),
            _ => {}
        }
    };
    while let Some(outcomes) = scan.step().await.map_err(failure)? {
        outcomes.into_iter().for_each(|(id, outcome)| add(id, outcome));
    }
    for id in scan.missing() {
        add(*id, Outcome::Failed("the log has no such rejected event of the tenant".into()));
    }
    let Counts { resubmitted, already, rejected, failed } = counts;
    let results: Vec<_> = shown
        .iter()
        .map(|(id, outcome)| json!({ "id": id, "status": outcome.name(), "reason": outcome.reason() }))
        .collect();
    let document = json!({ "resubmitted": resubmitted, "already": already, "rejected": rejected, "failed": failed, "results": results });
    out.show(&document, || {
        let [resubmitted, already, rejected, failed] = [resubmitted, already, rejected, failed].map(grouped);
        let lines = shown.iter().map(|(id, outcome)| {
            let reason = outcome.reason().unwrap_or_default().replace(char::is_control, " ");
            format!("{id} {}: {reason}\n", outcome.name())
        });
        let lines: String = lines.collect();
        format!("{lines}{resubmitted} resubmitted, {already} already written, {rejected} still rejected, {failed} failed")
    })?;
    match failed {
        0 => Ok(()),
        _ => Err(Failure::new(Exit::Failure, "not every event was resubmitted; another attempt is harmless")),
    }
}
