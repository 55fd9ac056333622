//! Coordination of consumer groups on this node: connects clients and Raft with the deciding `core::group`.
//!
//! A cell holds one group's state, of either protocol, while this node coordinates it. Requests lock the cell, let the
//! core decide, and carry out the effects: responses to waiting members, and proposals to Raft. Committed changes come
//! back through the image ([`Groups::apply`]), in image order.
//!
//! A node that cannot receive heartbeats must not expel members for their silence. While it is cut off it coordinates
//! no group, so that members get whole sessions when it returns, as after a failover. Their time stands still while the
//! process is paused.
//!
//! A panic in the core ends only the work on that group, which then continues from its committed state. Members keep
//! their partitions, and waiting requests are sent again. The request that caused the panic gets an error that clients
//! do not retry, or it would hit one coordinator after another. The simulator still counts every panic as a failure.
//!
//! Invariants: a cell adopts state only from the image last applied here, so it never sees an older one after
//! a newer; an idle cell without waiting requests and members is dropped, so that memory follows the groups
//! in use.
//!
//! A failover leaves a group's generation unchanged, so the compare-and-set of a former coordinator would still
//! succeed, and expel members that it could not hear. From metadata version 14 on, each decision about members
//! therefore names its coordinator (`Command::Coordinated`). `apply` rejects it unless that broker coordinates the
//! group, and was not fenced after the decision.
//!
//! Other commands need no coordinator's name. A commit is its member's request, and `apply` checks the member and the
//! order of its commits. Offsets expire by the members in the image, and not by anybody's silence. The timeout of a
//! transaction limits its age, which every node measures and none can overestimate.

mod cell;
mod consumer;
mod expiry;
mod migration;
mod offsets;
mod owners;
mod share;

pub use offsets::check_commit_size;
pub use share::{Membership, ShareHeartbeat, ShareMembers, check_share_ids, share_assignment};

use crate::context::Context;
use crate::context::clock_watch::ClockWatch;
use crate::error::ServeError;
use cell::{Cell, CellState, Effects, Limits, ProtocolState, Waiter, with_members};
use owners::GroupOwners;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::group::classic::{
    ClassicResponse, GroupDescription, GroupLimits, GroupState, JoinRequest, JoinResponse, SyncRequest,
    SyncResponse,
};
use strandline_core::group::consumer::{ConsumerGroupLimits, phase_of};
use strandline_core::group::{Effect, GroupError, GroupPhase, Now, ReplyId, coordinator_for};
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Limit, Owner};
use strandline_metadata::machine::check_group_id;
use strandline_metadata::{CommittedOffset, Delta, Group, Image};
use strandline_record::{BrokerId, Generation, TopicPartition};
use tokio::sync::oneshot;

/// Maximum groups held at once. Further ones are refused until some end.
const MAX_CELLS: usize = 100_000;
/// Time within which healthy members join a rebalance: a few heartbeats and one poll.
const USUAL_REBALANCE: Duration = Duration::from_secs(10);
/// Additional time beyond the longest wait that a member asked for.
const GRACE: Duration = Duration::from_secs(10);

/// All groups that this node coordinates.
#[derive(Debug)]
pub struct Groups {
    pub share_members: ShareMembers,
    owners: GroupOwners,
    context: Arc<Context>,
    limits: Limits,
    shared: Mutex<GroupTable>,
    next_reply: AtomicU64,
    expiry: Mutex<ClockWatch>,
    /// Whether this node was left behind by the cluster at the last tick.
    is_left_behind: AtomicBool,
}

#[derive(Debug, Default)]
struct GroupTable {
    image: Option<Arc<Image>>,
    cells: BTreeMap<Arc<str>, Arc<Cell>>,
}

impl Groups {
    pub fn new(context: Arc<Context>) -> Arc<Self> {
        let config = &context.config;
        let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        let classic = GroupLimits {
            session_timeout_min_ms: ms(config.group_min_session_timeout),
            session_timeout_max_ms: ms(config.group_max_session_timeout),
            initial_rebalance_delay_ms: ms(config.group_initial_rebalance_delay),
            max_members: config.group_max_size,
            ..GroupLimits::default()
        };
        let consumer = ConsumerGroupLimits {
            session_timeout_ms: ms(config.group_consumer_session_timeout),
            heartbeat_interval_ms: ms(config.group_consumer_heartbeat_interval),
            max_members: config.group_consumer_max_size,
            assignors: config.group_consumer_assignors.clone(),
            ..ConsumerGroupLimits::default()
        };
        let limits = Limits { classic, consumer };
        let next_reply = AtomicU64::new(1);
        let share_members = ShareMembers::new(context.clone());
        Arc::new(Groups {
            share_members,
            owners: GroupOwners::default(),
            context,
            limits,
            shared: Mutex::default(),
            next_reply,
            expiry: Mutex::default(),
            is_left_behind: AtomicBool::new(false),
        })
    }

    /// Returns the group's coordinator, according to this node's image.
    pub fn coordinator(&self, group: &str) -> Option<BrokerId> {
        self.coordinator_in(&self.context.image(), group)
    }

    /// A node that is cut off names the coordinator that the others have chosen if they run.
    pub fn coordinator_in(&self, image: &Image, group: &str) -> Option<BrokerId> {
        coordinator(&self.context, image, group)
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.context.clock.running_ms(), wall_ms: self.context.clock.wall_ms() }
    }

    /// Returns the group's cell, if this node coordinates it.
    fn cell(&self, group: &str) -> Result<Arc<Cell>, ServeError> {
        check_group_id(group).map_err(ServeError::InvalidRequest)?;
        let mut shared = self.shared.lock();
        let Some(image) = shared.image.clone() else {
            return Err(ServeError::ClusterNotReady("this node is still starting".to_owned()));
        };
        let coordinator = self.coordinator_in(&image, group);
        if coordinator != Some(self.context.id) {
            return Err(ServeError::NotCoordinator(coordinator));
        }
        if let Some(cell) = shared.cells.get(group) {
            return Ok(cell.clone());
        }
        if shared.cells.len() >= MAX_CELLS {
            return Err(ServeError::Throttled);
        }
        let name: Arc<str> = group.into();
        let cell = Cell::adopt(&name, &image, &self.limits, self.now());
        shared.cells.insert(name, cell.clone());
        Ok(cell)
    }

    /// Locks a group of the classic protocol, lets `decide` change it, and carries out the effects.
    fn with<T>(
        self: &Arc<Self>,
        group: &str,
        decide: impl FnOnce(&mut GroupState, Now) -> (T, Vec<Effect<ClassicResponse>>),
    ) -> Result<T, ServeError> {
        self.on_cell(group, |cell, state, now| {
            let Some(ProtocolState::Classic(classic)) = state.group.as_mut() else {
                return Err(consumer::not_classic(false));
            };
            let (value, effects) = decide(classic, now);
            self.carry_out(cell, state, Effects::Classic(effects));
            Ok(value)
        })?
    }

    /// Returns the image last applied here.
    fn applied_image(&self) -> Result<Arc<Image>, ServeError> {
        let image = self.shared.lock().image.clone();
        image.ok_or_else(|| ServeError::ClusterNotReady("this node is still starting".to_owned()))
    }

    /// Locks the group's cell and runs `work`. The cell's `group` is present.
    fn on_cell<T>(
        &self,
        group: &str,
        work: impl FnOnce(&Arc<Cell>, &mut CellState, Now) -> T,
    ) -> Result<T, ServeError> {
        loop {
            let cell = self.cell(group)?;
            let mut state = cell.state.lock();
            // The cell was emptied after it was found. It cannot be found again, so the loop ends with
            // another cell, or with the coordinator that the image names now.
            if state.group.is_some() {
                let worked = self.contain(&cell, &mut state, |state| work(&cell, state, self.now()));
                return worked.ok_or_else(|| {
                    // Not retriable: the same request would disturb the group again.
                    let why =
                        "the group's coordinator failed on it, which is a bug; the node's log has the cause";
                    ServeError::InvalidRequest(why.to_owned())
                });
            }
        }
    }

    /// Error that names the new coordinator, after this node has released the group.
    fn moved(&self, group: &str) -> ServeError {
        ServeError::NotCoordinator(self.coordinator(group).filter(|broker| *broker != self.context.id))
    }

    /// Applies a metadata change: committed generations, and groups that another node coordinates now.
    pub fn apply(self: &Arc<Self>, image: &Arc<Image>, delta: &Delta) {
        self.share_members.apply(image, delta);
        self.owners.apply(image, delta);
        self.shared.lock().image = Some(image.clone());
        if delta.full || !delta.brokers.is_empty() {
            self.redistribute();
        }
        let shared = self.shared.lock();
        let changed: Vec<(Arc<str>, Arc<Cell>)> = if delta.full {
            shared.cells.iter().map(|(name, cell)| (name.clone(), cell.clone())).collect()
        } else {
            delta
                .groups
                .iter()
                .filter_map(|name| Some((name.clone(), shared.cells.get(name)?.clone())))
                .collect()
        };
        let mut assigning: Vec<Arc<Cell>> = Vec::new();
        if delta.full || !delta.topics.is_empty() {
            assigning.extend(shared.cells.values().cloned());
        }
        drop(shared);
        for (name, cell) in changed {
            self.follow(&name, &cell, image);
        }
        for cell in assigning {
            self.contain(&cell, &mut cell.state.lock(), |state| {
                if let Some(ProtocolState::Consumer(group)) = state.group.as_mut() {
                    let effects = group.topics_changed(image, self.now());
                    self.carry_out(&cell, state, Effects::Consumer(effects));
                }
            });
        }
    }

    /// Releases the groups that this node does not coordinate, and adopts those with members that it does. That happens
    /// even before a request, so that members that died in the meantime expire.
    fn redistribute(self: &Arc<Self>) {
        let mut shared = self.shared.lock();
        let Some(image) = shared.image.clone() else { return };
        let mut moved = Vec::new();
        shared.cells.retain(|name, cell| {
            let stays = coordinates(&self.context, &image, name);
            if !stays {
                moved.push(cell.clone());
            }
            stays
        });
        for name in with_members(&image).filter(|name| coordinates(&self.context, &image, name)) {
            if !shared.cells.contains_key(name) && shared.cells.len() < MAX_CELLS {
                shared.cells.insert(name.clone(), Cell::adopt(name, &image, &self.limits, self.now()));
            }
        }
        drop(shared);
        for cell in moved {
            self.unload(&cell);
        }
    }

    fn unload(self: &Arc<Self>, cell: &Arc<Cell>) {
        self.contain(cell, &mut cell.state.lock(), |state| {
            if let Some(group) = state.group.take() {
                let effects = group.unload();
                self.carry_out(cell, state, effects);
            }
            // Waiting members ask the new coordinator.
            state.waiting.clear();
        });
    }

    /// Handles session and rebalance time-outs and retries. Called about every 100 ms.
    pub fn tick(self: &Arc<Self>) {
        let is_left_behind = self.context.contacts.left_behind().is_some();
        if self.is_left_behind.swap(is_left_behind, Ordering::Relaxed) != is_left_behind {
            self.share_members.adopt_all(&self.context.image());
            self.redistribute();
        }
        let cells: Vec<(Arc<str>, Arc<Cell>)> =
            self.shared.lock().cells.iter().map(|(name, cell)| (name.clone(), cell.clone())).collect();
        let now = self.now();
        let Ok(image) = self.applied_image() else { return };
        self.expire_offsets(&image, self.context.now_ms());
        self.share_members.tick();
        for (name, cell) in cells {
            self.contain(&cell, &mut cell.state.lock(), |state| {
                let Some(group) = state.group.as_mut() else { return };
                let effects = group.tick(&image, now);
                self.carry_out(&cell, state, effects);
                let idle =
                    state.waiting.is_empty() && state.group.as_ref().is_some_and(ProtocolState::is_idle);
                if idle {
                    self.forget(&name, &cell);
                    state.group = None;
                }
            });
        }
    }

    /// Removes an idle cell. Lock order: a cell, then the table of cells.
    fn forget(&self, name: &Arc<str>, cell: &Arc<Cell>) {
        let mut shared = self.shared.lock();
        if shared.cells.get(name).is_some_and(|known| Arc::ptr_eq(known, cell)) {
            shared.cells.remove(name);
        }
    }

    // ---- requests ----

    pub async fn join(
        self: &Arc<Self>,
        group: &str,
        request: JoinRequest,
    ) -> Result<JoinResponse, ServeError> {
        self.check_not_share_group(group).await?;
        let request = match self.join_consumers(group, request).await? {
            Ok(joined) => return Ok(joined),
            Err(request) => request,
        };
        let wait =
            Duration::from_millis(u64::from(request.rebalance_timeout_ms.max(request.session_timeout_ms)));
        let response = tokio::select! {
            biased;
            response = self.wait_for(group, wait, true, |state, reply, now| state.join(request, reply, now)) => response?,
            never = self.report_long_rebalance(group) => match never {},
        };
        match response {
            ClassicResponse::Join(response) => Ok(response),
            ClassicResponse::Sync(_) => unreachable!("a join is answered as a join"),
        }
    }

    /// Records the member for which a join waits, once the rebalance takes longer than usual.
    async fn report_long_rebalance(self: &Arc<Self>, group: &str) -> Infallible {
        tokio::time::sleep(USUAL_REBALANCE).await;
        while self.awaited_member(group).is_none() {
            tokio::time::sleep(USUAL_REBALANCE).await;
        }
        let describe = || Bottleneck {
            limit: Limit::Rebalance,
            owner: self.awaited_member(group).map_or(Owner::Unknown, Owner::Client),
            affected: AffectedClients::Group(group.into()),
        };
        self.context.bottlenecks.during(describe, std::future::pending()).await
    }

    /// Returns the client of a member that has not joined the group's rebalance.
    fn awaited_member(self: &Arc<Self>, group: &str) -> Option<ClientName> {
        self.with(group, |state, _| (state.awaited_member().map(client_of), Vec::new())).ok()?
    }

    /// Refuses a new group if the client has its share of the cluster's groups.
    pub fn admit_group(&self, client: &ClientName, group: &str) -> Result<(), ServeError> {
        let outcome = self.owners.admit_group(client, group);
        self.report_if_full(group, &outcome);
        outcome
    }

    /// Refuses offsets of further partitions if the client has its share of the memory for committed offsets.
    pub fn admit_offsets(
        &self,
        client: &ClientName,
        group: &str,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<(), ServeError> {
        let outcome = self.owners.admit_offsets(client, group, offsets);
        self.report_if_full(group, &outcome);
        outcome
    }

    /// Records the outcome of a group's request, if the limit of all groups or of all offsets has refused it.
    pub fn report_if_full<T>(&self, group: &str, outcome: &Result<T, ServeError>) {
        if let Err(ServeError::Rejected(strandline_metadata::Rejection::TooManyGroups(_))) = outcome {
            let affected = AffectedClients::Group(group.into());
            self.context.bottlenecks.refused(Bottleneck {
                limit: Limit::Groups,
                owner: self.owners.largest(),
                affected,
            });
        }
    }

    /// Refuses a consumer that joins a share group. That is final, so it needs the newest image.
    async fn check_not_share_group(&self, group: &str) -> Result<(), ServeError> {
        if self.context.image().share_group(group).is_some() {
            self.context.metadata.linearize().await?;
            self.context.image().check_not_share_group(&group.into()).map_err(ServeError::Rejected)?;
        }
        Ok(())
    }

    pub async fn sync(
        self: &Arc<Self>,
        group: &str,
        request: SyncRequest,
    ) -> Result<SyncResponse, ServeError> {
        if let Some(synced) = self.sync_consumers(group, &request)? {
            return Ok(synced);
        }
        let wait = Duration::from_millis(u64::from(self.limits.classic.session_timeout_max_ms));
        let response =
            self.wait_for(group, wait, false, |state, reply, now| state.sync(request, reply, now)).await?;
        match response {
            ClassicResponse::Sync(response) => Ok(response),
            ClassicResponse::Join(_) => unreachable!("a sync is answered as a sync"),
        }
    }

    fn refused(&self, group: &str, error: GroupError) -> ServeError {
        match error {
            GroupError::NotCoordinator => self.moved(group),
            error => ServeError::Group(error),
        }
    }

    /// Sends a classic request that a later event may complete, and waits for the response or until the node stops.
    async fn wait_for(
        self: &Arc<Self>,
        group: &str,
        wait: Duration,
        joins: bool,
        request: impl FnOnce(&mut GroupState, ReplyId, Now) -> Vec<Effect<ClassicResponse>>,
    ) -> Result<ClassicResponse, ServeError> {
        let reply = ReplyId(self.next_reply.fetch_add(1, Ordering::Relaxed));
        let (tx, rx) = oneshot::channel();
        let cell = self.on_cell(group, |cell, state, now| {
            if joins && matches!(&state.group, Some(ProtocolState::Consumer(empty)) if empty.is_idle()) {
                let next = ProtocolState::classic(&group.into(), &*self.applied_image()?, &self.limits, now);
                self.replace(cell, state, next);
            }
            let Some(ProtocolState::Classic(classic)) = state.group.as_mut() else {
                return Err(consumer::not_classic(joins));
            };
            let effects = request(classic, reply, now);
            state.waiting.insert(reply, Waiter::Classic(tx));
            self.carry_out(cell, state, Effects::Classic(effects));
            Ok(cell.clone())
        })??;
        // If the client goes away, this future is dropped, and the guard informs the group.
        let _guard = AbandonGuard { groups: self.clone(), cell, reply };
        self.await_response(group, rx, wait, || ServeError::Group(GroupError::RebalanceInProgress)).await
    }

    /// Waits for the response to a request. The result is `timed_out` if none comes within `wait` and [`GRACE`].
    async fn await_response<A>(
        &self,
        group: &str,
        response: oneshot::Receiver<Result<A, GroupError>>,
        wait: Duration,
        timed_out: fn() -> ServeError,
    ) -> Result<A, ServeError> {
        let response = tokio::select! {
            biased;
            response = tokio::time::timeout(wait + GRACE, response) => response.map_err(|_| timed_out())?,
            // The member can ask the next coordinator, or this node after its restart.
            () = self.context.stopping.cancelled() => return Err(ServeError::ShuttingDown),
        };
        response.unwrap_or(Err(GroupError::NotCoordinator)).map_err(|error| self.refused(group, error))
    }

    pub fn heartbeat(
        self: &Arc<Self>,
        group: &str,
        member: &str,
        instance: Option<&str>,
        generation: Generation,
    ) -> Result<(), ServeError> {
        if self.beat_consumers(group, member, instance, generation)?.is_some() {
            return Ok(());
        }
        self.with(group, |state, now| (state.heartbeat(member, instance, generation, now), Vec::new()))?
            .map_err(ServeError::Group)
    }

    pub fn leave(
        self: &Arc<Self>,
        group: &str,
        member: &Arc<str>,
        instance: Option<&str>,
    ) -> Result<(), ServeError> {
        if self.leave_consumers(group, member, instance)?.is_some() {
            return Ok(());
        }
        self.with(group, |state, now| state.leave(member, instance, now))?.map_err(ServeError::Group)
    }

    /// Describes a group that this node coordinates.
    pub fn describe(self: &Arc<Self>, group: &str) -> Result<GroupDescription, ServeError> {
        if let Some(consumers) = self.describe_consumers(group)? {
            return Ok(consumer::as_classic(consumers, &self.context.image()));
        }
        let mut described = self.on_cell(group, |_, state, _| match &state.group {
            Some(ProtocolState::Classic(classic)) => classic.describe(),
            _ => GroupDescription {
                phase: GroupPhase::Dead,
                generation: Generation(0),
                protocol_type: "".into(),
                protocol: "".into(),
                leader: None,
                members: Vec::new(),
            },
        })?;
        let image = self.context.image();
        let id = Arc::from(group);
        if described.phase == GroupPhase::Dead
            && (image.group_offsets(&id).next().is_some()
                || image.transactions.pending_offsets(&id).next().is_some())
        {
            // The group never had members, but offsets were committed for it or are pending.
            described.phase = GroupPhase::Empty;
        }
        Ok(described)
    }

    /// Lists all groups with their committed state. Only the coordinator knows about a rebalance in progress.
    pub fn list(&self) -> Vec<(Arc<str>, GroupPhase, Arc<str>)> {
        let image = self.context.image();
        let mut listed: BTreeMap<Arc<str>, (GroupPhase, Arc<str>)> = image
            .groups_with_offsets()
            .map(|group| (group.clone(), (GroupPhase::Empty, Arc::from(""))))
            .collect();
        for (name, group) in image.groups.iter() {
            listed.insert(name.clone(), (agreed_phase(group), group.protocol_type.clone()));
        }
        for (name, group) in image.consumer_groups.iter() {
            listed.insert(name.clone(), (phase_of(group), "consumer".into()));
        }
        listed.into_iter().map(|(name, (phase, kind))| (name, phase, kind)).collect()
    }
}

fn agreed_phase(group: &Group) -> GroupPhase {
    match (group.members.is_empty(), group.assigned) {
        (true, _) => GroupPhase::Empty,
        (false, true) => GroupPhase::Stable,
        (false, false) => GroupPhase::CompletingRebalance,
    }
}

/// See [`Groups::coordinator_in`].
fn coordinator(context: &Context, image: &Image, group: &str) -> Option<BrokerId> {
    match context.contacts.left_behind() {
        Some(cut_off) => coordinator_for(group, image.coordinators().filter(|id| !cut_off.includes(*id))),
        None => image.coordinator(group),
    }
}

/// Names the client of a member. Its user is not known.
fn client_of(member: &strandline_metadata::GroupMember) -> ClientName {
    // Kafka's members have the host `/ADDRESS`, and those of the SDK `ADDRESS:PORT`.
    let address = match member.client_host.parse::<SocketAddr>() {
        Ok(socket) => socket.ip().to_string().into(),
        Err(_) => member.client_host.trim_start_matches('/').into(),
    };
    ClientName { client_id: member.client_id.clone(), ..ClientName::of_address(address) }
}

fn coordinates(context: &Context, image: &Image, group: &str) -> bool {
    coordinator(context, image, group) == Some(context.id)
}

/// Informs the group, when dropped, that its response is no longer awaited.
struct AbandonGuard {
    groups: Arc<Groups>,
    cell: Arc<Cell>,
    reply: ReplyId,
}

impl Drop for AbandonGuard {
    fn drop(&mut self) {
        let mut state = self.cell.state.lock();
        if state.waiting.remove(&self.reply).is_none() {
            return; // It has got its response.
        }
        self.groups.contain(&self.cell, &mut state, |state| {
            if let Some(ProtocolState::Classic(group)) = state.group.as_mut() {
                let effects = group.abandon(self.reply, self.groups.now());
                self.groups.carry_out(&self.cell, state, Effects::Classic(effects));
            }
        });
    }
}
