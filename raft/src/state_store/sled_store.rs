//! The applied state in sled 0.34. `items` lists the keys and values.
//!
//! There is one tree, so that one batch changes the state and `m` together. sled's own `flush` does not flush
//! the disk's cache (it uses sync_file_range), so this store syncs the file as well; without a flush nothing
//! is durable. sled may panic on damaged files: panics are caught, and the store counts as unreadable. After
//! a store is closed, its file stays locked for a moment until sled's threads have ended. Opening waits for
//! that; otherwise an intact store would be removed.
//!
//! sled keeps each large value or page in its own file, which it never syncs. At a start it skips a missing
//! one and applies the later changes, even those of the same batch. So `m` has a checksum of all other items, and a
//! store that does not match it is unreadable. Earlier builds ignore the checksum, and write `m` without one.

use super::items::{
    Changes, all_items, encode, invalid, part_key, put, read_item, undecodable, write_changes,
};
use super::{AppliedPosition, StateStore, StoredState};
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline_metadata::{Delta, Image, snapshot};
use strandline_record::crc64_of_parts;
use uuid::Uuid;

const VERSION: u32 = 1;
/// Numbers in the snapshot of two fields that are stored for each partition.
const FORMER_MEMBERS_PART: u32 = 2;
const NEW_REPLICAS_PART: u32 = 11;
/// Keys per batch when the whole state is written.
const CHUNK: usize = 4096;
/// Bound of sled's cache; a small state uses less. A write reads the page of each item. With 100 000 items, a cache of
/// 4 MiB loses the tree's inner pages, and a write takes three times as long.
const CACHE_BYTES: u64 = 16 << 20;
/// Time to wait for a file that is still locked by its previous user.
const LOCK_WAIT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(2);

/// A [`StateStore`] in sled.
pub struct SledStore {
    path: PathBuf,
    db: Option<sled::Db>,
}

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
        crc64_of_parts(&[&(key.len() as u64).to_be_bytes(), key, value])
    }
}

#[derive(Serialize, Deserialize)]
struct Meta {
    version: u32,
    applied: AppliedPosition,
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
            // sled would let everybody read the passwords of links. It reports a path that cannot be used.
            let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
            let config = sled::Config::new()
                .path(&self.path)
                .cache_capacity(CACHE_BYTES)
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
    let (meta, rest): (Meta, _) = postcard::take_from_bytes(&bytes).map_err(undecodable)?;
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

fn write_all(db: &sled::Db, image: &Image) -> io::Result<Checksum> {
    let mut batch = sled::Batch::default();
    let mut sum = Checksum::default();
    for (position, (key, value)) in all_items(image).enumerate() {
        sum.add(&key, &value);
        batch.insert(key, value);
        if position % CHUNK == CHUNK - 1 {
            db.apply_batch(std::mem::take(&mut batch))?;
        }
    }
    db.apply_batch(batch)?;
    Ok(sum)
}
