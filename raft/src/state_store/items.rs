//! The image as the items of a key-value store.
//!
//! ```text
//!   key                              value (postcard)
//!   m                                version, AppliedPosition, scalars of the image; then the checksum, u64 BE
//!   b │ broker id u64 BE             Broker
//!   t │ topic id 16                  Topic
//!   p │ topic id 16 │ partition BE   Partition
//!   n │ topic id 16 │ partition BE   new replicas
//!   f │ topic id 16 │ partition BE   former members of the ISR
//!   g │ group                        Group
//!   k │ group                        ConsumerGroup (KIP-848), then AssignmentEpochs unless empty
//!   o │ group length u32 BE │ group │ topic id 16 │ partition BE   CommittedOffset, then CommitOrigin unless default
//!   e │ group                        Raft index at which a classic group lost its last member
//!   C │ group                        GroupConfigs
//!   S │ group                        ShareGroup
//!   P │ postcard of group and partition   ShareProgress
//!   q                                all quotas
//!   r │ topic id 16                  Replication
//!   w │ topic id 16                  replicas that wait for more brokers
//!   i │ topic id 16                  inherited settings
//!   l │ topic id 16 │ partition BE   count before a replica was given up
//!   M │ topic id 16 │ partition BE   PlacementRule
//!   u │ user                         UserCredentials
//!   A │ role                         RoleMembers
//!   U │ digest of a token 32         Session
//!   a                                all access rules
//!   c                                AccessChanges
//!   s │ postcard of SchemaKey        StoredSchema
//!   j │ postcard of Subject          SubjectState
//!   y │ context                      ContextState
//!   d │ transactional id             TransactionalProducer, then ProducerExtras unless default
//!   h │ topic id 16 │ partition BE   list of ClosingTransaction
//!   L │ link                         Link
//!   T │ topic id 16                  LinkedTopic
//!   G │ postcard of link and group   Raft index at which the group came here
//!   R │ topic id 16 │ partition BE   Rewind
//!   N │ postcard of link and note    one byte
//!   D                                Raft index of the last removal of or from a link
//!   O │ topic id 16 │ partition BE   RemoteLog
//!   B                                the bucket's id and all deleted tiers
//!   x │ number u32 BE                a part of the snapshot (`strandline_metadata::snapshot`)
//! ```

use serde::{Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use strandline_metadata::links::{LinkNote, Links, LinksDelta};
use strandline_metadata::registry::{SchemaKey, Subject};
use strandline_metadata::sessions::SessionId;
use strandline_metadata::snapshot;
use strandline_metadata::transactions::{ClosingTransaction, TransactionalProducer};
use strandline_metadata::{Broker, CommittedOffset, ConsumerGroup, Delta, Group, Image, Partition, Topic};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// Key of all quotas, which are few.
const QUOTAS: &[u8] = b"q";
/// Key of all access rules.
const ACLS: &[u8] = b"a";
/// Key of the latest changes of users and access rules.
const ACCESS_CHANGES: &[u8] = b"c";
/// Key of `Links::removed_at`.
const LINK_REMOVAL: &[u8] = b"D";
/// Key of the bucket's id and the deleted tiers.
const BUCKET: &[u8] = b"B";

/// New values by their keys. `None` removes an item.
pub(super) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

pub(super) fn write_changes(batch: &mut Changes, image: &Image, delta: &Delta) {
    for id in &delta.brokers {
        put(batch, broker_key(*id), image.brokers.get(id).map(|b| encode(&**b)));
    }
    for id in &delta.topics {
        put(batch, topic_key(*id), image.topics.get(id).map(|t| encode(&**t)));
    }
    for tp in &delta.partitions {
        put(batch, partition_key(*tp), image.partitions.get(tp).map(|p| encode(&**p)));
        put(batch, new_replicas_key(*tp), image.new_replicas.get(tp).map(encode));
        put(batch, former_members_key(*tp), image.former_members.get(tp).map(encode));
        put(batch, given_up_key(*tp), image.given_up.get(tp).map(encode));
        put(batch, placement_rule_key(*tp), image.placement_rules.get(tp).map(encode));
        // A remote log only ends when its tier is deleted.
        if delta.tiers || image.remote_log(*tp).is_some() {
            put(batch, remote_log_key(*tp), image.remote_log(*tp).map(encode));
        }
    }
    if delta.tiers {
        put(batch, BUCKET.to_vec(), encode_bucket(image));
    }
    for group in &delta.groups {
        put(batch, group_key(group), image.groups.get(group).map(|g| encode(&**g)));
        put(
            batch,
            consumer_group_key(group),
            image.consumer_groups.get(group).map(|g| encode_with(&**g, &g.assigned_at)),
        );
        put(batch, empty_key(group), image.empty_since.get(group).map(encode));
        put(batch, share_group_key(group), image.share_group(group).map(encode));
    }
    for group in &delta.group_configs {
        put(batch, group_configs_key(group), image.group_configs.get(group).map(encode));
    }
    for (group, tp) in &delta.progress {
        put(batch, progress_key(group, *tp), image.share_progress(group, *tp).map(encode));
    }
    for id in &delta.topics {
        put(batch, replication_key(*id), image.replication.get(id).map(|r| encode(&**r)));
        put(batch, awaited_key(*id), image.awaited_replicas.get(id).map(encode));
        put(batch, inherited_key(*id), image.inherited_configs.get(id).map(encode));
    }
    for user in &delta.users {
        put(batch, user_key(user), image.users.get(user).map(|u| encode(&**u)));
    }
    for id in &delta.sessions {
        put(batch, session_key(*id), image.sessions.get(*id).map(encode));
    }
    for role in &delta.roles {
        put(batch, role_key(role), image.roles.get(role).map(encode));
    }
    if delta.acls {
        put(batch, ACLS.to_vec(), Some(encode(&image.acls)));
    }
    if delta.acls || !delta.users.is_empty() || !delta.roles.is_empty() {
        put(batch, ACCESS_CHANGES.to_vec(), Some(encode(&image.access_changes)));
    }
    if delta.quotas {
        put(batch, QUOTAS.to_vec(), Some(encode(&image.quotas)));
    }
    let registry = &image.registry;
    for key in &delta.registry.schemas {
        put(batch, schema_key(key), registry.schemas().get(key).map(encode));
    }
    for subject in &delta.registry.subjects {
        put(batch, subject_key(subject), registry.subjects().get(subject).map(encode));
    }
    for context in &delta.registry.contexts {
        put(batch, context_key(context), registry.contexts().get(context).map(encode));
    }
    for id in &delta.transactions.ids {
        put(batch, transactional_key(id), image.transactions.get(id).map(|p| encode_with(p, &p.extras)));
    }
    for tp in &delta.transactions.closing {
        put(batch, closing_key(*tp), encode_closing(image, *tp));
    }
    for (group, partitions) in delta.offsets.iter() {
        let table = image.offsets.of_group(group);
        for tp in partitions {
            put(batch, offset_key(group, *tp), table.get(*tp).map(encode_offset));
        }
    }
    if !delta.links.is_empty() {
        write_links(batch, &image.links, &delta.links);
    }
}

fn write_links(batch: &mut Changes, links: &Links, delta: &LinksDelta) {
    for name in &delta.links {
        put(batch, [b"L", name.as_bytes()].concat(), links.get(name).map(encode));
    }
    for id in &delta.topics {
        put(batch, [b"T".as_slice(), id.0.as_bytes()].concat(), links.topic(*id).map(encode));
    }
    for key in &delta.groups {
        put(batch, [b"G".as_slice(), &encode(key)].concat(), links.groups.get(key).map(encode));
    }
    for tp in &delta.rewinds {
        put(batch, rewind_key(*tp), links.rewinds.get(tp).map(encode));
    }
    for key in &delta.notes {
        put(batch, [b"N".as_slice(), &encode(key)].concat(), links.has_note(&key.0, &key.1).then(|| vec![1]));
    }
    put(batch, LINK_REMOVAL.to_vec(), (links.removed_at > 0).then(|| encode(&links.removed_at)));
}

/// The items of all links; none for a cluster that never had one.
fn link_items(links: &Links) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + use<> {
    let notes =
        links.notes.iter().flat_map(|(link, notes)| notes.iter().map(|note| (link.clone(), note.clone())));
    let all = LinksDelta {
        links: links.by_name.keys().cloned().collect(),
        topics: links.topics.keys().copied().collect(),
        groups: links.groups.keys().cloned().collect(),
        rewinds: links.rewinds.keys().copied().collect(),
        notes: notes.collect(),
    };
    let mut items = Changes::new();
    write_links(&mut items, links, &all);
    items.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

/// All items except `m` and the small parts.
pub(super) fn all_items(image: &Image) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let closing: BTreeSet<TopicPartition> = image.transactions.all_closing().map(|(tp, _)| tp).collect();
    image
        .brokers
        .iter()
        .map(|(id, b)| (broker_key(*id), encode(&**b)))
        .chain(image.topics.iter().map(|(id, t)| (topic_key(*id), encode(&**t))))
        .chain(image.partitions.iter().map(|(tp, p)| (partition_key(*tp), encode(&**p))))
        .chain(image.new_replicas.iter().map(|(tp, new)| (new_replicas_key(*tp), encode(new))))
        .chain(image.former_members.iter().map(|(tp, former)| (former_members_key(*tp), encode(former))))
        .chain(image.groups.iter().map(|(id, g)| (group_key(id), encode(&**g))))
        .chain(
            image
                .consumer_groups
                .iter()
                .map(|(id, g)| (consumer_group_key(id), encode_with(&**g, &g.assigned_at))),
        )
        .chain(image.offsets.iter().map(|((group, tp), o)| (offset_key(group, *tp), encode_offset(o))))
        .chain(image.empty_since.iter().map(|(id, since)| (empty_key(id), encode(since))))
        .chain(image.replication.iter().map(|(id, r)| (replication_key(*id), encode(&**r))))
        .chain(image.awaited_replicas.iter().map(|(id, count)| (awaited_key(*id), encode(count))))
        .chain(image.inherited_configs.iter().map(|(id, keys)| (inherited_key(*id), encode(keys))))
        .chain(image.given_up.iter().map(|(tp, count)| (given_up_key(*tp), encode(count))))
        .chain(image.placement_rules.iter().map(|(tp, rule)| (placement_rule_key(*tp), encode(rule))))
        .chain(image.users.iter().map(|(user, u)| (user_key(user), encode(&**u))))
        .chain(image.roles.iter().map(|(role, members)| (role_key(role), encode(members))))
        .chain(image.registry.schemas().iter().map(|(key, schema)| (schema_key(key), encode(schema))))
        .chain(image.registry.subjects().iter().map(|(name, state)| (subject_key(name), encode(state))))
        .chain(image.registry.contexts().iter().map(|(name, state)| (context_key(name), encode(state))))
        .chain(image.transactions.iter().map(|(id, p)| (transactional_key(id), encode_with(p, &p.extras))))
        .chain(closing.into_iter().filter_map(|tp| Some((closing_key(tp), encode_closing(image, tp)?))))
        .chain(image.group_configs.iter().map(|(id, configs)| (group_configs_key(id), encode(configs))))
        .chain(image.share_groups.iter().map(|(id, group)| (share_group_key(id), encode(group))))
        .chain(image.progress.iter().map(|(id, tp, progress)| (progress_key(id, tp), encode(progress))))
        .chain(image.tiers.logs.iter().map(|(tp, log)| (remote_log_key(*tp), encode(log))))
        .chain(encode_bucket(image).map(|value| (BUCKET.to_vec(), value)))
        .chain(image.sessions.iter().map(|(id, session)| (session_key(id), encode(session))))
        .chain(link_items(&image.links))
        .chain([
            (QUOTAS.to_vec(), encode(&image.quotas)),
            (ACLS.to_vec(), encode(&image.acls)),
            (ACCESS_CHANGES.to_vec(), encode(&image.access_changes)),
        ])
}

pub(super) fn put(batch: &mut Changes, key: Vec<u8>, value: Option<Vec<u8>>) {
    batch.insert(key, value);
}

pub(super) fn read_item(image: &mut Image, key: &[u8], value: &[u8]) -> io::Result<()> {
    let (kind, key) = key.split_first().ok_or_else(|| invalid("an empty key"))?;
    match kind {
        b'm' => {}
        b'q' => image.quotas = decode(value)?,
        b'a' => image.acls = decode(value)?,
        b'c' => image.access_changes = decode(value)?,
        b'u' => image.users.insert_mut(text(key)?.into(), decode(value)?),
        b'A' => image.roles.insert_mut(text(key)?.into(), decode(value)?),
        b'r' => image.replication.insert_mut(decode_topic(key)?, decode(value)?),
        b'w' => image.awaited_replicas.insert_mut(decode_topic(key)?, decode(value)?),
        b'i' => image.inherited_configs.insert_mut(decode_topic(key)?, decode(value)?),
        b'l' => image.given_up.insert_mut(decode_tp(key)?, decode(value)?),
        b'M' => image.placement_rules.insert_mut(decode_tp(key)?, decode(value)?),
        b'e' => image.empty_since.insert_mut(text(key)?.into(), decode(value)?),
        b's' => image.registry.put_schema(decode(key)?, Some(decode(value)?)),
        b'j' => image.registry.put_subject(decode(key)?, Some(decode(value)?)),
        b'y' => image.registry.put_context(text(key)?.into(), decode(value)?),
        b'U' => {
            let id = key.try_into().map_err(|_| invalid("a session key"))?;
            image.sessions.insert(SessionId(id), decode(value)?);
        }
        b'd' => {
            let (producer, extras) = decode_with(value)?;
            image.transactions.restore(text(key)?.into(), TransactionalProducer { extras, ..producer });
        }
        b'h' => {
            let tp = decode_tp(key)?;
            let closing: Vec<ClosingTransaction> = decode(value)?;
            closing.into_iter().for_each(|closing| image.transactions.put_closing(tp, closing));
        }
        b'C' => image.group_configs.insert_mut(text(key)?.into(), decode(value)?),
        b'S' => image.put_share_group(text(key)?.into(), decode(value)?),
        b'P' => {
            let (group, tp): (Arc<str>, TopicPartition) = decode(key)?;
            image.progress.put(&group, tp, Some(decode(value)?));
        }
        b'L' => image.links.by_name.insert_mut(text(key)?.into(), decode(value)?),
        b'T' => image.links.topics.insert_mut(decode_topic(key)?, decode(value)?),
        b'G' => image.links.groups.insert_mut(decode(key)?, decode(value)?),
        b'R' => image.links.rewinds.insert_mut(decode_tp(key)?, decode(value)?),
        b'D' => image.links.removed_at = decode(value)?,
        b'O' => image.tiers.logs.insert_mut(decode_tp(key)?, decode(value)?),
        b'B' => (image.tiers.bucket, image.tiers.deleted) = decode(value)?,
        b'N' => {
            let (link, note): (Arc<str>, LinkNote) = decode(key)?;
            image.links.set_note(&link, &note, true);
        }
        b'x' => {
            let number = key.try_into().map_err(|_| invalid("the key of a part"))?;
            snapshot::set_part(image, u32::from_be_bytes(number), value).map_err(invalid)?;
        }
        b'b' => {
            let id = key.try_into().map_err(|_| invalid("a broker key"))?;
            let broker: Broker = decode(value)?;
            image.brokers.insert_mut(BrokerId(u64::from_be_bytes(id)), Arc::new(broker));
        }
        b't' => {
            let topic: Topic = decode(value)?;
            image.topic_ids.insert_mut(topic.name.clone(), topic.id);
            image.topics.insert_mut(topic.id, Arc::new(topic));
        }
        b'p' => {
            let partition: Partition = decode(value)?;
            image.partitions.insert_mut(decode_tp(key)?, Arc::new(partition));
        }
        b'n' => image.new_replicas.insert_mut(decode_tp(key)?, decode(value)?),
        b'f' => image.former_members.insert_mut(decode_tp(key)?, decode(value)?),
        b'g' => {
            let group: Group = decode(value)?;
            image.put_classic_group(text(key)?.into(), Arc::new(group));
        }
        b'k' => {
            let (group, assigned_at) = decode_with(value)?;
            let group = ConsumerGroup { assigned_at, ..group };
            image.put_consumer_group(text(key)?.into(), Arc::new(group));
        }
        b'o' => {
            let (length, rest) = key.split_at_checked(4).ok_or_else(|| invalid("an offset key"))?;
            let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
            let (group, tp) = rest.split_at_checked(length).ok_or_else(|| invalid("an offset key"))?;
            let (offset, origin) = decode_with(value)?;
            let offset = CommittedOffset { origin, ..offset };
            // A group and its offsets share one `Arc` for the id.
            let group = image.intern_group_id(text(group)?);
            image.put_offset(group, decode_tp(tp)?, offset);
        }
        _ => return Err(invalid("a key of an unknown kind")),
    }
    Ok(())
}

fn broker_key(id: BrokerId) -> Vec<u8> {
    [b"b".as_slice(), &id.0.to_be_bytes()].concat()
}

fn topic_key(id: TopicId) -> Vec<u8> {
    [b"t".as_slice(), id.0.as_bytes()].concat()
}

fn replication_key(id: TopicId) -> Vec<u8> {
    [b"r".as_slice(), id.0.as_bytes()].concat()
}

fn awaited_key(id: TopicId) -> Vec<u8> {
    [b"w".as_slice(), id.0.as_bytes()].concat()
}

fn inherited_key(id: TopicId) -> Vec<u8> {
    [b"i".as_slice(), id.0.as_bytes()].concat()
}

fn user_key(user: &str) -> Vec<u8> {
    [b"u".as_slice(), user.as_bytes()].concat()
}

fn session_key(id: SessionId) -> Vec<u8> {
    [b"U".as_slice(), &id.0].concat()
}

fn schema_key(key: &SchemaKey) -> Vec<u8> {
    [b"s".as_slice(), &encode(key)].concat()
}

fn subject_key(subject: &Subject) -> Vec<u8> {
    [b"j".as_slice(), &encode(subject)].concat()
}

fn context_key(context: &str) -> Vec<u8> {
    [b"y".as_slice(), context.as_bytes()].concat()
}

fn partition_key(tp: TopicPartition) -> Vec<u8> {
    [b"p".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn new_replicas_key(tp: TopicPartition) -> Vec<u8> {
    [b"n".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn former_members_key(tp: TopicPartition) -> Vec<u8> {
    [b"f".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn given_up_key(tp: TopicPartition) -> Vec<u8> {
    [b"l".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn placement_rule_key(tp: TopicPartition) -> Vec<u8> {
    [b"M".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn closing_key(tp: TopicPartition) -> Vec<u8> {
    [b"h".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn rewind_key(tp: TopicPartition) -> Vec<u8> {
    [b"R".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn remote_log_key(tp: TopicPartition) -> Vec<u8> {
    [b"O".as_slice(), tp.topic.0.as_bytes(), &tp.partition.0.to_be_bytes()].concat()
}

fn transactional_key(id: &str) -> Vec<u8> {
    [b"d".as_slice(), id.as_bytes()].concat()
}

pub(super) fn part_key(number: u32) -> Vec<u8> {
    [b"x".as_slice(), &number.to_be_bytes()].concat()
}

fn group_key(group: &str) -> Vec<u8> {
    [b"g".as_slice(), group.as_bytes()].concat()
}

fn consumer_group_key(group: &str) -> Vec<u8> {
    [b"k".as_slice(), group.as_bytes()].concat()
}

fn group_configs_key(group: &str) -> Vec<u8> {
    [b"C".as_slice(), group.as_bytes()].concat()
}

fn role_key(role: &str) -> Vec<u8> {
    [b"A".as_slice(), role.as_bytes()].concat()
}

fn share_group_key(group: &str) -> Vec<u8> {
    [b"S".as_slice(), group.as_bytes()].concat()
}

fn progress_key(group: &str, tp: TopicPartition) -> Vec<u8> {
    [b"P".as_slice(), &encode(&(group, tp))].concat()
}

fn empty_key(group: &str) -> Vec<u8> {
    [b"e".as_slice(), group.as_bytes()].concat()
}

fn offset_key(group: &str, tp: TopicPartition) -> Vec<u8> {
    let length = (group.len() as u32).to_be_bytes();
    let topic = tp.topic.0.as_bytes();
    let partition = tp.partition.0.to_be_bytes();
    [b"o".as_slice(), &length, group.as_bytes(), topic, &partition].concat()
}

fn decode_topic(key: &[u8]) -> io::Result<TopicId> {
    Ok(TopicId(Uuid::from_slice(key).map_err(invalid)?))
}

fn decode_tp(key: &[u8]) -> io::Result<TopicPartition> {
    let key: [u8; 20] = key.try_into().map_err(|_| invalid("a partition key"))?;
    let topic = Uuid::from_slice(&key[..16]).expect("sixteen bytes");
    let partition = i32::from_be_bytes(key[16..].try_into().expect("four bytes"));
    Ok(TopicPartition { topic: TopicId(topic), partition: PartitionId(partition) })
}

fn text(bytes: &[u8]) -> io::Result<&str> {
    std::str::from_utf8(bytes).map_err(invalid)
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("the image has no value that postcard cannot encode")
}

fn encode_offset(offset: &CommittedOffset) -> Vec<u8> {
    encode_with(offset, &offset.origin)
}

/// Encodes a value, and behind it a field that was added after its release, unless that has its default.
fn encode_with<F: Serialize + Default + PartialEq>(value: &impl Serialize, added: &F) -> Vec<u8> {
    let mut bytes = encode(value);
    if *added != F::default() {
        bytes.extend(encode(added));
    }
    bytes
}

fn decode_with<T: DeserializeOwned, F: DeserializeOwned + Default>(bytes: &[u8]) -> io::Result<(T, F)> {
    let (value, added) = postcard::take_from_bytes(bytes).map_err(undecodable)?;
    Ok((value, if added.is_empty() { F::default() } else { decode(added)? }))
}

fn encode_closing(image: &Image, tp: TopicPartition) -> Option<Vec<u8>> {
    let closing: Vec<&ClosingTransaction> = image.transactions.closing(tp).collect();
    (!closing.is_empty()).then(|| encode(&closing))
}

/// `None` for a cluster that never tiered a topic, so that earlier releases can read its store.
fn encode_bucket(image: &Image) -> Option<Vec<u8>> {
    let id = image.tiers.bucket;
    let deleted = &image.tiers.deleted;
    (id.is_some() || !deleted.is_empty()).then(|| encode(&(id, deleted)))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(undecodable)
}

/// Uses the `Debug` form of postcard's error, because its `Display` form omits the cause.
pub(super) fn undecodable(error: impl std::fmt::Debug) -> io::Error {
    invalid(format!("a stored value cannot be decoded: {error:?}"))
}

pub(super) fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
