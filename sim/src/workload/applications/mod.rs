//! Programs that use the SDK as its manual shows. They end at the first error that the manual does not handle, and are
//! started again. An error that no retry can fix fails the run (I42).

pub mod billing;
pub(crate) mod careless;
pub mod jobs;
pub mod worker;

use super::Signal;
use crate::history::TopicSettings;
use crate::invariants::i42_applications::Applications;
use crate::run_plan::TopicPlan;
use crate::world::{ClientSoftware, ClientWorld, software};
use rand::RngExt;
use rand::rngs::StdRng;
use std::ops::Range;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Client, ConsumerBuilder, Error, ErrorKind, Result};
use tokio::time::sleep;

const RESTART_AFTER: Duration = Duration::from_secs(1);
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The settings with which a program is started.
#[derive(Clone, Debug)]
pub struct Deployment {
    pub bootstrap: String,
    pub stop: Signal,
    pub oracle: Applications,
}

/// One start of a program.
struct Process {
    world: ClientWorld,
    client: Client,
    rng: StdRng,
    stop: Signal,
    oracle: Applications,
}

impl Deployment {
    /// Runs `main` again and again, each time with a new client, until the stop.
    fn supervise(&self, main: impl AsyncFn(&mut Process) -> Result<()> + 'static) -> ClientSoftware {
        let Deployment { bootstrap, stop, oracle } = self.clone();
        software(async move |world: ClientWorld| {
            let mut has_predecessor = world.life > 1;
            while !stop.is_set() {
                let world = ClientWorld { seed: world.seed.nth(world.recorder.new_call()), ..world.clone() };
                let client = world.sdk(&bootstrap).build().expect("the options are usable");
                let rng = world.seed.fork("application").rng();
                let mut process = Process { world, client, rng, stop: stop.clone(), oracle: oracle.clone() };
                match main(&mut process).await {
                    // A late request of the predecessor may take the transactional id back.
                    Err(error) if *error.kind() == ErrorKind::Fenced && has_predecessor => {}
                    result => process.judge(result),
                }
                drop(process);
                has_predecessor = true;
                if !stop.is_set() {
                    sleep(RESTART_AFTER).await;
                }
            }
        })
    }
}

impl Process {
    fn runs(&self) -> bool {
        !self.stop.is_set()
    }

    async fn pause(&mut self, ms: Range<u64>) {
        sleep(Duration::from_millis(self.rng.random_range(ms))).await;
    }

    fn consumer(&self, group: &str) -> ConsumerBuilder {
        let builder = self.client.consumer().group(group).auto_offset_reset(AutoOffsetReset::Earliest);
        builder.session_timeout(SESSION_TIMEOUT).heartbeat_interval(SESSION_TIMEOUT / 5)
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.world.recorder.note(&self.world.name, what);
    }

    /// Writes an error into the trace, and reports it if it is final.
    fn judge(&self, result: Result<()>) {
        if let Err(error) = result {
            self.note(format_args!("{error}"));
            report_if_final(&self.oracle, &self.world.name, &error);
        }
    }
}

fn report_if_final(oracle: &Applications, client: &str, error: &Error) {
    let is_copy = error.abort_cause().unwrap_or(error).is_copied_topic();
    if !(error.is_retriable() || error.may_have_happened() || is_copy) {
        oracle.report(format!(
            "{client} follows the manual, and got the final error {:?}: {error}",
            error.kind()
        ));
    }
}

/// Accepts a commit that has met a rebalance: the next owner reads those records again.
fn unless_rebalanced(commit: Result<()>) -> Result<()> {
    commit.or_else(|error| if *error.kind() == ErrorKind::Rebalanced { Ok(()) } else { Err(error) })
}

fn topic(name: &str, partitions: i32) -> TopicPlan {
    TopicPlan {
        name: name.to_owned(),
        settings: TopicSettings::durable(partitions, 3),
        configs: vec![("segment.bytes".to_owned(), "16384".to_owned())],
        own_producer: None,
    }
}
