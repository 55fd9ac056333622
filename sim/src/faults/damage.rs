//! Damage of stored files: which seeds have it, and the ways in which one file goes bad.
//!
//! | Share | Damage |
//! |---|---|
//! | a half | Any file of one node is flipped, zeroed, shortened, deleted, or loses synced writes. Or its whole disk returns to a snapshot of the last 8 s |
//! | a sixth | The files of one log are damaged on all replicas, at different records |
//! | a twelfth | The same batch is damaged on all replicas, or on all but one |
//!
//! In the other explorations, only bits of logs flip, while all replicas are in sync. Conditions take part only if
//! `Condition::allows_damage` lists them. Damage often aims at the last write of the journal or the Raft log. After a
//! crash of all nodes, they return in any order within 5 s.
//!
//! The product's own limits bound the damage. No fault takes the last good copy of `meta` or `checkpoint`, or the last
//! file of a volume. After a crash, a replica waits 30 s for another log; then a short one may lead without the records
//! that no node in service has. A voter waits 5 s, and is restarted before they end only if it has lost a term, or
//! entries that another voter may lack too.

use super::FaultKind;
use super::plan::{PlannedFault, Scope, Target};
use crate::history::TopicSettings;
use crate::run_plan::{RunPlan, TopicPlan};
use crate::scenarios::common::set;
use crate::seeds::Seed;
use crate::workload::produce::TopicKind;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use strandline_storage::disk::SimDisk;

/// The topic whose partitions have one replica.
const SINGLE: &str = "single";
const SECTOR: usize = 512;

/// The files that damage may hit in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageScope {
    /// Any file of one node, or its whole disk.
    OneNode,
    /// The logs of all nodes, but each record on only one of them at a time.
    DifferentRecords,
    /// The same batch of the first topic on several replicas, or on all.
    SameRecords,
}

/// Gives damage to three of four explorations, and to half of those a topic with one replica. Conditions get no such
/// topic, because they expect service while a node is away.
pub fn setup(plan: &mut RunPlan, seed: Seed, has_condition: bool) {
    let mut rng = seed.rng();
    plan.damage = Some(match rng.random_range(0..12) {
        // Fewer nodes have no second copy of the metadata.
        0..6 if plan.nodes >= 3 => DamageScope::OneNode,
        0..8 => DamageScope::DifferentRecords,
        8 => DamageScope::SameRecords,
        _ => return,
    });
    if rng.random_bool(0.5) {
        set(&mut plan.topics[0], "segment.bytes", "16384");
    }
    if rng.random_bool(0.5) && plan.producers > 0 && !has_condition {
        plan.topics.push(TopicPlan {
            name: SINGLE.to_owned(),
            settings: TopicSettings::durable(plan.nodes as i32, 1),
            configs: vec![("segment.bytes".to_owned(), "16384".to_owned())],
            own_producer: Some(TopicKind::Plain),
        });
    }
}

/// Adds the damage of a run to its other faults.
pub fn add_faults(plan: &RunPlan, seed: Seed, scope: Scope, faults: &mut Vec<PlannedFault>) {
    let Some(damage_scope) = plan.damage else { return };
    let has_single = plan.topics.iter().any(|topic| topic.name == SINGLE);
    faults.retain(|fault| match fault.kind {
        // A node with the only replica of a partition cannot be removed without its disk.
        FaultKind::WipedDisk => damage_scope == DamageScope::OneNode && !has_single,
        // An operator who asks for fewer replicas may remove the last good copy before anybody knows of the damage.
        FaultKind::Membership | FaultKind::Operation => damage_scope != DamageScope::SameRecords,
        _ => true,
    });
    let mut rng = seed.rng();
    let mut at_us = 0;
    for number in 0.. {
        at_us += rng.random_range(500_000..7_000_000);
        if at_us >= scope.faulty_us {
            break;
        }
        let kind = FaultKind::BitRot;
        let target = Target::Node;
        faults.push(PlannedFault { at_us, lasts_us: 0, kind, target, seed: seed.nth(number) });
    }
    faults.sort_by_key(|fault| fault.at_us);
}

/// Damage of one file.
#[derive(Clone, Debug)]
pub struct FileDamage {
    pub path: PathBuf,
    pub change: Corruption,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Corruption {
    Flip {
        at: usize,
        bit: u8,
    },
    Zero {
        at: usize,
        len: usize,
    },
    Shorten {
        len: usize,
    },
    Delete,
    /// The disk has dropped writes that it had reported as synced, so the file has this earlier content.
    Revert(Vec<u8>),
}

impl FileDamage {
    /// Draws a file below `directory`, and its damage. Each kind of file is equally likely, however many there are.
    /// `earlier`: an older snapshot of the disk.
    pub fn draw(
        disk: &SimDisk,
        directory: &str,
        earlier: Option<&SimDisk>,
        rng: &mut StdRng,
    ) -> Option<Self> {
        let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for (path, _) in
            disk.files().into_iter().filter(|(path, len)| *len > 0 && path.starts_with(directory))
        {
            let kind = path.extension().unwrap_or(path.as_os_str());
            kinds.entry(kind.to_string_lossy().into_owned()).or_default().push(path);
        }
        let path = kinds.values().collect::<Vec<_>>().choose(rng)?.choose(rng)?.clone();
        let content = disk.peek(&path)?;
        let at = rng.random_range(0..used(&content).max(1));
        let older = earlier.and_then(|earlier| earlier.peek(&path)).filter(|older| *older != content);
        let change = match (rng.random_range(0..10), older) {
            (0 | 1, Some(older)) => Corruption::Revert(older),
            (2, _) => Corruption::Zero { at: at / SECTOR * SECTOR, len: SECTOR << rng.random_range(0..6) },
            (3, _) => Corruption::Zero { at: 0, len: content.len() },
            (4 | 5, _) => Corruption::Shorten { len: if rng.random_bool(0.25) { 0 } else { at } },
            (6, _) => Corruption::Delete,
            _ => Corruption::Flip { at, bit: rng.random_range(0..8) },
        };
        Some(FileDamage { path, change })
    }

    /// Draws damage that looks like a torn write, at the end of the newest data in the files with this extension.
    pub fn of_last_write(disk: &SimDisk, extension: &str, rng: &mut StdRng) -> Option<Self> {
        let (path, end) = disk.last_write(extension)?;
        let content = disk.peek(&path)?;
        let at = used(content.get(..end as usize)?).checked_sub(rng.random_range(1..40))?;
        let change = match rng.random_range(0..4) {
            0 => Corruption::Shorten { len: at },
            1 => Corruption::Zero { at: at / 4096 * 4096, len: 8192 },
            _ => Corruption::Flip { at, bit: rng.random_range(0..8) },
        };
        Some(FileDamage { path, change })
    }

    /// Whether the node would rightly refuse to start: this is the last copy of its identity or checkpoint, or the last
    /// sign that a volume is mounted.
    pub fn prevents_start(&self, disk: &SimDisk) -> bool {
        let original = self.path.with_extension("");
        if ["/data/meta", "/data/checkpoint"].iter().any(|path| original == Path::new(path)) {
            return disk.peek(&original) != disk.peek(&original.with_extension("copy"));
        }
        let volume = ["/data/logs", "/data/journal"].into_iter().find(|volume| self.path.starts_with(volume));
        let is_sign =
            |path: &Path| path.extension().is_some_and(|it| it == "id" || it == "log" || it == "journal");
        volume.filter(|_| self.change == Corruption::Delete).is_some_and(|volume| {
            let mut others = disk.durable_files();
            others.retain(|(path, _)| path.starts_with(volume) && *path != self.path && is_sign(path));
            // A file that the node has removed stays among the durable ones until its directory is synced.
            others.iter().all(|(path, _)| disk.peek(path).is_none())
        })
    }

    pub fn apply(&self, disk: &SimDisk) {
        let path: &Path = &self.path;
        let applied = match &self.change {
            Corruption::Flip { at, bit } => disk.flip_bit(path, *at as u64, *bit),
            Corruption::Zero { at, len } => disk.overwrite(path, *at as u64, &vec![0; *len]),
            Corruption::Shorten { len } => disk.shorten(path, *len as u64),
            Corruption::Delete => disk.erase(path),
            Corruption::Revert(older) => {
                disk.shorten(path, older.len() as u64).and_then(|()| disk.overwrite(path, 0, older))
            }
        };
        applied.expect("the damage was drawn for this file");
    }
}

impl fmt::Display for FileDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.change {
            Corruption::Flip { at, bit } => write!(f, "{path}@{at}.{bit}"),
            Corruption::Zero { at, len } => write!(f, "{path} has {len} zeros at {at}"),
            Corruption::Shorten { len } => write!(f, "{path} is shortened to {len} bytes"),
            Corruption::Delete => write!(f, "{path} is deleted"),
            Corruption::Revert(older) => write!(f, "{path} loses its writes after byte {}", used(older)),
        }
    }
}

/// Length without the zeros at the end, which make up most of a prepared file.
fn used(content: &[u8]) -> usize {
    let sectors = content.chunks(SECTOR).rposition(|sector| *sector != [0; SECTOR][..sector.len()]);
    let end = sectors.map_or(0, |last| content.len().min((last + 1) * SECTOR));
    content[..end].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
