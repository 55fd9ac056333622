//! The results of a walk, and their text.

use super::{DAY_MS, Event, Shape};
use crate::cluster::{HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::findings::{Finding, Rule};
use std::collections::BTreeMap;
use std::fmt;

/// The results of a walk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The walk that was taken.
    pub shape: Shape,
    /// Nodes in each rack at the start.
    pub racks: Vec<usize>,
    /// All episodes, in the order of time.
    pub episodes: Vec<Episode>,
}

/// One event, the work that followed from it, and the cluster afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Episode {
    /// The event.
    pub event: Event,
    /// The topic, node or zone that it concerned.
    pub subject: String,
    /// Time of the event, from the start of the walk.
    pub began_ms: u64,
    /// Time from the event to the last change, without the rest before a disturbance.
    pub busy_ms: u64,
    /// Commands that the metadata machine applied. Each part of a batch counts.
    pub commands: u64,
    /// Times that a partition got another leader.
    pub leader_changes: u64,
    /// Copies of replicas that were completed or given up.
    pub copies: u64,
    /// Bytes of these copies.
    pub copied_bytes: u64,
    /// A lower bound for the bytes that had to be copied.
    pub least_bytes: u64,
    /// Replicas that have moved twice, also where a second event or a new controller excuses that.
    pub second_moves: u64,
    /// Nodes that are up.
    pub nodes: usize,
    /// Partitions of all topics.
    pub partitions: usize,
    /// Bytes of all replicas.
    pub stored_bytes: u64,
    /// Used share of the emptiest and the fullest disk.
    pub disk_percent: Spread,
    /// Fewest and most partitions that a node leads.
    pub leaders: Spread,
    /// One entry for each broken rule.
    pub findings: Vec<Finding>,
}

/// The range of a figure over the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// The smallest value.
    pub lowest: u64,
    /// The largest value.
    pub highest: u64,
}

impl Report {
    /// Bytes that all episodes have copied.
    pub fn copied_bytes(&self) -> u64 {
        self.episodes.iter().map(|episode| episode.copied_bytes).sum()
    }

    /// A lower bound for the bytes that all episodes had to copy.
    pub fn least_bytes(&self) -> u64 {
        self.episodes.iter().map(|episode| episode.least_bytes).sum()
    }

    /// The most important rule that was broken, if any.
    pub fn worst_rule(&self) -> Option<Rule> {
        self.episodes.iter().flat_map(|episode| &episode.findings).map(|finding| finding.rule).min()
    }

    pub(super) fn title(&self) -> String {
        let Shape { seed, nodes, partitions, days, .. } = self.shape;
        let racks: Vec<String> = self.racks.iter().map(usize::to_string).collect();
        format!(
            "seed {seed}: {days} days of {nodes} nodes in racks of {}, with {partitions} partitions",
            racks.join(" + ")
        )
    }

    fn write_findings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut broken = BTreeMap::<Rule, Vec<(&Episode, &Finding)>>::new();
        for episode in &self.episodes {
            for finding in &episode.findings {
                broken.entry(finding.rule).or_default().push((episode, finding));
            }
        }
        if broken.is_empty() {
            return write!(f, "The cluster came to rest after each event, and kept all rules.");
        }
        write!(f, "Broken rules:")?;
        for (rule, cases) in broken {
            let (episode, finding) = cases[0];
            write!(f, "\n  {rule}: after {} events, first on day {:.1}", cases.len(), episode.day())?;
            write!(f, " when {} ({})\n    {}", episode.event, episode.subject, finding.what)?;
        }
        Ok(())
    }
}

impl Episode {
    pub(super) fn day(&self) -> f64 {
        self.began_ms as f64 / DAY_MS as f64
    }
}

/// A table with a row for each kind of event, and the broken rules.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.title())?;
        writeln!(
            f,
            "EVENT                     COUNT  LONGEST  COMMANDS   LEADERS   COPIES     COPIED      LEAST  RATIO"
        )?;
        let mut kinds = BTreeMap::<Event, Vec<&Episode>>::new();
        for episode in &self.episodes {
            kinds.entry(episode.event).or_default().push(episode);
        }
        for (event, episodes) in kinds {
            write_row(f, &event.to_string(), &episodes)?;
        }
        write_row(f, "all", &self.episodes.iter().collect::<Vec<_>>())?;
        let second_moves: u64 = self.episodes.iter().map(|episode| episode.second_moves).sum();
        writeln!(f, "\nReplicas that moved a second time before the cluster was at rest: {second_moves}")?;
        self.write_findings(f)
    }
}

fn write_row(f: &mut fmt::Formatter<'_>, name: &str, episodes: &[&Episode]) -> fmt::Result {
    let copied_bytes = sum(episodes, |episode| episode.copied_bytes);
    let least_bytes = sum(episodes, |episode| episode.least_bytes);
    writeln!(
        f,
        "{name:<24} {:>6} {:>8} {:>9} {:>9} {:>8} {:>10} {:>10} {:>6}",
        episodes.len(),
        Time(episodes.iter().map(|episode| episode.busy_ms).max().unwrap_or(0)),
        sum(episodes, |episode| episode.commands),
        sum(episodes, |episode| episode.leader_changes),
        sum(episodes, |episode| episode.copies),
        Size(copied_bytes),
        Size(least_bytes),
        ratio(copied_bytes, least_bytes)
    )
}

fn sum(episodes: &[&Episode], figure: fn(&Episode) -> u64) -> u64 {
    episodes.iter().map(|episode| figure(episode)).sum()
}

pub(super) fn ratio(copied_bytes: u64, least_bytes: u64) -> String {
    if least_bytes == 0 { "-".to_owned() } else { format!("{:.2}", copied_bytes as f64 / least_bytes as f64) }
}

/// One line, and another for each broken rule.
impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "day {:5.1}  {} ({}): busy for {}",
            self.day(),
            self.event,
            self.subject,
            Time(self.busy_ms)
        )?;
        if self.copies > 0 {
            write!(
                f,
                ", {} copies of {}, least {}",
                self.copies,
                Size(self.copied_bytes),
                Size(self.least_bytes)
            )?;
        }
        for finding in &self.findings {
            write!(f, "\n           BROKEN {} ({} cases): {}", finding.rule, finding.cases, finding.what)?;
        }
        Ok(())
    }
}

/// Bytes in decimal units.
pub(super) struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&scaled(self.0, "B", &[(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")]))
    }
}

/// Milliseconds in the largest unit that fits.
struct Time(u64);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(DAY_MS as f64, "d"), (HOUR_MS as f64, "h"), (MINUTE_MS as f64, "min")];
        f.pad(&scaled(self.0 / SECOND_MS, "s", &units.map(|(ms, name)| (ms / SECOND_MS as f64, name))))
    }
}

fn scaled(value: u64, smallest: &str, units: &[(f64, &str)]) -> String {
    match units.iter().find(|(size, _)| value as f64 >= *size) {
        Some((size, name)) => format!("{:.1} {name}", value as f64 / size),
        None => format!("{value} {smallest}"),
    }
}
