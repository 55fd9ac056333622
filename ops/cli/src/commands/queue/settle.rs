//! `strandline queue accept`, `reject` and `run`: an operator's decision about one job.

use super::describe::{job_document, job_state};
use super::existing;
use super::name::{QueueName, one_topic};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use strandline_client::queue::JobAction;
use strandline_client::{Admin, TopicPartition};
use strandline_operations::queues::{dead_letter_topic, own_settings};

#[derive(Debug, clap::Args)]
pub struct JobArgs {
    #[command(flatten)]
    name: QueueName,
    /// Partition of the job
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partition: i32,
    /// Offset of the job
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    offset: i64,
    /// Show the state of the job, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: JobArgs, action: JobAction, admin: &Admin, out: Output) -> Result<(), Failure> {
    let JobArgs { name, partition, offset, dry_run } = args;
    let (topic, group) = name.parts()?;
    let queue = existing(admin, group).await?;
    let topic = one_topic(topic, &queue)?;
    let tp = TopicPartition::new(topic, partition);
    if queue.partitions.iter().all(|it| it.partition != tp) {
        let hint = "`strandline queue describe GROUP` shows its partitions";
        return Err(Failure::new(Exit::NotFound, format!("group {group} does not read {tp}")).hint(hint));
    }
    let (verb, done) = match action {
        JobAction::Accept => ("accept", "accepted"),
        JobAction::Reject(_) => ("reject", "rejected"),
        _ => ("run", "made available"),
    };
    let job = if dry_run {
        admin.preview_settle_job(group, &tp, offset, action).await?
    } else {
        admin.settle_job(group, &tp, offset, action).await?
    };
    let document = json!({
        "topic": topic, "group": group, "partition": partition, "offset": offset, "action": verb,
        "before": job_document(&job), "dry_run": dry_run,
    });
    let (what, is) = if dry_run { (format!("would {verb}"), "is") } else { (done.to_owned(), "was") };
    out.show(&document, || {
        format!("{what} 1 job: offset {offset} of {tp}, whose state {is} {}", job_state(&job))
    })?;
    if job.state == "locked" {
        out.remark("this does not stop the worker that has the job");
    }
    if verb == "reject"
        && let Ok(settings) = own_settings(admin, group).await
        && dead_letter_topic(&settings).is_none()
    {
        out.remark(&format!("group {group} has no dead-letter topic, so the job gets no letter"));
    }
    Ok(())
}
