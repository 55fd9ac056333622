//! Encoding of a whole image.
//!
//! ```text
//!   magic    8 bytes   "STRNDIMG"
//!   version  u32 LE    3, or 4 if parts follow the image
//!   crc32c   u32 LE    over length and body
//!   length   u64 LE    of the body
//!   body               postcard of `Image`, then for each part: number │ bytes │ postcard of the value
//! ```
//!
//! Invariants: `decode(encode(image)) == image`; an image accepted by `decode` satisfies [`Image::check`], so
//! bytes from a peer or a bad disk can never make `apply` panic.
//!
//! # How to add a field to `Image`
//!
//! The encoding of [`Image`] and of all types in it never changes, because nodes of several versions send
//! each other snapshots. Mark the new field `#[serde(skip)]` and add a part for it, with the next free
//! number, to `part_table!` in this file. While the field has its default, older versions can read the
//! snapshot; after that they refuse it. The state store stores the parts too.

use crate::consumer_group::AssignmentEpochs;
use crate::image::{CommitOrigin, Image};
use crate::transactions::{ProducerExtras, TransactionalProducer};
use crate::version::MetadataVersion;
use serde::{Serialize, de::DeserializeOwned};
use std::sync::Arc;
use strandline_record::{ProducerId, crc32c};

const MAGIC: &[u8; 8] = b"STRNDIMG";
const VERSION: u32 = 3;
const VERSION_WITH_PARTS: u32 = 4;
const HEADER_BYTES: usize = 24;

/// Reason why bytes are not a valid snapshot. A retry with the same bytes fails again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("not a metadata snapshot")]
    NotASnapshot,
    #[error("metadata snapshot of version {0}; this build reads versions {VERSION} and {VERSION_WITH_PARTS}")]
    Version(u32),
    #[error(
        "the metadata snapshot has part {0}, which only newer versions of Strandline support: upgrade this node"
    )]
    UnknownPart(u32),
    #[error(
        "the metadata snapshot uses metadata version {0}, but this build only supports versions up to {latest}: \
         upgrade this node",
        latest = MetadataVersion::LATEST
    )]
    UnknownMetadataVersion(MetadataVersion),
    #[error("the metadata snapshot has the wrong length")]
    Length,
    #[error("the checksum of the metadata snapshot does not match")]
    Checksum,
    #[error("the metadata snapshot cannot be decoded: {0}")]
    Decode(String),
    #[error("the metadata snapshot is inconsistent: {0}")]
    Inconsistent(String),
}

/// Defines the functions that encode and decode the parts, from their numbers and fields.
macro_rules! part_table {
    (small { $($number:literal $field:ident,)* } large { $($large_number:literal $large_field:ident,)* }) => {
        /// The small fields added to [`Image`] after its release, each with its number; `None` for those that have
        /// their default.
        pub fn parts(image: &Image) -> Vec<(u32, Option<Vec<u8>>)> {
            vec![$(($number, part(&image.$field))),*]
        }

        fn large_parts(image: &Image) -> Vec<(u32, Option<Vec<u8>>)> {
            let mut parts = vec![(ORIGINS, origins(image)), $(($large_number, part(&image.$large_field))),*];
            parts.extend([(PRODUCER_EXTRAS, producer_extras(image)), (ASSIGNED_AT, assigned_at(image))]);
            parts.sort_by_key(|(number, _)| *number);
            parts
        }

        /// Sets a part of the image to a value returned by [`parts`] for another one.
        pub fn set_part(image: &mut Image, number: u32, value: &[u8]) -> Result<(), SnapshotError> {
            match number {
                $($number => image.$field = decode_all(value)?,)*
                $($large_number => image.$large_field = decode_all(value)?,)*
                ORIGINS => set_origins(image, value)?,
                PRODUCER_EXTRAS => set_producer_extras(image, value)?,
                ASSIGNED_AT => set_assigned_at(image, value)?,
                number => return Err(SnapshotError::UnknownPart(number)),
            }
            if image.metadata_version > MetadataVersion::LATEST {
                return Err(SnapshotError::UnknownMetadataVersion(image.metadata_version));
            }
            Ok(())
        }
    };
}

part_table! {
    small {
        1 metadata_version,
        3 fenced_at,
        4 deleted_topics,
        5 offset_clock,
        6 offsets_expire,
        7 cordoned,
        8 processes,
        9 access_changed_at,
        10 standby,
        12 recoveries,
        13 node_configs,
        14 transaction_clock,
        20 transaction_limit,
        21 listeners,
        22 slow,
        30 balances_by_default,
        31 lacking_listener,
        32 broker_states,
        33 session_ends,
    }
    // These grow with the number of partitions, groups, topics, users, rules, schemas, transactional ids or links. The
    // state store stores them with the items that they belong to.
    large {
        2 former_members,
        11 new_replicas,
        101 empty_since,
        102 replication,
        103 users,
        104 acls,
        105 access_changes,
        106 awaited_replicas,
        107 given_up,
        108 inherited_configs,
        109 registry,
        110 transactions,
        111 links,
        112 group_configs,
        113 share_groups,
        114 progress,
        115 tiers,
        130 placement_rules,
        135 roles,
        136 sessions,
    }
}

/// The large part with the origins of the committed offsets, in the order of the offsets.
const ORIGINS: u32 = 100;

fn origins(image: &Image) -> Option<Vec<u8>> {
    let origins: Vec<CommitOrigin> = image.offsets.iter().map(|(_, offset)| offset.origin).collect();
    part(&origins.iter().any(|origin| *origin != CommitOrigin::default()).then_some(origins))
}

fn set_origins(image: &mut Image, value: &[u8]) -> Result<(), SnapshotError> {
    let origins = decode_all::<Option<Vec<CommitOrigin>>>(value)?.unwrap_or_default();
    if origins.len() != image.offsets.size() {
        return Err(SnapshotError::Length);
    }
    let mut origins = origins.into_iter();
    image.offsets.for_each_mut(|offset| offset.origin = origins.next().expect("counted above"));
    Ok(())
}

/// The large part with the [`ProducerExtras`] of transactional ids, by producer id.
const PRODUCER_EXTRAS: u32 = 120;

fn producer_extras(image: &Image) -> Option<Vec<u8>> {
    let all = image.transactions.iter().map(|(_, producer)| (producer.identity.id, producer.extras));
    part(&all.filter(|(_, extras)| *extras != ProducerExtras::default()).collect::<Vec<_>>())
}

fn set_producer_extras(image: &mut Image, value: &[u8]) -> Result<(), SnapshotError> {
    for (producer_id, extras) in decode_all::<Vec<(ProducerId, ProducerExtras)>>(value)? {
        let unknown =
            || SnapshotError::Inconsistent(format!("producer {producer_id} has no transactional id"));
        let (id, producer) = image.transactions.by_producer(producer_id).ok_or_else(unknown)?;
        let id = id.clone();
        let producer = TransactionalProducer { extras, ..producer.clone() };
        image.transactions.put(&id, producer);
    }
    Ok(())
}

/// The large part with the [`AssignmentEpochs`] of groups, by group id.
const ASSIGNED_AT: u32 = 121;

fn assigned_at(image: &Image) -> Option<Vec<u8>> {
    let all = image.consumer_groups.iter().map(|(id, group)| (id, &group.assigned_at));
    part(&all.filter(|(_, epochs)| !epochs.is_empty()).collect::<Vec<_>>())
}

fn set_assigned_at(image: &mut Image, value: &[u8]) -> Result<(), SnapshotError> {
    for (id, epochs) in decode_all::<Vec<(Arc<str>, AssignmentEpochs)>>(value)? {
        let unknown =
            || SnapshotError::Inconsistent(format!("assignments of group {id}, which does not exist"));
        Arc::make_mut(image.consumer_groups.get_mut(&id).ok_or_else(unknown)?).assigned_at = epochs;
    }
    Ok(())
}

fn part<T: Serialize + Default + PartialEq>(value: &T) -> Option<Vec<u8>> {
    (*value != T::default()).then(|| postcard::to_vec(value).expect("an image can be encoded"))
}

fn decode_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SnapshotError> {
    let (value, rest) =
        postcard::take_from_bytes(bytes).map_err(|error| SnapshotError::Decode(format!("{error:?}")))?;
    if rest.is_empty() { Ok(value) } else { Err(SnapshotError::Length) }
}

pub fn encode(image: &Image) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    postcard::to_extend(image, &mut bytes).expect("an image has no value that postcard cannot encode");
    let mut version = VERSION;
    for (number, value) in parts(image).into_iter().chain(large_parts(image)) {
        if let Some(value) = value {
            version = VERSION_WITH_PARTS;
            postcard::to_extend(&(number, value), &mut bytes).expect("bytes can be encoded");
        }
    }
    let length = (bytes.len() - HEADER_BYTES) as u64;
    bytes[16..24].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c(&bytes[16..]);
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..12].copy_from_slice(&version.to_le_bytes());
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

pub fn decode(bytes: &[u8]) -> Result<Image, SnapshotError> {
    let Some((header, body)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(SnapshotError::NotASnapshot);
    };
    if &header[..8] != MAGIC {
        return Err(SnapshotError::NotASnapshot);
    }
    let u32_at = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    let version = u32_at(8);
    if !(VERSION..=VERSION_WITH_PARTS).contains(&version) {
        return Err(SnapshotError::Version(version));
    }
    let length = u64::from_le_bytes(header[16..24].try_into().expect("eight bytes"));
    if length != body.len() as u64 {
        return Err(SnapshotError::Length);
    }
    if u32_at(12) != crc32c(&bytes[16..]) {
        return Err(SnapshotError::Checksum);
    }
    let (mut image, mut rest): (Image, &[u8]) =
        postcard::take_from_bytes(body).map_err(|e| SnapshotError::Decode(format!("{e:?}")))?;
    while version == VERSION_WITH_PARTS && !rest.is_empty() {
        let ((number, value), behind): ((u32, &[u8]), _) =
            postcard::take_from_bytes(rest).map_err(|e| SnapshotError::Decode(format!("{e:?}")))?;
        set_part(&mut image, number, value)?;
        rest = behind;
    }
    if !rest.is_empty() {
        return Err(SnapshotError::Length);
    }
    image.count_offset_bytes();
    image.count_group_bytes();
    image.check().map_err(SnapshotError::Inconsistent)?;
    Ok(image)
}
