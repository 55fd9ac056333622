//! The auditor is a client that requests the cluster's health reports: the verdict, `can-stop` and the doctor. It runs
//! in the admin client's process, which no planned fault kills.
//!
//! Runs with links or applications have no auditor.

use crate::history::EventKind;
use crate::invariants::i58_true_findings::Finding;
use crate::world::ClientWorld;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, StopCheck};
use tokio::time::{sleep, timeout};

/// Pause between two verdicts.
const VERDICT_PAUSE: Duration = Duration::from_secs(2);
/// Interval at which an idle auditor looks for work.
const IDLE_PAUSE: Duration = Duration::from_millis(100);
/// Time limit for one call.
pub const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    CanStopNode(u64),
    CanStopRack(String),
    Diagnose,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    MayStop,
    MustNotStop(String),
    Findings(Vec<Finding>),
    Failed(String),
}

/// The harness's side of the auditor. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Auditor(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_polling: bool,
    question: Option<Question>,
    response: Option<Response>,
}

impl Auditor {
    /// Starts or ends the regular requests for the verdict, whose results go into the history.
    pub fn poll_verdict(&self, is_polling: bool) {
        self.0.lock().is_polling = is_polling;
    }

    /// Submits a question. The previous one must have its response.
    pub fn ask(&self, question: Question) {
        self.0.lock().question = Some(question);
    }

    pub fn take_response(&self) -> Option<Response> {
        self.0.lock().response.take()
    }

    /// Runs until its process ends.
    pub async fn run(&self, world: &ClientWorld, bootstrap: &str) {
        let client = world.sdk(bootstrap).build().expect("the options are usable");
        let admin = client.admin();
        futures::future::join(self.record_verdicts(world, &admin), self.respond(world, &admin)).await;
    }

    async fn record_verdicts(&self, world: &ClientWorld, admin: &Admin) {
        loop {
            if !self.0.lock().is_polling {
                sleep(IDLE_PAUSE).await;
                continue;
            }
            let asked_us = world.recorder.now_us();
            let problem = match timeout(PATIENCE, admin.verdict()).await {
                Ok(Ok(verdict)) if verdict.is_healthy() => None,
                Ok(Ok(verdict)) => Some(verdict.reasons().join(", ")),
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("no response within {PATIENCE:?}")),
            };
            world.recorder.record(&world.name, EventKind::Verdict { asked_us, problem });
            sleep(VERDICT_PAUSE).await;
        }
    }

    async fn respond(&self, world: &ClientWorld, admin: &Admin) {
        loop {
            let question = self.0.lock().question.take();
            let Some(question) = question else {
                sleep(IDLE_PAUSE).await;
                continue;
            };
            let response = match timeout(PATIENCE, call(admin, &question)).await {
                Ok(Ok(response)) => response,
                Ok(Err(error)) => Response::Failed(error.to_string()),
                Err(_) => Response::Failed(format!("no response within {PATIENCE:?}")),
            };
            world.recorder.note(&world.name, format_args!("{question:?}: {response:?}"));
            self.0.lock().response = Some(response);
        }
    }
}

async fn call(admin: &Admin, question: &Question) -> strandline_client::Result<Response> {
    match question {
        Question::CanStopNode(node) => Ok(stop_response(&admin.can_stop(*node).await?)),
        Question::CanStopRack(rack) => Ok(stop_response(&admin.can_stop_rack(rack).await?)),
        Question::Diagnose => {
            let findings = admin.diagnose().await?.findings.into_iter();
            let findings = findings.map(|it| Finding { kind: it.kind.name, nodes: it.nodes, what: it.what });
            Ok(Response::Findings(findings.collect()))
        }
    }
}

fn stop_response(check: &StopCheck) -> Response {
    if check.is_harmless() { Response::MayStop } else { Response::MustNotStop(format!("{check:?}")) }
}
