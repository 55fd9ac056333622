//! The applied state in sled 0.34.
//!
//! ```text
//!   key                              value (postcard)
//!   m                                version, Applied, scalars of the image; then the checksum, u64 BE
//!   b │ broker id u64 BE             Broker
//!   t │ topic id 16                  Topic
//!   p │ topic id 16 │ partition BE   Partition
//!   n │ topic id 16 │ partition BE   new replicas
//!   f │ topic id 16 │ partition BE   former members of the ISR
//!   g │ group                        Group
//!   k │ group                        ConsumerGroup (KIP-848)
//!   o │ group length u32 BE │ group │ topic id 16 │ partition BE   CommittedOffset, then CommitOrigin unless default
//!   e │ group                        Raft index at which a classic group lost its last member
//!   q                                all quotas
//!   r │ topic id 16                  Replication
//!   w │ topic id 16                  replicas that wait for more brokers
//!   i │ topic id 16                  inherited settings
//!   l │ topic id 16 │ partition BE   count before a replica was given up
//!   u │ user                         UserCredentials
//!   a                                all access rules
//!   c                                AccessChanges
//!   s │ postcard of SchemaKey        StoredSchema
//!   j │ postcard of Subject          SubjectState
//!   y │ context                      ContextState
//!   x │ number u32 BE                a part of the snapshot (`strandline_metadata::snapshot`)
//! ```
//! There is one tree, so that one batch changes the state and `m` together. sled's own `flush` does not flush
//! the disk's cache (it uses sync_file_range), so this store syncs the file as well; without a flush nothing
//! is durable. sled may panic on damaged files: panics are caught, and the store counts as unreadable. After
//! a store is closed, its file stays locked for a moment until sled's threads have ended. Opening waits for
//! that; otherwise an intact store would be removed.
//!
//! sled keeps each large value or page in its own file, which it never syncs. At a start it skips a missing
//! one and applies the later changes, even those of the same batch. So `m` has a checksum of all other items, and a
//! store that does not match it is unreadable. Earlier builds ignore the checksum, and write `m` without one.

use super::{Applied, StateStore, StoredState};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_metadata::registry::{SchemaKey, Subject};
use strandline_metadata::snapshot;
use strandline_metadata::{
    Broker, CommitOrigin, CommittedOffset, ConsumerGroup, Delta, Group, Image, Partition, Topic,
};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

const VERSION: u32 = 1;
/// Key of all quotas, which are few.
const QUOTAS: &[u8] = b"q";
/// Key of all access rules.
const ACLS: &[u8] = b"a";
/// Key of the latest changes of users and access rules.
const ACCESS_CHANGES: &[u8] = b"c";
/// Numbers in the snapshot of two fields that are stored for each partition.
const FORMER_MEMBERS_PART: u32 = 2;
const NEW_REPLICAS_PART: u32 = 11;
/// Keys per batch when the whole state is written.
const CHUNK: usize = 4096;
/// Time to wait for a file that is still locked by its previous user.
const LOCK_WAIT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(2);

/// A [`StateStore`] in sled.
pub struct SledStore {
    path: PathBuf,
    db: Option<sled::Db>,
}

/// New values by their keys. `None` removes an item.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The sum of the CRCs of all items except `m`. A change updates it without reading the other items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Checksum(u64);

impl Checksum {
    fn of(db: &sled::Db) -> io::Result<Self> {
        let mut sum = Checksum::default();
        for item in db.iter() {
            let (key, value) = item?;
            sum.add(&key, &value);
        }
        Ok(sum)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(Self::crc(key, value));
    }

    fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(Self::crc(key, value));
    }

    fn crc(key: &[u8], value: &[u8]) -> u64 {
        if key == b"m" {
            return 0;
        }
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme);
        digest.update(&(key.len() as u64).to_be_bytes());
        digest.update(key);
        digest.update(value);
        digest.finalize()
    }
}

#[derive(Serialize, Deserialize)]
struct Meta {
    version: u32,
    applied: Applied,
    index: u64,
    cluster_id: Option<Uuid>,
    formed_at_ms: i64,
    next_producer_id: i64,
}

impl SledStore {
    /// `path` is a directory only for this store, which may be removed at any time while the node is stopped.
    pub fn new(path: &Path) -> Self {
        SledStore { path: path.to_owned(), db: None }
    }

    fn open(&mut self) -> io::Result<&sled::Db> {
        if self.db.is_none() {
            let config = sled::Config::new()
                .path(&self.path)
                // The data is read once at the start and only written after that.
                .cache_capacity(1 << 20)
                .mode(sled::Mode::LowSpace)
                // This is also the size of sled's write buffers.
                .segment_size(64 << 10)
                // No background flushes: `flush` decides when.
                .flush_every_ms(None);
            self.db = Some(guard("open", || open_unlocked(&config))?);
        }
        Ok(self.db.as_ref().expect("opened above"))
    }

    fn read(&mut self) -> io::Result<Option<StoredState>> {
        let db = self.open()?.clone();
        guard("read", move || {
            let Some((meta, expected)) = read_meta(&db)? else {
                // Items that are left must not become part of the next state.
                return match db.first()? {
                    Some(_) => Err(invalid("the position of the state is missing")),
                    None => Ok(None),
                };
            };
            let mut image = Image {
                index: meta.index,
                cluster_id: meta.cluster_id,
                formed_at_ms: meta.formed_at_ms,
                next_producer_id: meta.next_producer_id,
                ..Image::default()
            };
            let mut sum = Checksum::default();
            for item in db.iter() {
                let (key, value) = item?;
                read_item(&mut image, &key, &value)?;
                sum.add(&key, &value);
            }
            if expected.is_some_and(|expected| expected != sum) {
                return Err(invalid("an item is missing or outdated"));
            }
            image.check().map_err(invalid)?;
            Ok(Some(StoredState { applied: meta.applied, image: Arc::new(image) }))
        })
    }
}

impl StateStore for SledStore {
    fn load(&mut self) -> io::Result<Option<StoredState>> {
        match self.read() {
            Ok(state) => Ok(state),
            Err(error) => {
                tracing::warn!(%error, path = %self.path.display(), "the applied state is unreadable and will be rebuilt");
                self.wipe()?;
                Ok(None)
            }
        }
    }

    fn write(&mut self, state: &StoredState, delta: &Delta) -> io::Result<()> {
        let db = self.open()?.clone();
        let image = &state.image;
        guard(
            "write",
            AssertUnwindSafe(|| {
                let meta = Meta {
                    version: VERSION,
                    applied: state.applied.clone(),
                    index: image.index,
                    cluster_id: image.cluster_id,
                    formed_at_ms: image.formed_at_ms,
                    next_producer_id: image.next_producer_id,
                };
                let mut changes = Changes::new();
                let mut sum = if delta.full || has_parts_of_partitions(&db)? {
                    // If this is interrupted, the missing `m` shows that there is no valid state.
                    db.remove(b"m")?;
                    db.clear()?;
                    write_all(&db, image)?
                } else {
                    write_changes(&mut changes, image, delta);
                    read_meta(&db)?.and_then(|(_, sum)| sum).map_or_else(|| Checksum::of(&db), Ok)?
                };
                // These parts are few and small, so all of them are written each time.
                for (number, value) in snapshot::parts(image) {
                    put(&mut changes, part_key(number), value);
                }
                let mut batch = to_batch(&db, changes, &mut sum)?;
                batch.insert(b"m".as_slice(), [encode(&meta).as_slice(), &sum.0.to_be_bytes()].concat());
                db.apply_batch(batch)?;
                Ok(())
            }),
        )
    }

    fn flush(&mut self) -> io::Result<()> {
        let db = self.open()?.clone();
        let file = self.path.join("db");
        // Reason: sled is the one exception to the rule that only storage::disk accesses files.
        #[allow(clippy::disallowed_methods)]
        let sync = move || std::fs::File::open(file).and_then(|file| file.sync_all());
        guard("flush", move || {
            db.flush()?;
            sync()?;
            Ok(())
        })
    }

    fn wipe(&mut self) -> io::Result<()> {
        if let Some(db) = self.db.take() {
            // Dropping the database flushes it, and may panic too if it is damaged.
            let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
        }
        match std::fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // There is a plain file in place of the directory.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => std::fs::remove_file(&self.path),
            result => result,
        }
    }
}

/// Opens the database once no other user has it open.
fn open_unlocked(config: &sled::Config) -> io::Result<sled::Db> {
    // Reason: real files have real locks, and no simulation uses this store.
    #[allow(clippy::disallowed_methods)]
    let (now, sleep) = (Instant::now, std::thread::sleep);
    let give_up = now() + LOCK_WAIT;
    loop {
        match config.open() {
            // sled has no specific error kind for a locked file.
            Err(sled::Error::Io(error))
                if error.to_string().starts_with("could not acquire lock") && now() < give_up =>
            {
                sleep(LOCK_RETRY);
            }
            result => return Ok(result?),
        }
    }
}

fn guard<T>(what: &str, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(io::Error::other(format!("sled panicked at {what}"))))
}

/// Whether an earlier build has stored the fields of partitions as a whole.
fn has_parts_of_partitions(db: &sled::Db) -> io::Result<bool> {
    Ok(db.contains_key(part_key(FORMER_MEMBERS_PART))? || db.contains_key(part_key(NEW_REPLICAS_PART))?)
}

/// Reads `m`. It has no checksum if an earlier build wrote it.
fn read_meta(db: &sled::Db) -> io::Result<Option<(Meta, Option<Checksum>)>> {
    let Some(bytes) = db.get(b"m")? else { return Ok(None) };
    let (meta, rest): (Meta, _) = postcard::take_from_bytes(&bytes).map_err(invalid)?;
    if meta.version != VERSION {
        return Err(invalid(format!("version {}", meta.version)));
    }
    Ok(Some((meta, rest.first_chunk::<8>().map(|sum| Checksum(u64::from_be_bytes(*sum))))))
}

/// Also updates `sum` to what it is after the batch.
fn to_batch(db: &sled::Db, changes: Changes, sum: &mut Checksum) -> io::Result<sled::Batch> {
    let mut batch = sled::Batch::default();
    for (key, value) in changes {
        let old = db.get(&key)?;
        if old.as_deref() == value.as_deref() {
            continue;
        }
        if let Some(old) = old {
            sum.remove(&key, &old);
        }
        match value {
            Some(value) => {
                sum.add(&key, &value);
                batch.insert(key, value);
            }
            None => batch.remove(key),
        }
    }
    Ok(batch)
}

fn write_changes(batch: &mut Changes, image: &Image, delta: &Delta) {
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
    }
    for group in &delta.groups {
        put(batch, group_key(group), image.groups.get(group).map(|g| encode(&**g)));
        put(batch, consumer_group_key(group), image.consumer_groups.get(group).map(|g| encode(&**g)));
        put(batch, empty_key(group), image.empty_since.get(group).map(encode));
    }
    for id in &delta.topics {
        put(batch, replication_key(*id), image.replication.get(id).map(|r| encode(&**r)));
        put(batch, awaited_key(*id), image.awaited_replicas.get(id).map(encode));
        put(batch, inherited_key(*id), image.inherited_configs.get(id).map(encode));
    }
    for user in &delta.users {
        put(batch, user_key(user), image.users.get(user).map(|u| encode(&**u)));
    }
    if delta.acls {
        put(batch, ACLS.to_vec(), Some(encode(&image.acls)));
    }
    if delta.acls || !delta.users.is_empty() {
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
    for (group, tp) in &delta.offset_keys {
        put(batch, offset_key(group, *tp), image.committed_offset(group, *tp).map(encode_offset));
    }
}

fn write_all(db: &sled::Db, image: &Image) -> io::Result<Checksum> {
    let items = image
        .brokers
        .iter()
        .map(|(id, b)| (broker_key(*id), encode(&**b)))
        .chain(image.topics.iter().map(|(id, t)| (topic_key(*id), encode(&**t))))
        .chain(image.partitions.iter().map(|(tp, p)| (partition_key(*tp), encode(&**p))))
        .chain(image.new_replicas.iter().map(|(tp, new)| (new_replicas_key(*tp), encode(new))))
        .chain(image.former_members.iter().map(|(tp, former)| (former_members_key(*tp), encode(former))))
        .chain(image.groups.iter().map(|(id, g)| (group_key(id), encode(&**g))))
        .chain(image.consumer_groups.iter().map(|(id, g)| (consumer_group_key(id), encode(&**g))))
        .chain(image.offsets.iter().map(|((group, tp), o)| (offset_key(group, *tp), encode_offset(o))))
        .chain(image.empty_since.iter().map(|(id, since)| (empty_key(id), encode(since))))
        .chain(image.replication.iter().map(|(id, r)| (replication_key(*id), encode(&**r))))
        .chain(image.awaited_replicas.iter().map(|(id, count)| (awaited_key(*id), encode(count))))
        .chain(image.inherited_configs.iter().map(|(id, keys)| (inherited_key(*id), encode(keys))))
        .chain(image.given_up.iter().map(|(tp, count)| (given_up_key(*tp), encode(count))))
        .chain(image.users.iter().map(|(user, u)| (user_key(user), encode(&**u))))
        .chain(image.registry.schemas().iter().map(|(key, schema)| (schema_key(key), encode(schema))))
        .chain(image.registry.subjects().iter().map(|(name, state)| (subject_key(name), encode(state))))
        .chain(image.registry.contexts().iter().map(|(name, state)| (context_key(name), encode(state))))
        .chain([
            (QUOTAS.to_vec(), encode(&image.quotas)),
            (ACLS.to_vec(), encode(&image.acls)),
            (ACCESS_CHANGES.to_vec(), encode(&image.access_changes)),
        ]);
    let (mut batch, mut sum) = (sled::Batch::default(), Checksum::default());
    for (position, (key, value)) in items.enumerate() {
        sum.add(&key, &value);
        batch.insert(key, value);
        if position % CHUNK == CHUNK - 1 {
            db.apply_batch(std::mem::take(&mut batch))?;
        }
    }
    db.apply_batch(batch)?;
    Ok(sum)
}

fn put(batch: &mut Changes, key: Vec<u8>, value: Option<Vec<u8>>) {
    batch.insert(key, value);
}

fn read_item(image: &mut Image, key: &[u8], value: &[u8]) -> io::Result<()> {
    let (kind, key) = key.split_first().ok_or_else(|| invalid("an empty key"))?;
    match kind {
        b'm' => {}
        b'q' => image.quotas = decode(value)?,
        b'a' => image.acls = decode(value)?,
        b'c' => image.access_changes = decode(value)?,
        b'u' => image.users.insert_mut(text(key)?.into(), decode(value)?),
        b'r' => image.replication.insert_mut(decode_topic(key)?, decode(value)?),
        b'w' => image.awaited_replicas.insert_mut(decode_topic(key)?, decode(value)?),
        b'i' => image.inherited_configs.insert_mut(decode_topic(key)?, decode(value)?),
        b'l' => image.given_up.insert_mut(decode_tp(key)?, decode(value)?),
        b'e' => image.empty_since.insert_mut(text(key)?.into(), decode(value)?),
        b's' => image.registry.put_schema(decode(key)?, Some(decode(value)?)),
        b'j' => image.registry.put_subject(decode(key)?, Some(decode(value)?)),
        b'y' => image.registry.put_context(text(key)?.into(), decode(value)?),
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
            let group: ConsumerGroup = decode(value)?;
            image.put_consumer_group(text(key)?.into(), Arc::new(group));
        }
        b'o' => {
            let (length, rest) = key.split_at_checked(4).ok_or_else(|| invalid("an offset key"))?;
            let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
            let (group, tp) = rest.split_at_checked(length).ok_or_else(|| invalid("an offset key"))?;
            let (mut offset, origin): (CommittedOffset, _) =
                postcard::take_from_bytes(value).map_err(invalid)?;
            if !origin.is_empty() {
                offset.origin = decode(origin)?;
            }
            // The offsets of a group share one `Arc` for its id.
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

fn part_key(number: u32) -> Vec<u8> {
    [b"x".as_slice(), &number.to_be_bytes()].concat()
}

fn group_key(group: &str) -> Vec<u8> {
    [b"g".as_slice(), group.as_bytes()].concat()
}

fn consumer_group_key(group: &str) -> Vec<u8> {
    [b"k".as_slice(), group.as_bytes()].concat()
}

fn empty_key(group: &str) -> Vec<u8> {
    [b"e".as_slice(), group.as_bytes()].concat()
}

fn offset_key(group: &str, tp: TopicPartition) -> Vec<u8> {
    let length = (group.len() as u32).to_be_bytes();
    let (topic, partition) = (tp.topic.0.as_bytes(), tp.partition.0.to_be_bytes());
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

fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("the image has no value that postcard cannot encode")
}

fn encode_offset(offset: &CommittedOffset) -> Vec<u8> {
    let mut bytes = encode(offset);
    if offset.origin != CommitOrigin::default() {
        bytes.extend(encode(&offset.origin));
    }
    bytes
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(invalid)
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
