//! Random walks of a small cluster: four brokers and one partition with the real `Replica`, `Leader`,
//! `Follower` and `machine::apply`. Messages and proposals are lost, duplicated and reordered, images
//! lag, power fails, flushes complete in any order, and there are damage, retention and reassignment. After
//! every step the invariants of hazards.md are checked against an oracle that records what every high
//! watermark has passed.
//!
//! A walk is a list of numbers drawn from its seed, one for each step. A failing walk is shortened and
//! printed step by step. Walks use no files, sockets, clocks or tasks, so thousands of them take a second,
//! and they reach orders of events that a whole simulated cluster hardly ever does.
//!
//! [`histories`] and [`years`] are walks of another kind: clusters under their controller, without records.

mod checks;
mod cluster;
mod committed;
mod external_steps;
mod findings;
pub mod histories;
mod log;
mod outcomes;
mod profile;
mod rng;
mod steps;
mod world;
pub mod years;

pub use findings::{Finding, Rule};
pub use profile::{PROFILES, Profile};
use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
pub use world::Stats;
use world::{World, mix};

/// A violation that a walk has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedWalk {
    pub profile: &'static str,
    pub walk: u64,
    /// Starts with the violated rule and a colon: an invariant (`I8`), or `panicked` for an assertion in the
    /// code.
    pub what: String,
    /// The steps of the shortened walk.
    pub steps: Vec<String>,
}

impl fmt::Display for FailedWalk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} (profile {}, walk {}, {} steps)",
            self.what,
            self.profile,
            self.walk,
            self.steps.len()
        )?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {step}"))
    }
}

/// Takes all these walks and returns what they have reached.
///
/// # Errors
/// The first violation, with a shortened walk.
pub fn explore(profile: &'static Profile, walks: Range<u64>) -> Result<Stats, Box<FailedWalk>> {
    let mut total = Stats::default();
    for walk in walks {
        let numbers: Vec<u64> = (0..profile.steps as u64)
            .map(|step| mix(walk.wrapping_mul(0x1_0000).wrapping_add(step)))
            .collect();
        match run_walk(profile, &numbers, total, false) {
            Ok(stats) => total = stats,
            Err(_) => {
                let described = run_walk(profile, &numbers, Stats::default(), true);
                let (what, steps) = described.expect_err("a walk ends as it did before");
                let (what, steps) = shorten(profile, numbers, what, steps);
                return Err(Box::new(FailedWalk { profile: profile.name, walk, what, steps }));
            }
        }
    }
    Ok(total)
}

/// The violation and the steps before it.
type Failure = (String, Vec<String>);

/// Runs the whole walk, then stops all faults and checks that the cluster recovers. Adds its events to
/// `stats`.
fn run_walk(
    profile: &'static Profile,
    numbers: &[u64],
    stats: Stats,
    describes: bool,
) -> Result<Stats, Failure> {
    let mut world = World::new(profile, stats, describes);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        for &number in numbers {
            world.step(number);
            world.check()?;
        }
        world.heal()
    }));
    match outcome {
        Ok(Ok(())) => Ok(world.stats),
        Ok(Err(broken)) => Err((broken, world.trace)),
        Err(panic) => Err((format!("panicked: {}", panic_text(&*panic)), world.trace)),
    }
}

/// The message of a caught panic.
fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string())).unwrap_or_default()
}

/// Removes as many steps as possible while the walk still fails in the same way.
fn shorten(profile: &'static Profile, mut numbers: Vec<u64>, what: String, steps: Vec<String>) -> Failure {
    let kind = |text: &str| text.split(':').next().map(str::to_owned);
    let mut shortest = (what, steps);
    // A walk that panics would print a message at each attempt.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let mut chunk = numbers.len() / 2;
    while chunk > 0 {
        let mut at = 0;
        while at < numbers.len() {
            let mut fewer = numbers.clone();
            fewer.drain(at..(at + chunk).min(numbers.len()));
            match run_walk(profile, &fewer, Stats::default(), true) {
                Err(failure) if kind(&failure.0) == kind(&shortest.0) => {
                    (numbers, shortest) = (fewer, failure)
                }
                _ => at += chunk,
            }
        }
        chunk /= 2;
    }
    std::panic::set_hook(usual);
    shortest
}
