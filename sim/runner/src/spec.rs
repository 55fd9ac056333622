//! Specification of a run: everything needed to replay it, as command-line options and as JSON.

use clap::Args;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_sim::run::Limits;
use strandline_sim::scenarios;

const SECONDS: u64 = 60;
/// Default of `--recover-within`. It takes up to ten seconds to give up a connection that lost a message, and
/// twice that if a fetch follows a session. A record that waits for an earlier batch may take a delivery
/// timeout, and a member a session timeout and a rebalance.
const RECOVERY: u64 = 60;

/// One run. Equal specifications give the same run with the same build.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSpec {
    pub seed: u64,
    #[serde(flatten)]
    pub shape: Shape,
}

/// Options of a run besides its seed.
#[derive(Clone, Debug, PartialEq, Eq, Args, Serialize, Deserialize)]
pub struct Shape {
    /// Run this scenario (see `list`) instead of exploring freely.
    #[arg(long, short = 's', value_name = "NAME", value_parser = known_scenario)]
    pub scenario: Option<String>,

    /// Simulated seconds with faults in an exploration; recovery comes on top. Scenarios set their own
    /// length.
    #[arg(long, value_name = "T", default_value_t = SECONDS, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,

    /// Simulated seconds after the last fault within which every partition must have a leader and a full ISR.
    /// Every client must be served within the same time again.
    #[arg(long, value_name = "T", default_value_t = RECOVERY, value_parser = clap::value_parser!(u64).range(..=86_400))]
    #[serde(default = "recovery", skip_serializing_if = "is_usual")]
    pub recover_within: u64,

    /// Use at most this many of the nodes drawn from the seed.
    #[arg(long, value_name = "N", value_parser = at_least_one, conflicts_with = "scenario")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_nodes: Option<usize>,

    /// Use at most this many of the clients drawn from the seed.
    #[arg(long, value_name = "N", conflicts_with = "scenario")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_clients: Option<usize>,

    /// Inject only the first this many faults drawn from the seed.
    #[arg(long, value_name = "N", conflicts_with = "scenario")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_faults: Option<usize>,

    /// Let clients send continuously, in the finest time steps. Takes about five times as long.
    #[arg(long, conflicts_with = "scenario")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dense: bool,

    /// Leave out the Kafka clients drawn from the seed.
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_kafka: bool,

    /// Add transactional clients to every seed, or to none [default: to one seed in four].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", conflicts_with = "scenario")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactions: Option<bool>,
}

impl RunSpec {
    /// Options of the `run` command that give this run.
    pub fn args(&self) -> Vec<String> {
        let shape = &self.shape;
        let mut args = vec!["--seed".to_owned(), self.seed.to_string()];
        let mut add = |option: &str, value: Option<String>| {
            if let Some(value) = value {
                args.extend([option.to_owned(), value]);
            }
        };
        add("--scenario", shape.scenario.clone());
        let matters = shape.scenario.is_none() || shape.seconds != SECONDS;
        add("--seconds", matters.then(|| shape.seconds.to_string()));
        add("--recover-within", (shape.recover_within != RECOVERY).then(|| shape.recover_within.to_string()));
        add("--max-nodes", shape.max_nodes.map(|n| n.to_string()));
        add("--max-clients", shape.max_clients.map(|n| n.to_string()));
        add("--max-faults", shape.max_faults.map(|n| n.to_string()));
        add("--transactions", shape.transactions.map(|wanted| wanted.to_string()));
        for (option, is_set) in [("--dense", shape.dense), ("--no-kafka", shape.no_kafka)] {
            args.extend(is_set.then(|| option.to_owned()));
        }
        args
    }

    /// Command that replays this run in a checkout of the same commit.
    pub fn command(&self, subcommand: &str) -> String {
        let profile = if cfg!(debug_assertions) { "" } else { "--release " };
        format!("cargo run -q {profile}--bin strandline-sim -- {subcommand} {}", self.args().join(" "))
    }

    pub fn limits(&self) -> Limits {
        let Shape { max_nodes, max_clients, max_faults, no_kafka, transactions, .. } = self.shape;
        let all = Limits::default();
        Limits {
            nodes: max_nodes.unwrap_or(all.nodes),
            clients: max_clients.unwrap_or(all.clients),
            faults: max_faults.unwrap_or(all.faults),
            kafka: !no_kafka,
            transactions,
        }
    }

    pub fn faulty_for(&self) -> Duration {
        Duration::from_secs(self.shape.seconds)
    }

    pub fn recovers_within(&self) -> Duration {
        Duration::from_secs(self.shape.recover_within)
    }
}

fn recovery() -> u64 {
    RECOVERY
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_usual(recover_within: &u64) -> bool {
    *recover_within == RECOVERY
}

fn known_scenario(name: &str) -> Result<String, String> {
    if scenarios::named(name).is_some() {
        return Ok(name.to_owned());
    }
    match scenarios::uncovered_hazards().iter().find(|hazard| hazard.name == name) {
        Some(hazard) => Err(format!("this hazard has no scenario: {}", hazard.why)),
        None => Err("there is no such scenario; `strandline-sim list` names them all".to_owned()),
    }
}

fn at_least_one(text: &str) -> Result<usize, String> {
    let number: usize = text.parse().map_err(|_| "not a number".to_owned())?;
    if number == 0 { Err("a cluster has at least one node".to_owned()) } else { Ok(number) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    #[test]
    fn the_arguments_of_a_run_lead_back_to_it() {
        let shape = Shape {
            scenario: None,
            seconds: 7,
            max_nodes: Some(3),
            max_clients: None,
            max_faults: Some(0),
            dense: true,
            no_kafka: true,
            transactions: Some(false),
            recover_within: 12,
        };
        let spec = RunSpec { seed: 12, shape };
        let mut words = vec!["strandline-sim".to_owned(), "run".to_owned()];
        words.extend(spec.args());
        let Command::Run(run) = Cli::try_parse_from(words).unwrap().command else { panic!("it is a run") };
        assert_eq!(run.spec(), spec);
        assert_eq!(
            spec.limits(),
            Limits { nodes: 3, clients: usize::MAX, faults: 0, kafka: false, transactions: Some(false) }
        );
    }

    #[test]
    fn the_json_of_a_run_leads_back_to_it() {
        let shape = Shape {
            scenario: None,
            seconds: 60,
            max_nodes: None,
            max_clients: Some(2),
            max_faults: None,
            dense: false,
            no_kafka: false,
            transactions: None,
            recover_within: RECOVERY,
        };
        let spec = RunSpec { seed: 1, shape };
        let json = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<RunSpec>(&json).unwrap(), spec);
    }
}
