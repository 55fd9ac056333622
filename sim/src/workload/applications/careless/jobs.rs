//! Two workers of a queue wait for one job. The first gives up its call, and the job must reach the second (I65, I66).

use super::cancellation::{Cancellation, maybe_cancel};
use super::{MAIL, Round};
use crate::history::Attempt;
use crate::invariants::i66_dropped_calls;
use crate::workload::produce::attempt_of;
use futures::future::join;
use strandline_client::{Job, Result};

const GROUP: &str = "careless-senders";
const JOBS_PER_ROUND: usize = 3;

/// How the first worker gives up its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstWorker {
    Cancels,
    Idles,
}

pub async fn run(round: &mut Round<'_>, first_worker: FirstWorker) -> Result<()> {
    let client = round.process.client.clone();
    let producer = client.producer().build()?;
    let mut first = client.queue(MAIL, GROUP).await?;
    let mut second = client.queue(MAIL, GROUP).await?;
    for _ in 0..JOBS_PER_ROUND {
        let (attempt, record) = round.record(MAIL, 40);
        let mut call = Box::pin(first.next());
        let cancellation = Cancellation::draw(&mut round.process.rng);
        let (received, sent) = join(cancellation.poll(call.as_mut()), producer.send_and_wait(record)).await;
        sent?;
        let neighbour = match first_worker {
            FirstWorker::Idles => "an idle Queue::next",
            FirstWorker::Cancels => {
                drop(call);
                "a cancelled Queue::next"
            }
        };
        let mut job = received.transpose()?.flatten();
        // Faults may have left jobs of earlier rounds.
        while accept(round, job, attempt).await != Some(attempt) {
            let next = async || second.next().await;
            let Some(next) = round.expect_service("next of another queue", neighbour, next).await else {
                return Ok(());
            };
            job = next;
        }
    }
    Ok(())
}

/// Accepts the job if there is one, and returns its attempt. `newest` is the attempt that was sent last.
async fn accept(round: &mut Round<'_>, job: Option<Job>, newest: Attempt) -> Option<Attempt> {
    let job = job?;
    let attempt = job.record().value.as_deref().and_then(attempt_of)?;
    round.oracle.judge(i66_dropped_calls::job(round.lasting_health(), attempt, job.deliveries(), newest));
    let accepted = maybe_cancel(&mut round.process.rng, job.accept()).await;
    round.process.note(format_args!("accepts {attempt:?}: {accepted:?}"));
    Some(attempt)
}
