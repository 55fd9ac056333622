//! Controls the demonstration of a gateway: requests start, change and stop it, and at most one runs at a
//! time.

use super::{DEFAULT_RATE, Demo, Holder, Plan, RATES, Report, StartError, State, lease};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, Error};
use utoipa::ToSchema;

/// Default and maximum duration in minutes, so that a forgotten demonstration does not fill a disk.
const DEFAULT_MINUTES: u32 = 15;
const MOST_MINUTES: u32 = 120;
/// Time for which the status waits to learn whether a demonstration runs elsewhere. It is short, so that the
/// last figures are shown during an outage.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to start or change the demonstration. Absent members remain unchanged, or have their default.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schema(as = DemoAsk)]
pub(crate) struct DemoRequest {
    /// Whether it should run; true by default.
    #[serde(default = "yes")]
    pub(crate) running: bool,
    /// Payments per minute; 100 000 by default.
    #[schema(minimum = 10_000, maximum = 1_000_000)]
    rate_per_minute: Option<u32>,
    /// Minutes from now after which it stops automatically; 15 by default.
    #[schema(minimum = 1, maximum = 120)]
    minutes: Option<u32>,
}

fn yes() -> bool {
    true
}

/// State of the cluster's demonstration, as seen by this gateway.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DemoStatus)]
pub(crate) struct Status {
    state: State,
    /// Whether it can be started here: the gateway needs `http.demo.enable`, or development mode.
    allowed: bool,
    min_rate_per_minute: u32,
    max_rate_per_minute: u32,
    /// The gateway that runs it, if it is not this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    elsewhere: Option<Holder>,
    /// True if the cluster did not say in time whether another gateway runs a demonstration. `state` then
    /// describes only this gateway.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    elsewhere_unknown: bool,
    /// The demonstration that this gateway controls, or the last one. All nodes of `strandline dev` control the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    here: Option<Report>,
}

/// Why a request was refused.
#[derive(Debug)]
pub(crate) enum ControlError {
    Invalid(String),
    Start(StartError),
    /// The gateway is shutting down.
    Closed,
}

/// The demonstration of one gateway.
#[derive(Debug)]
pub(crate) struct Control {
    by: String,
    allowed: bool,
    slot: Arc<Mutex<Slot>>,
    /// Held while a demonstration starts, so that a concurrent stop applies to it.
    start: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Slot {
    demo: Option<Demo>,
    starting: bool,
    closed: bool,
}

impl Control {
    /// `by` is the name of this gateway for others.
    pub(crate) fn new(by: &str, allowed: bool) -> Control {
        Control { by: by.to_owned(), allowed, slot: Arc::default(), start: Arc::default() }
    }

    pub(crate) fn is_allowed(&self) -> bool {
        self.allowed
    }

    /// The current state. Queries the cluster only if none runs here.
    pub(crate) async fn status(&self, client: &Client) -> Result<Status, Error> {
        let (here, starting) = {
            let slot = self.slot.lock();
            (slot.demo.as_ref().map(Demo::report), slot.starting)
        };
        let mut state = match &here {
            _ if starting => State::Starting,
            Some(report) => report.state,
            None => State::Stopped,
        };
        let mut elsewhere = None;
        let mut elsewhere_unknown = false;
        if state == State::Stopped {
            match tokio::time::timeout(LOOKUP_TIMEOUT, lease::holder(client)).await {
                Ok(Ok(holder)) => elsewhere = holder,
                Ok(Err(error)) if !error.is_retriable() => return Err(error),
                Ok(Err(_)) | Err(_) => elsewhere_unknown = true,
            }
            if elsewhere.is_some() {
                state = State::Elsewhere;
            }
        }
        Ok(Status {
            state,
            allowed: self.allowed,
            min_rate_per_minute: *RATES.start(),
            max_rate_per_minute: *RATES.end(),
            elsewhere,
            elsewhere_unknown,
            here,
        })
    }

    /// Starts a demonstration, or changes the running one.
    pub(crate) async fn run(&self, client: &Client, request: &DemoRequest) -> Result<(), ControlError> {
        if let Some(rate) = request.rate_per_minute.filter(|rate| !RATES.contains(rate)) {
            return Err(ControlError::Start(StartError::Rate(rate)));
        }
        if let Some(minutes) = request.minutes.filter(|minutes| !(1..=MOST_MINUTES).contains(minutes)) {
            return Err(ControlError::Invalid(format!(
                "minutes: {minutes} must be from 1 to {MOST_MINUTES}"
            )));
        }
        let minutes = |minutes: u32| Duration::from_secs(60 * u64::from(minutes));
        loop {
            let ending = {
                let mut slot = self.slot.lock();
                match slot.demo.clone().filter(|demo| !demo.has_ended()) {
                    _ if slot.closed => return Err(ControlError::Closed),
                    // The first request determines the settings; later ones can change them.
                    _ if slot.starting => return Ok(()),
                    Some(demo) if demo.report().state == State::Running => {
                        if let Some(rate) = request.rate_per_minute {
                            demo.set_rate(rate);
                        }
                        if let Some(more) = request.minutes {
                            demo.set_limit(minutes(more));
                        }
                        return Ok(());
                    }
                    Some(demo) => demo,
                    None => {
                        slot.starting = true;
                        break;
                    }
                }
            };
            ending.ended().await;
        }
        let plan = Plan {
            rate_per_minute: request.rate_per_minute.unwrap_or(DEFAULT_RATE),
            limit: Some(minutes(request.minutes.unwrap_or(DEFAULT_MINUTES))),
            groups: true,
            by: self.by.clone(),
        };
        // Runs in a task, so that it completes even if the client disconnects.
        let starting = tokio::spawn(start(self.start.clone(), self.slot.clone(), client.clone(), plan));
        starting.await.unwrap_or(Err(ControlError::Closed))
    }

    /// Stops the demonstration of this gateway and waits for its end. Returns false if none is running.
    pub(crate) async fn stop(&self) -> bool {
        let _none_starts = self.start.lock().await;
        let demo = self.slot.lock().demo.clone().filter(|demo| !demo.has_ended());
        let Some(demo) = demo else { return false };
        demo.stop();
        demo.ended().await;
        true
    }

    /// Stops the demonstration for good, because the gateway is shutting down.
    pub(crate) async fn close(&self) {
        self.slot.lock().closed = true;
        self.stop().await;
    }
}

async fn start(
    one: Arc<tokio::sync::Mutex<()>>,
    slot: Arc<Mutex<Slot>>,
    client: Client,
    plan: Plan,
) -> Result<(), ControlError> {
    let _one = one.lock().await;
    let started = Demo::start(client, plan).await;
    let mut slot = slot.lock();
    slot.starting = false;
    let demo = started.map_err(ControlError::Start)?;
    if slot.closed {
        demo.stop();
        return Err(ControlError::Closed);
    }
    slot.demo = Some(demo);
    Ok(())
}
