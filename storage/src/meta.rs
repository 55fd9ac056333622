//! Identity of a data directory: one small text file that people can read.
//!
//! ```text
//! strandline-storage 1
//! directory <uuid>           drawn when the directory was created; tells a wiped node from a restarted one
//! node <id>
//! cluster <uuid>             absent until the node has joined one
//! clean-epoch <epoch>        broker epoch of the last run, if it ended cleanly; cleared at the next open
//! crc <hex>                  CRC-32C of the lines before
//! ```
//!
//! `meta.copy` counts only if `meta` is damaged or missing. It never has `clean-epoch`: a release that knows no copy would
//! not clear the line there, and a crash could look like a clean stop. The other lines never change once they are
//! written.

use crate::disk::{Disk, RetryingReads, is_device_error};
use crate::small_files::Fingerprint;
use std::io;
use std::path::{Path, PathBuf};
use strandline_record::{BrokerEpoch, BrokerId, crc32c};
use uuid::Uuid;

const FILE: &str = "meta";
const COPY: &str = "meta.copy";
const HEAD: &str = "strandline-storage 1";
/// Beginning of the first line in every version.
const NAME: &str = "strandline-storage ";
/// The version that this release reads and writes.
pub const VERSION: u32 = 1;
const BYTES_MAX: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub directory: Uuid,
    pub node: BrokerId,
    pub cluster: Option<Uuid>,
    pub clean_epoch: Option<BrokerEpoch>,
}

pub fn path(root: &Path) -> PathBuf {
    root.join(FILE)
}

/// Returns the lines before the checksum if they match it.
fn checked(text: &str) -> Result<&str, String> {
    let (body, crc) = text.rsplit_once("crc ").ok_or("no checksum")?;
    if crc.strip_suffix('\n') != Some(&format!("{:08x}", crc32c(body.as_bytes()))) {
        return Err("the checksum does not match".to_owned());
    }
    Ok(body)
}

/// Returns the version of a file if it is newer than this release. A damaged file is not newer.
fn newer_version(bytes: &[u8]) -> Option<u32> {
    let head = checked(std::str::from_utf8(bytes).ok()?).ok()?.lines().next()?;
    head.strip_prefix(NAME)?.parse().ok().filter(|version| *version > VERSION)
}

/// The identity as it was found on disk.
pub enum StoredMeta {
    Missing,
    Known(Meta),
    /// A newer release has written it, with this version.
    Newer(u32),
    /// Neither file is usable, for this reason.
    Damaged(String),
}

/// Reads the file, or its copy if necessary.
pub fn find(disk: &dyn Disk, reads: &RetryingReads, root: &Path) -> io::Result<StoredMeta> {
    let mut damage = None;
    for name in [FILE, COPY] {
        let reason = match reads.repeat(|| disk.read_file(&root.join(name), BYTES_MAX)) {
            Ok(bytes) => match (Meta::decode(&bytes), newer_version(&bytes)) {
                (Ok(meta), _) => return Ok(StoredMeta::Known(meta)),
                (_, Some(version)) => return Ok(StoredMeta::Newer(version)),
                (Err(reason), None) => reason,
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) if error.kind() == io::ErrorKind::InvalidData || is_device_error(&error) => {
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        tracing::error!(name, reason, "an identity file is unreadable");
        damage.get_or_insert(reason);
    }
    Ok(damage.map_or(StoredMeta::Missing, StoredMeta::Damaged))
}

impl Meta {
    fn encode(&self) -> String {
        let mut text = format!("{HEAD}\ndirectory {}\nnode {}\n", self.directory, self.node);
        if let Some(cluster) = self.cluster {
            text += &format!("cluster {cluster}\n");
        }
        if let Some(epoch) = self.clean_epoch {
            text += &format!("clean-epoch {epoch}\n");
        }
        let crc = crc32c(text.as_bytes());
        text + &format!("crc {crc:08x}\n")
    }

    fn decode(bytes: &[u8]) -> Result<Meta, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| "not text".to_owned())?;
        let mut lines = checked(text)?.lines();
        if lines.next() != Some(HEAD) {
            return Err("not a storage directory of this version".to_owned());
        }
        let mut directory = None;
        let mut node = None;
        let mut cluster = None;
        let mut clean_epoch = None;
        for line in lines {
            let (key, value) = line.split_once(' ').ok_or_else(|| format!("line {line:?}"))?;
            let bad = || format!("line {line:?}");
            match key {
                "directory" => directory = Some(value.parse().map_err(|_| bad())?),
                "node" => node = Some(value.parse().map_err(|_| bad())?),
                "cluster" => cluster = Some(value.parse().map_err(|_| bad())?),
                "clean-epoch" => clean_epoch = Some(value.parse().map_err(|_| bad())?),
                _ => return Err(bad()),
            }
        }
        let directory = directory.ok_or("no directory id")?;
        Ok(Meta { directory, node: node.ok_or("no node id")?, cluster, clean_epoch })
    }

    /// Paths and contents of the file and its copy.
    fn files(&self, root: &Path) -> [(PathBuf, String); 2] {
        [(path(root), self.encode()), (root.join(COPY), Meta { clean_epoch: None, ..*self }.encode())]
    }

    /// Writes the file, and the copy unless that is up to date. On a full disk the copy is left to the scrub.
    pub fn write(&self, disk: &dyn Disk, root: &Path) -> io::Result<()> {
        disk.write_file_atomically(&path(root), self.encode().as_bytes())?;
        self.repair(disk, root)
    }

    /// Rewrites the file and its copy where their contents are wrong.
    pub(crate) fn repair(&self, disk: &dyn Disk, root: &Path) -> io::Result<()> {
        for (path, text) in self.files(root) {
            if !disk.read_file(&path, BYTES_MAX).is_ok_and(|found| found == text.as_bytes()) {
                match disk.write_file_atomically(&path, text.as_bytes()) {
                    Err(error) if error.kind() == io::ErrorKind::StorageFull && path.ends_with(COPY) => {}
                    written => written?,
                }
            }
        }
        Ok(())
    }

    /// Returns the path of the file or its copy, if it is missing or damaged on the device.
    pub(crate) fn damaged_file(&self, disk: &dyn Disk, root: &Path) -> Option<PathBuf> {
        let mut files = self.files(root).into_iter();
        files.find(|(path, text)| Fingerprint::of(text.as_bytes()).differs(disk, path)).map(|(path, _)| path)
    }

    pub(crate) fn exists(disk: &dyn Disk, root: &Path) -> io::Result<bool> {
        Ok(disk.exists(&path(root))? || disk.exists(&root.join(COPY))?)
    }

    /// Reads the file or its copy. `None`: both are missing. `InvalidData`: neither is usable.
    pub fn read(disk: &dyn Disk, root: &Path) -> io::Result<Option<Meta>> {
        let reason = match find(disk, &RetryingReads::new(disk), root)? {
            StoredMeta::Missing => return Ok(None),
            StoredMeta::Known(meta) => return Ok(Some(meta)),
            StoredMeta::Newer(version) => format!("it has version {version}, this release reads {VERSION}"),
            StoredMeta::Damaged(reason) => reason,
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_noticed() {
        let meta = Meta {
            directory: Uuid::from_u128(1),
            node: BrokerId(7),
            cluster: Some(Uuid::from_u128(2)),
            clean_epoch: Some(BrokerEpoch(99)),
        };
        let text = meta.encode();
        assert_eq!(Meta::decode(text.as_bytes()), Ok(meta));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(Meta::decode(&bytes), Ok(meta), "bit {bit}");
            assert!(Meta::decode(&bytes).is_err(), "bit {bit}");
        }
    }
}
