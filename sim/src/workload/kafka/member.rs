//! Common part of the members of both group protocols: owned partitions, read positions, and processed
//! records that are not committed yet.

use super::KafkaMember;
use super::cluster::Cluster;
use super::fetch::{FetchOutcome, Fetcher};
use super::offsets::{Coordinator, Position, end_of};
use crate::history::{EventKind, Session, Tp};
use crate::world::ClientWorld;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Share of the commits made on revocation that are sent a second time later.
const LATE: f64 = 0.3;

pub struct Member {
    pub world: ClientWorld,
    pub cluster: Rc<Cluster>,
    pub coordinator: Coordinator,
    pub session: Session,
    pub rng: StdRng,
    /// Member id in the group, empty if there is none yet.
    pub id: String,
    /// Generation, or member epoch in the consumer protocol.
    pub generation: i32,
    pub owned: BTreeSet<Tp>,
    pub versions: super::ClassicVersions,
    fetcher: Fetcher,
    /// Owned partitions without a start position yet.
    without_position: BTreeSet<Tp>,
    processed: BTreeMap<Tp, Position>,
    work: Duration,
    /// A commit of an earlier generation, to be sent again as if the network had delayed it.
    late: Option<(i32, BTreeMap<Tp, Position>)>,
}

impl Member {
    pub fn new(world: ClientWorld, plan: &KafkaMember) -> Member {
        let cluster = Cluster::new(&world, &plan.bootstrap, &plan.topics);
        cluster.refresh_soon();
        Member {
            session: world.recorder.new_session(),
            rng: world.seed.fork("member").rng(),
            coordinator: Coordinator::new(&cluster, &plan.group),
            fetcher: Fetcher::new(&cluster, plan.fetch_version, &plan.rack),
            id: String::new(),
            generation: -1,
            owned: BTreeSet::new(),
            without_position: BTreeSet::new(),
            processed: BTreeMap::new(),
            versions: plan.classic_versions,
            work: plan.work,
            late: None,
            world,
            cluster,
        }
    }

    pub fn record(&self, kind: EventKind) {
        self.world.recorder.record(&self.world.name, kind);
    }

    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        self.world.recorder.note(&self.world.name, what);
    }

    /// Adds these partitions to the owned ones.
    pub fn assigned(&mut self, partitions: Vec<Tp>) {
        self.owned.extend(partitions.iter().cloned());
        self.without_position.extend(partitions.iter().cloned());
        self.record(EventKind::Assigned {
            session: self.session,
            group: self.coordinator.group.clone(),
            member: self.id.as_str().into(),
            generation: self.generation,
            partitions,
        });
    }

    /// Commits the progress on these partitions as their owner, then gives them up.
    pub async fn revoke(&mut self, partitions: Vec<Tp>) {
        let positions = self.processed.iter().filter(|(tp, _)| partitions.contains(tp));
        let positions: BTreeMap<Tp, Position> =
            positions.map(|(tp, position)| (tp.clone(), *position)).collect();
        if self.rng.random_bool(LATE) {
            self.late = Some((self.generation, positions.clone()));
        }
        self.commit(&positions).await;
        self.forget(&partitions);
        let session = self.session;
        let group = self.coordinator.group.clone();
        self.record(EventKind::Revoked { session, group, partitions });
    }

    /// Drops all partitions after the membership was lost.
    pub fn lose_all(&mut self) {
        self.lose(self.owned.iter().cloned().collect());
    }

    /// Drops partitions that the member no longer owns.
    pub fn lose(&mut self, partitions: Vec<Tp>) {
        self.forget(&partitions);
        if !partitions.is_empty() {
            let session = self.session;
            let group = self.coordinator.group.clone();
            self.record(EventKind::Lost { session, group, partitions });
        }
    }

    fn forget(&mut self, partitions: &[Tp]) {
        for tp in partitions {
            self.owned.remove(tp);
            self.without_position.remove(tp);
            self.processed.remove(tp);
            self.fetcher.forget(tp);
        }
    }

    /// Repeats the commit of a past revocation, as if the network delivered it late, when others may own the
    /// partitions. The coordinator must refuse it.
    pub async fn commit_late(&mut self) {
        if let Some((generation, positions)) = self.late.take_if(|(then, _)| *then < self.generation) {
            self.coordinator.commit(self.session, (self.id.as_str(), generation), &positions).await;
        }
    }

    async fn commit(&mut self, positions: &BTreeMap<Tp, Position>) {
        let code =
            self.coordinator.commit(self.session, (self.id.as_str(), self.generation), positions).await;
        if code == Some(0) {
            self.processed.retain(|tp, position| positions.get(tp) != Some(position));
        }
    }

    /// Looks up start positions. Partitions without a result are tried again at the next call.
    pub async fn look_up_positions(&mut self) {
        if self.without_position.is_empty() {
            return;
        }
        let partitions: Vec<Tp> = self.without_position.iter().cloned().collect();
        let me = (self.id.as_str(), self.generation);
        let committed = match self.coordinator.committed(self.session, me, &partitions).await {
            Ok(committed) => committed,
            Err(why) => return self.note(format_args!("committed offsets: {why}")),
        };
        for (tp, position) in committed {
            let begin = match position {
                Some(position) => Ok(position),
                None => end_of(&self.cluster, &tp, false).await.map(|offset| (offset, -1)),
            };
            match begin {
                Ok((offset, epoch)) => {
                    self.fetcher.go_to(&tp, offset, epoch);
                    self.without_position.remove(&tp);
                }
                Err(why) => self.note(format_args!("beginning of {tp}: {why}")),
            }
        }
    }

    /// Polls, processes the records, and commits about half of the time.
    pub async fn work(&mut self) {
        self.look_up_positions().await;
        let mut worked = false;
        for (tp, found) in self.fetcher.poll().await {
            let session = self.session;
            let world = &self.world;
            found.record(session, &tp, |kind| world.recorder.record(&world.name, kind));
            if let FetchOutcome::Records(_) = found {
                let position = self.fetcher.position(&tp).expect("it was just read");
                self.processed.insert(tp, position);
                worked = true;
            } else {
                self.processed.remove(&tp);
            }
        }
        if worked {
            tokio::time::sleep(self.work.mul_f64(self.rng.random_range(0.0..2.0))).await;
            if self.rng.random_bool(0.5) {
                let positions = self.processed.clone();
                self.commit(&positions).await;
            }
        }
    }
}
