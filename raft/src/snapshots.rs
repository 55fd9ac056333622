//! Snapshot files, of which only the newest is kept.
//!
//! ```text
//!   file    `<index, 20 digits>.snapshot`
//!   bytes   magic "STRNDSNP" 8 │ version u32 │ meta bytes u32 │ image bytes u64 │ crc32c u32 of what follows
//!           │ meta: postcard of openraft's SnapshotMeta │ image: strandline_metadata::snapshot
//! ```
//! Numbers are little endian. A snapshot is written to a temporary file, synced and renamed, and its
//! directory is synced, before an older snapshot is removed or the log is purged. So there is a complete
//! snapshot at any moment.

use crate::io::create_dir_durably;
use crate::log::crc32c;
use crate::types::SnapshotMeta;
use bytes::Bytes;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_storage::disk::Disk;

const MAGIC: &[u8; 8] = b"STRNDSNP";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 28;
/// Largest image in a snapshot. A larger one is neither written nor read, nor accepted from a peer.
pub const MAX_SNAPSHOT_BYTES: u64 = 2 << 30;
/// Largest snapshot file.
pub const MAX_FILE_BYTES: u64 = MAX_SNAPSHOT_BYTES + (1 << 20);

/// Disk space that a snapshot must leave for the log.
const RESERVED_BYTES: u64 = 16 << 20;

/// The directory of snapshot files.
#[derive(Clone, Debug)]
pub struct SnapshotStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl SnapshotStore {
    /// Creates the directory when missing.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> io::Result<Self> {
        create_dir_durably(&*disk, dir)?;
        Ok(SnapshotStore { disk, dir: dir.to_owned() })
    }

    /// Writes the snapshot durably, then removes older ones.
    ///
    /// # Errors
    /// The image is larger than any node would read, or the disk fails.
    pub fn save(&self, meta: &SnapshotMeta, image: &[u8]) -> io::Result<()> {
        check_size(image.len() as u64).map_err(|why| io::Error::new(io::ErrorKind::FileTooLarge, why))?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let path = self.dir.join(file_name(index));
        self.disk.write_file_atomically(&path, &encode(meta, image))?;
        for (_, older) in self.list()?.into_iter().filter(|(i, _)| *i < index) {
            self.disk.remove_file(&older)?;
        }
        self.disk.sync_dir(&self.dir)
    }

    /// Reads the newest snapshot. A damaged one is an error, and is never skipped.
    pub fn load(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let Some((_, path)) = self.list()?.pop() else { return Ok(None) };
        let bytes = self.disk.read_file(&path, MAX_FILE_BYTES)?;
        let (meta, image) = decode(bytes).map_err(|what| {
            io::Error::new(io::ErrorKind::InvalidData, format!("snapshot {}: {what}", path.display()))
        })?;
        Ok(Some((meta, image)))
    }

    /// Moves the newest snapshot into the new directory `to`.
    pub fn move_newest(&self, to: &Path) -> io::Result<()> {
        let Some((_, path)) = self.list()?.pop() else { return Ok(()) };
        create_dir_durably(&*self.disk, to)?;
        self.disk.rename(&path, &to.join(path.file_name().unwrap_or_default()))?;
        self.disk.sync_dir(to)?;
        self.disk.sync_dir(&self.dir)
    }

    /// Creates the directory again if it was deleted.
    pub fn ensure_dir(&self) -> io::Result<()> {
        if self.disk.exists(&self.dir)? { Ok(()) } else { create_dir_durably(&*self.disk, &self.dir) }
    }

    /// Index of the newest snapshot, whether or not it can be read.
    pub fn newest(&self) -> io::Result<Option<u64>> {
        Ok(self.list()?.pop().map(|(index, _)| index))
    }

    /// Size of the newest snapshot file; 0 if there is none.
    pub fn newest_bytes(&self) -> u64 {
        let entries = self.disk.read_dir(&self.dir).unwrap_or_default();
        let snapshots = entries.iter().filter(|entry| parse_file_name(&entry.name).is_some());
        snapshots.max_by(|a, b| a.name.cmp(&b.name)).map_or(0, |newest| newest.len)
    }

    /// Whether there is enough disk space for a snapshot and for the log after it.
    pub fn has_room(&self) -> io::Result<bool> {
        let last: u64 = self.disk.read_dir(&self.dir)?.iter().map(|e| e.len).max().unwrap_or(0);
        Ok(self.disk.free_bytes(&self.dir)? >= last.saturating_mul(2).saturating_add(RESERVED_BYTES))
    }

    /// Checks whether there is enough disk space for a snapshot of `bytes` and for the log after it.
    ///
    /// # Errors
    /// The disk with the snapshots has too little.
    pub fn check_room(&self, bytes: u64) -> Result<(), String> {
        let needed = bytes.saturating_add(RESERVED_BYTES);
        match self.disk.free_bytes(&self.dir) {
            Ok(free) if free < needed => Err(format!(
                "a metadata snapshot needs {needed} bytes of free space on the disk with {}, which has {free}; \
                 make room on it",
                self.dir.display()
            )),
            _ => Ok(()),
        }
    }

    fn list(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut found: Vec<(u64, PathBuf)> = self
            .disk
            .read_dir(&self.dir)?
            .into_iter()
            .filter_map(|e| Some((parse_file_name(&e.name)?, e.path)))
            .collect();
        found.sort();
        Ok(found)
    }
}

fn file_name(index: u64) -> String {
    format!("{index:020}.snapshot")
}

fn parse_file_name(name: &str) -> Option<u64> {
    let index = name.strip_suffix(".snapshot")?.parse().ok()?;
    (file_name(index) == name).then_some(index)
}

/// Checks the size of an image.
///
/// # Errors
/// The reason why no node would read a snapshot of it.
pub fn check_size(bytes: u64) -> Result<(), String> {
    match bytes > MAX_SNAPSHOT_BYTES {
        true => Err(format!(
            "the metadata has {bytes} bytes, and a snapshot at most {MAX_SNAPSHOT_BYTES}; delete consumer groups that are \
             not in use"
        )),
        false => Ok(()),
    }
}

fn encode(meta: &SnapshotMeta, image: &[u8]) -> Vec<u8> {
    let meta = postcard::to_vec(meta).expect("snapshot metadata can be encoded");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + meta.len() + image.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&(meta.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&(image.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&crc32c(&[&meta, image]).to_le_bytes());
    bytes.extend_from_slice(&meta);
    bytes.extend_from_slice(image);
    bytes
}

fn decode(bytes: Vec<u8>) -> Result<(SnapshotMeta, Bytes), String> {
    let header = bytes.get(..HEADER_BYTES).ok_or("cut off")?;
    if &header[..8] != MAGIC {
        return Err("not a snapshot".to_owned());
    }
    let u32_at = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    if u32_at(8) != VERSION {
        return Err(format!("version {}; this build reads version {VERSION}", u32_at(8)));
    }
    let meta_bytes = u32_at(12) as usize;
    let image_bytes = u64::from_le_bytes(header[16..24].try_into().expect("eight bytes"));
    let body = &bytes[HEADER_BYTES..];
    if body.len() as u64 != image_bytes.saturating_add(meta_bytes as u64) {
        return Err("the length does not match".to_owned());
    }
    if u32_at(24) != crc32c(&[body]) {
        return Err("the checksum does not match".to_owned());
    }
    let meta = postcard::from_bytes(&body[..meta_bytes]).map_err(|e| format!("{e:?}"))?;
    Ok((meta, Bytes::from(bytes).slice(HEADER_BYTES + meta_bytes..)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;
    use strandline_storage::disk::SimDisk;
    use strandline_storage::disk::sim::UnsyncedData;

    fn disk(seed: u64) -> SimDisk {
        let disk = SimDisk::new(seed);
        disk.create_dir_all(Path::new("/data")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        disk
    }

    fn open(disk: &SimDisk) -> SnapshotStore {
        SnapshotStore::open(Arc::new(disk.clone()), Path::new("/data/raft/snapshots")).unwrap()
    }

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(LogId::new(2_u64.into(), index)), ..SnapshotMeta::default() }
    }

    fn image(index: u64) -> Vec<u8> {
        (0..9000).map(|i| (i * index % 251) as u8).collect()
    }

    #[test]
    fn the_newest_snapshot_is_kept_and_the_others_are_removed() {
        let disk = disk(1);
        let store = open(&disk);
        assert_eq!(store.load().unwrap(), None);
        for index in [5, 900, 1000] {
            store.save(&meta(index), &image(index)).unwrap();
            assert_eq!(open(&disk).load().unwrap(), Some((meta(index), image(index).into())));
            assert_eq!(store.newest().unwrap(), Some(index));
        }
        assert_eq!(disk.files().len(), 1);
        store.save(&meta(6), &image(6)).unwrap();
        assert_eq!(store.load().unwrap().unwrap().0, meta(1000), "a late older one does not win");
    }

    #[test]
    fn power_loss_at_any_operation_leaves_the_old_snapshot_or_the_new_one() {
        let total = {
            let disk = disk(1);
            let store = open(&disk);
            store.save(&meta(5), &image(5)).unwrap();
            store.save(&meta(9), &image(9)).unwrap();
            disk.op_count()
        };
        for unsynced in [UnsyncedData::Random, UnsyncedData::Lost, UnsyncedData::Kept] {
            for seed in 0..4 {
                let first = {
                    let disk = disk(1);
                    open(&disk).save(&meta(5), &image(5)).unwrap();
                    disk.op_count()
                };
                for crash_at in first..total {
                    let disk = disk(seed * 1000 + crash_at);
                    let store = open(&disk);
                    store.save(&meta(5), &image(5)).unwrap();
                    disk.set_crash_at_op(crash_at);
                    assert!(store.save(&meta(9), &image(9)).is_err());
                    disk.power_loss_with(unsynced);
                    let found = open(&disk).load().unwrap().expect("a snapshot");
                    let whole = [5, 9].map(|index| (meta(index), Bytes::from(image(index))));
                    assert!(whole.contains(&found), "crash at {crash_at}, {unsynced:?}");
                }
            }
        }
    }

    #[test]
    fn a_snapshot_that_no_node_would_read_is_not_written() {
        let store = open(&disk(1));
        store.save(&meta(5), &image(5)).unwrap();
        // Zeros take no memory until they are read.
        let error = store.save(&meta(9), &vec![0; MAX_SNAPSHOT_BYTES as usize + 1]).unwrap_err();
        assert!(error.to_string().contains("delete consumer groups"), "{error}");
        assert_eq!(store.load().unwrap().map(|(meta, _)| meta), Some(meta(5)));
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let disk = disk(1);
        let store = open(&disk);
        store.save(&meta(5), &image(5)).unwrap();
        let (path, len) = disk.files()[0].clone();
        for at in (0..len).step_by(37).chain(0..64) {
            let bit = (at % 8) as u8;
            disk.flip_bit(&path, at, bit).unwrap();
            assert_eq!(store.load().unwrap_err().kind(), io::ErrorKind::InvalidData, "byte {at}");
            disk.flip_bit(&path, at, bit).unwrap();
        }
        assert!(store.load().unwrap().is_some());
    }

    #[test]
    fn a_file_with_a_foreign_name_is_no_snapshot() {
        let disk = disk(1);
        let store = open(&disk);
        store.save(&meta(5), &image(5)).unwrap();
        let bytes = store.newest_bytes();
        for name in ["9.snapshot", "+0000000000000000009.snapshot"] {
            disk.write_file_atomically(&store.dir.join(name), &[0]).unwrap();
        }
        assert_eq!(store.newest().unwrap(), Some(5));
        assert_eq!(store.newest_bytes(), bytes);
    }
}
