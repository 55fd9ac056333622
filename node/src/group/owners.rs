//! Shares the cluster's limits of groups and committed offsets among their owners, by the rule of [`FairTable`].
//!
//! The metadata enforces the limits, but does not know users. So each node remembers the owner of the groups that it
//! has admitted, and refuses an owner that has its share before anything is proposed. A restart forgets the owners.
//!
//! Invariant: the holdings of a group are its use in an image that was applied here. A commit that only replaces offsets
//! brings no new image, so a change of their metadata counts from the group's next other change.

use crate::access::owner_of;
use crate::error::ServeError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_limits::{ClientName, FairTable, Holding, Owner};
use strandline_metadata::machine::{MAX_GROUP_BYTES, MAX_GROUPS, MAX_OFFSET_BYTES, check_group_id};
use strandline_metadata::version::GROUP_BYTES_LIMIT_SINCE;
use strandline_metadata::{CommittedOffset, Delta, Image, Rejection, offset_cost};
use strandline_record::TopicPartition;

/// Most groups whose owner is remembered. Groups that consist only of offsets can be many more, but this number of
/// them already uses a tenth of the memory for offsets.
const MAX_OWNED_GROUPS: usize = 2 * MAX_GROUPS;
/// Number of later admissions after which a group is forgotten if it has not appeared in the metadata.
const MAX_AWAITED_GROUPS: usize = 10_000;

/// The owners of the groups that this node has admitted, and their use of the cluster's limits.
#[derive(Debug)]
pub struct GroupOwners {
    slots: FairTable,
    group_bytes: FairTable,
    offset_bytes: FairTable,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    image: Arc<Image>,
    groups: BTreeMap<Arc<str>, GroupHoldings>,
    /// The groups that were admitted last, the oldest first. Their requests may still fail.
    awaited: VecDeque<Arc<str>>,
}

#[derive(Debug)]
struct GroupHoldings {
    slot: Holding,
    group_bytes: Holding,
    offset_bytes: Holding,
}

impl Default for GroupOwners {
    fn default() -> Self {
        GroupOwners {
            slots: FairTable::new(MAX_GROUPS),
            group_bytes: FairTable::new(MAX_GROUP_BYTES as usize),
            offset_bytes: FairTable::new(MAX_OFFSET_BYTES as usize),
            state: Mutex::default(),
        }
    }
}

impl GroupOwners {
    /// Checks that a client may create `group`, and makes it the owner. A group that exists is always admitted.
    pub fn admit_group(&self, client: &ClientName, group: &str) -> Result<(), ServeError> {
        let group = Arc::from(group);
        let mut state = self.state.lock();
        let image = &state.image;
        if image.group_cost(&group) > 0 {
            return Ok(());
        }
        let owner = owner_of(client);
        if has_limits(image) {
            if !self.slots.has_room_at(group_count(image), &owner, 1) {
                return Err(refusal(&format!("{MAX_GROUPS} groups")));
            }
            if !self.group_bytes.has_room_at(image.group_bytes as usize, &owner, 1) {
                return Err(refusal(&format!("{} MiB for groups", MAX_GROUP_BYTES >> 20)));
            }
        }
        self.remember(&mut state, group, owner);
        Ok(())
    }

    /// Checks that a client may commit these offsets, and makes it the owner of a group that has none. Offsets that
    /// replace older ones are always admitted.
    pub fn admit_offsets(
        &self,
        client: &ClientName,
        group: &str,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<(), ServeError> {
        // Searched without the lock, which all commits need.
        let image = self.state.lock().image.clone();
        let present = image.offsets.of_group(group);
        let new = offsets.iter().filter(|(tp, _)| present.get(*tp).is_none());
        let more: u64 = new.map(|(_, offset)| offset_cost(group, offset)).sum();
        if more == 0 {
            return Ok(());
        }
        let owner = owner_of(client);
        let has_room = self.offset_bytes.has_room_at(image.offset_bytes as usize, &owner, more as usize);
        if has_limits(&image) && !has_room {
            return Err(refusal(&format!("{} MiB for committed offsets", MAX_OFFSET_BYTES >> 20)));
        }
        self.remember(&mut self.state.lock(), group.into(), owner);
        Ok(())
    }

    /// Returns the owner that uses most of the limit that is nearest.
    pub(super) fn largest(&self) -> Owner {
        let image = self.state.lock().image.clone();
        let used_ppm = [
            (&self.slots, 1_000_000 * group_count(&image) as u64 / MAX_GROUPS as u64),
            (&self.group_bytes, 1_000_000 * image.group_bytes / MAX_GROUP_BYTES),
            (&self.offset_bytes, 1_000_000 * image.offset_bytes / MAX_OFFSET_BYTES),
        ];
        let fullest = used_ppm.into_iter().max_by_key(|(_, ppm)| *ppm);
        fullest.map_or(Owner::Unknown, |(table, _)| table.largest_owner())
    }

    /// Follows a change of the metadata, and forgets the groups that are gone.
    pub(super) fn apply(&self, image: &Arc<Image>, delta: &Delta) {
        let mut state = self.state.lock();
        state.image = image.clone();
        if delta.full {
            state.groups.retain(|group, holdings| {
                holdings.count(image, group);
                !holdings.is_empty()
            });
            return;
        }
        let with_offsets = delta.offsets.iter().map(|(group, _)| group);
        for group in delta.groups.iter().chain(with_offsets) {
            if let Some(holdings) = state.groups.get_mut(group) {
                holdings.count(image, group);
                state.forget_if_empty(group);
            }
        }
    }

    /// Counts a group for `owner`, unless it has an owner.
    fn remember(&self, state: &mut State, group: Arc<str>, owner: ClientName) {
        let is_valid = check_group_id(&group).is_ok();
        if !is_valid || state.groups.contains_key(&group) || state.groups.len() >= MAX_OWNED_GROUPS {
            return;
        }
        let owner = Arc::new(owner);
        let mut holdings = GroupHoldings {
            slot: self.slots.hold(&owner, 0),
            group_bytes: self.group_bytes.hold(&owner, 0),
            offset_bytes: self.offset_bytes.hold(&owner, 0),
        };
        holdings.count(&state.image, &group);
        state.groups.insert(group.clone(), holdings);
        state.awaited.push_back(group);
        if state.awaited.len() > MAX_AWAITED_GROUPS
            && let Some(oldest) = state.awaited.pop_front()
        {
            state.forget_if_empty(&oldest);
        }
    }
}

impl State {
    fn forget_if_empty(&mut self, group: &str) {
        if self.groups.get(group).is_some_and(GroupHoldings::is_empty) {
            self.groups.remove(group);
        }
    }
}

impl GroupHoldings {
    fn count(&mut self, image: &Image, group: &Arc<str>) {
        let bytes = image.group_cost(group) as usize;
        self.slot.resize(usize::from(bytes > 0));
        self.group_bytes.resize(bytes);
        self.offset_bytes.resize(image.offsets.of_group(group).cost(group) as usize);
    }

    fn is_empty(&self) -> bool {
        self.slot.amount() == 0 && self.offset_bytes.amount() == 0
    }
}

/// Whether the metadata enforces all three limits. A cluster with an older version may be beyond them.
fn has_limits(image: &Image) -> bool {
    image.metadata_version >= GROUP_BYTES_LIMIT_SINCE
}

fn group_count(image: &Image) -> usize {
    image.groups.size() + image.consumer_groups.size() + image.share_groups.size()
}

/// Returns the error with which the metadata also refuses at the limit.
fn refusal(limit: &str) -> ServeError {
    ServeError::Rejected(Rejection::TooManyGroups(format!(
        "the cluster is near its limit of {limit}, and this client has its share; delete groups that are no longer \
         used"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::Group;
    use strandline_record::{Generation, Offset, PartitionId, TopicId};

    fn user(name: &str) -> ClientName {
        ClientName { user: format!("User:{name}").into(), ..ClientName::default() }
    }

    fn empty_image() -> Image {
        Image { metadata_version: GROUP_BYTES_LIMIT_SINCE, ..Image::default() }
    }

    fn offset(partition: i32) -> (TopicPartition, CommittedOffset) {
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(partition) };
        let offset = CommittedOffset {
            offset: Offset(1),
            leader_epoch: None,
            metadata: None,
            commit_time_ms: 0,
            origin: Default::default(),
        };
        (tp, offset)
    }

    /// Adds a group without members to the image, and applies that change.
    fn create(owners: &GroupOwners, image: &mut Image, name: &str) {
        let group = Group {
            generation: Generation(1),
            protocol_type: "consumer".into(),
            protocol: "".into(),
            leader: None,
            members: BTreeMap::new(),
            changed_at_ms: 0,
            assigned: true,
        };
        image.put_classic_group(name.into(), Arc::new(group));
        owners.apply(&Arc::new(image.clone()), &Delta { groups: [name.into()].into(), ..Delta::default() });
    }

    /// Applies an image in which the offset of the group `g` in partition 0 has changed.
    fn apply_offset(owners: &GroupOwners, image: &Image) {
        let mut delta = Delta::default();
        delta.offsets.add(&"g".into(), [offset(0).0]);
        owners.apply(&Arc::new(image.clone()), &delta);
    }

    #[test]
    fn a_user_that_keeps_creating_groups_is_refused_before_others_and_is_named() {
        let owners = GroupOwners { slots: FairTable::new(100), ..GroupOwners::default() };
        let mut image = empty_image();
        for number in 0..90 {
            let name = format!("g{number}");
            owners.admit_group(&user("careless"), &name).unwrap();
            create(&owners, &mut image, &name);
        }
        let refused = owners.admit_group(&user("careless"), "new");
        assert!(matches!(refused, Err(ServeError::Rejected(Rejection::TooManyGroups(_)))));
        owners.admit_group(&user("careless"), "g0").expect("its groups go on");
        owners.admit_group(&user("careful"), "new").unwrap();
        assert_eq!(owners.largest(), Owner::Client(user("careless")));

        owners.apply(&Arc::new(empty_image()), &Delta { full: true, ..Delta::default() });
        assert_eq!((owners.slots.total(), owners.group_bytes.total()), (0, 0));
        owners.admit_group(&user("careless"), "new").expect("its groups were deleted");
    }

    #[test]
    fn near_the_limit_the_owner_of_offsets_may_only_replace_them() {
        let owners = GroupOwners::default();
        let (tp, committed) = offset(0);
        let cost = offset_cost("g", &committed);
        let mut image = empty_image();
        owners.admit_offsets(&user("careless"), "g", &[offset(0)]).unwrap();
        image.put_offset("g".into(), tp, committed);
        image.offset_bytes = MAX_OFFSET_BYTES - cost;
        apply_offset(&owners, &image);
        apply_offset(&owners, &image);
        assert_eq!(owners.offset_bytes.total(), cost as usize, "a replaced offset counts once");

        assert!(owners.admit_offsets(&user("careless"), "g", &[offset(1)]).is_err());
        owners.admit_offsets(&user("careless"), "g", &[offset(0)]).unwrap();
        owners.admit_offsets(&user("careful"), "h", &[offset(0)]).unwrap();
        assert_eq!(owners.largest(), Owner::Client(user("careless")));

        apply_offset(&owners, &empty_image());
        assert!(!owners.state.lock().groups.contains_key("g"));
    }

    #[test]
    fn groups_that_never_appear_are_forgotten() {
        let owners = GroupOwners::default();
        for number in 0..MAX_AWAITED_GROUPS + 10 {
            owners.admit_group(&user("a"), &number.to_string()).unwrap();
        }
        assert_eq!(owners.state.lock().groups.len(), MAX_AWAITED_GROUPS);
    }
}
