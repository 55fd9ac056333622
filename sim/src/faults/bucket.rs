//! The faults of the bucket. They come one after another, beside the planned faults of the run.
//!
//! They are outages, delays, errors, flipped bits and lost objects, for one node or all. A node may get another bucket
//! until its restart. A put or delete that has failed, or whose node has died, may land seconds later.

use super::FaultKind;
use super::inject::Injector;
use super::links::FaultId;
use crate::history::Tp;
use crate::observe::NodeView;
use crate::seeds::Seed;
use crate::workload::tiers::ARCHIVE;
use crate::world::World;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_testbed::bucket::{Faults, SimBucket};

const TICK_US: u64 = 100_000;
/// Share of the late writes that land in a tick.
const LANDING: f64 = 0.04;
/// Share of the ticks after which the next object of [`ARCHIVE`] is lost for good.
const VANISHING: f64 = 0.02;
/// Share of the reads that return a flipped bit between faults. A single fault meets few reads of blocks.
const CALM_FLIPS: f64 = 0.05;
/// Duration of a slow put. A backlog grows meanwhile, and the puts of a node's partitions overlap.
const SLOW_PUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct BucketFaults {
    bucket: SimBucket,
    rng: StdRng,
    /// The latency and the flipped bits between faults.
    calm: Faults,
    /// The fault in effect, with its node unless it hits all.
    current: Option<(FaultId, FaultKind, Option<u64>)>,
    tick_at_us: u64,
    change_at_us: u64,
}

impl BucketFaults {
    pub fn new(bucket: SimBucket, seed: Seed, now_us: u64) -> BucketFaults {
        let mut rng = seed.rng();
        let jitter = Duration::from_millis(rng.random_range(0..120));
        let calm = Faults { jitter, flips: CALM_FLIPS, ..Faults::default() };
        bucket.set_faults(calm);
        let change_at_us = now_us + rng.random_range(0..4_000_000);
        BucketFaults { bucket, rng, calm, current: None, tick_at_us: now_us, change_at_us }
    }

    /// Begins or ends a fault if that is due.
    pub fn tick(&mut self, injector: &mut Injector, world: &mut World) {
        let now_us = world.now_us();
        if now_us < self.tick_at_us {
            return;
        }
        self.tick_at_us = now_us + TICK_US;
        self.bucket.land_late_writes(LANDING);
        self.lose_object(injector, world);
        if now_us >= self.change_at_us {
            self.change_at_us = now_us;
            match self.current {
                Some(_) => self.end(injector, world),
                None => self.begin(injector, world),
            }
            self.change_at_us += self.rng.random_range(300_000..4_000_000);
        }
        // An operator who accepts a loss on the disks would also give up the objects that only seem to be gone.
        if matches!(self.current, Some((_, FaultKind::DamagedObjects, _)))
            && !world.copies().lost().is_empty()
        {
            self.end(injector, world);
        }
    }

    /// Loses an object while the disks still have its records. It comes back if they lose records too.
    fn lose_object(&mut self, injector: &mut Injector, world: &World) {
        let Some(newest) = world.views().values().max_by_key(|view| view.image.index) else { return };
        let tp = Tp::new(ARCHIVE, 0);
        let is_clean = newest.image.partitions.get(&tp).is_some_and(|agreed| agreed.unclean_epoch == 0);
        if !is_clean || world.views().values().any(|view| view.rotten) {
            self.bucket.lose_next(None);
            self.bucket.put_back();
        } else if let Some(remote) = newest.image.remote.get(&tp).filter(|_| self.rng.random_bool(VANISHING))
        {
            self.bucket.lose_next(Some(&remote.dir));
            injector.record_condition(
                world,
                FaultKind::DamagedObjects,
                &format!("the next object of {tp} is lost"),
            );
        }
    }

    /// Ends the faults for good.
    pub fn heal(mut self, injector: &mut Injector, world: &mut World) {
        self.end(injector, world);
        self.bucket.set_faults(Faults { flips: 0.0, ..self.calm });
        self.bucket.lose_next(None);
        self.bucket.land_late_writes(1.0);
    }

    fn begin(&mut self, injector: &mut Injector, world: &World) {
        let rng = &mut self.rng;
        let calm = self.calm;
        let slow = Duration::from_millis(rng.random_range(0..3_000));
        let share = rng.random_range(0.2..0.8);
        let (kind, how, faults) = match rng.random_range(0..9) {
            0 | 1 => (FaultKind::BucketOutage, "no response", Faults { outage: true, jitter: slow, ..calm }),
            2 => (FaultKind::FlakyBucket, "delays", Faults { jitter: slow, ..calm }),
            3 | 4 => (FaultKind::FlakyBucket, "errors", Faults { errors: share, ..calm }),
            5 => (FaultKind::DamagedObjects, "flipped bits", Faults { flips: share, ..calm }),
            6 => (FaultKind::DamagedObjects, "lost objects", Faults { losses: share, ..calm }),
            7 => (FaultKind::FlakyBucket, "slow puts", Faults { upload_delay: SLOW_PUT, ..calm }),
            _ => (FaultKind::WrongBucket, "an empty bucket", calm),
        };
        // The first round of slow puts only builds the backlog.
        self.change_at_us += 2 * faults.upload_delay.as_micros() as u64;
        let is_wrong = kind == FaultKind::WrongBucket;
        // Only leaders use the bucket.
        let tiered = |view: &NodeView| {
            let agreed = view.image.remote.keys().filter_map(|tp| view.image.partitions.get(tp));
            agreed.filter_map(|partition| partition.leader).collect::<Vec<_>>()
        };
        let leaders = world.views().values().map(tiered).find(|leaders| !leaders.is_empty());
        let nodes = leaders.unwrap_or_else(|| world.node_ids());
        let node = nodes.choose(rng).copied().filter(|_| is_wrong || rng.random_bool(0.3));
        let handle = self.handle(world, node);
        handle.set_faults(faults);
        handle.redirect(is_wrong.then(SimBucket::default).as_ref());
        let details = format!("{how} for {}", node.map_or("all nodes", |id| world.node(id).name()));
        self.current = Some((injector.record_scripted(world, kind, &details), kind, node));
    }

    fn end(&mut self, injector: &mut Injector, world: &mut World) {
        let Some((fault, kind, node)) = self.current.take() else { return };
        // The operator corrects the node's configuration, which takes a restart.
        if let Some(id) = node.filter(|id| kind == FaultKind::WrongBucket && world.node(*id).is_up()) {
            injector.crash(world, id);
            injector.bring_back(world, id, Duration::ZERO);
        }
        let handle = self.handle(world, node);
        handle.set_faults(if node.is_some() { Faults::default() } else { self.calm });
        handle.redirect(None);
        injector.repair(world, fault);
    }

    fn handle(&self, world: &World, node: Option<u64>) -> SimBucket {
        node.and_then(|id| world.node(id).machine().bucket.clone()).unwrap_or_else(|| self.bucket.clone())
    }
}
