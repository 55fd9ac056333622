//! Reads the journal at startup: finds its groups and distinguishes a torn tail from damage.
//!
//! A group is written only after the previous group is durable. So all groups before the highest group found were once
//! complete, and a missing or unreadable group among them is damage. Only the highest group may be torn, unless
//! [`super::JournalEnd`] says that it was durable. Unreadable blocks are treated like corrupt blocks, except where the next
//! group would begin. There, more than one block may hide several groups, of which all but the last were acknowledged
//! ([`JournalScan::may_hide_groups`]).

use super::files::{FoundFile, JOURNAL, file_name, list, path};
use super::format::{self, BLOCK, Entry, GROUP_HEADER_BYTES, GroupHeader, Op, TableEntry};
use crate::disk::{Disk, DiskFile, OpenMode, RetryingReads};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use strandline_record::crc32c;
use uuid::Uuid;

/// Bytes read at once while searching for groups.
const SCAN_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct GroupRef {
    /// Id of the file that holds the group.
    id: u32,
    file: Arc<dyn DiskFile>,
    position: u64,
    header: GroupHeader,
}

/// The parts of one file that the search for groups could not use.
#[derive(Debug, Default)]
struct UnreadParts {
    /// Blocks that the device did not return.
    gaps: Vec<Range<u64>>,
    /// End of each table that could not be decoded although its header could, by the position of the header.
    table_ends: BTreeMap<u64, u64>,
}

/// The groups of the journal that replay needs.
#[derive(Debug)]
pub struct JournalScan {
    groups: BTreeMap<u64, GroupRef>,
    /// By the id of the file.
    unread: BTreeMap<u32, UnreadParts>,
    pub files: Vec<FoundFile>,
}

/// One entry; `intact` is `false` if its payload is damaged.
#[derive(Debug)]
pub struct ReadEntry {
    pub entry: Entry,
    pub intact: bool,
    /// Length and checksum of the payload, as recorded in the table.
    pub payload_bytes: usize,
    pub payload_crc: u32,
}

/// Finds every group of generation `from_generation` or later.
pub fn scan(
    disk: &dyn Disk,
    reads: &RetryingReads,
    root: &Path,
    directory: Uuid,
    from_generation: u64,
) -> io::Result<JournalScan> {
    let files = reads.repeat(|| list(disk, root))?;
    let mut scan = JournalScan::of_clean(files);
    for found in &mut scan.files {
        let file = reads.repeat(|| disk.open(&path(root, found.id), OpenMode::Read))?;
        let unread = scan.unread.entry(found.id).or_default();
        found.needed = scan_file(&file, reads, *found, directory, from_generation, &mut scan.groups, unread)?;
        file.advise_dont_need(0, found.len);
    }
    Ok(scan)
}

/// Adds the groups of one file to `groups`. Returns their highest generation, or `None` if replay needs none of them.
fn scan_file(
    file: &Arc<dyn DiskFile>,
    reads: &RetryingReads,
    FoundFile { id, len, .. }: FoundFile,
    directory: Uuid,
    from_generation: u64,
    groups: &mut BTreeMap<u64, GroupRef>,
    unread: &mut UnreadParts,
) -> io::Result<Option<u64>> {
    let mut needed = None;
    let mut buffer = vec![0; SCAN_BYTES.min(len as usize)];
    let mut buffer_start = 0;
    let mut buffer_end = 0;
    let mut position = 0;
    while position + GROUP_HEADER_BYTES as u64 <= len {
        if position + GROUP_HEADER_BYTES as u64 > buffer_end {
            let read = reads.read_around(&**file, &mut buffer, position)?;
            buffer_start = position;
            buffer_end = position + read.filled as u64;
            unread.gaps.extend(read.gaps);
            if read.filled < GROUP_HEADER_BYTES {
                break;
            }
        }
        let at = (position - buffer_start) as usize;
        let head: &[u8; GROUP_HEADER_BYTES] =
            buffer[at..at + GROUP_HEADER_BYTES].try_into().expect("a header was sliced");
        // A crash may have cut off the padding of the last group.
        if let Some(header) = format::parse_header(head, directory)
            && position + header.size() <= format::padded(len)
        {
            let is_needed = header.generation >= from_generation;
            if read_table(&**file, reads, position, &header)?.is_some() {
                if is_needed {
                    needed = needed.max(Some(header.generation));
                    insert_group(groups, GroupRef { id, file: file.clone(), position, header });
                } else if position == 0 {
                    // Each use of a file begins at its start, so the last use ended before the checkpoint.
                    return Ok(None);
                }
                position += header.size();
                continue;
            }
            if is_needed {
                let table_end = position + (GROUP_HEADER_BYTES + header.table_bytes()) as u64;
                unread.table_ends.insert(position, table_end);
            }
        }
        if let Some((version, generation)) = format::newer_version(head, directory)
            && generation >= from_generation
            && !is_damaged_version(&**file, reads, position, head, directory)?
        {
            return Err(unknown_version(id, version));
        }
        position += BLOCK as u64;
    }
    Ok(needed)
}

/// Keeps the newer generation if two groups have the same number: after a crash, the number of a torn group is reused.
fn insert_group(groups: &mut BTreeMap<u64, GroupRef>, group: GroupRef) {
    let GroupHeader { number, generation, .. } = group.header;
    if groups.get(&number).is_none_or(|known| known.header.generation < generation) {
        groups.insert(number, group);
    }
}

/// Takes files with unreadable blocks out of the journal, once a checkpoint covers them. Otherwise the next start would
/// report these blocks again, or replay groups that have become readable. The files stay, so that nothing reuses the blocks.
pub fn retire(disk: &dyn Disk, root: &Path, ids: &[u32]) -> io::Result<()> {
    for id in ids {
        let from = path(root, *id);
        let to = from.with_extension("unreadable");
        disk.rename(&from, &to)?;
        disk.sync_dir(&root.join(JOURNAL))?;
        tracing::error!(path = %to.display(), "a file of the journal is unreadable and no longer used; check the disk");
    }
    Ok(())
}

/// Whether the group has a known version and only its version field is damaged; the checksum decides.
fn is_damaged_version(
    file: &dyn DiskFile,
    reads: &RetryingReads,
    position: u64,
    head: &[u8; GROUP_HEADER_BYTES],
    directory: Uuid,
) -> io::Result<bool> {
    for known in format::with_known_versions(head) {
        let Some(header) = format::parse_header(&known, directory) else { continue };
        let mut bytes = vec![0; GROUP_HEADER_BYTES + header.table_bytes()];
        let read = reads.read_around(file, &mut bytes, position)?.filled;
        bytes[..GROUP_HEADER_BYTES].copy_from_slice(&known);
        if read == bytes.len() && format::decode_table(&header, &bytes).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Error for a group of an unknown version. Ignoring it would drop everything since the last checkpoint.
fn unknown_version(id: u32, version: u32) -> io::Error {
    let reason = format!(
        "{} has version {version} of the journal format, but this program only knows versions up to {}; \
         start the release that wrote it and stop it cleanly before you change releases",
        file_name(id),
        format::VERSION
    );
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn read_table(
    file: &dyn DiskFile,
    reads: &RetryingReads,
    position: u64,
    header: &GroupHeader,
) -> io::Result<Option<Vec<TableEntry>>> {
    let mut head = vec![0; GROUP_HEADER_BYTES + header.table_bytes()];
    if reads.read_around(file, &mut head, position)?.filled < head.len() {
        return Ok(None);
    }
    Ok(format::decode_table(header, &head))
}

/// Returns the header of the group at a position if all its checksums match.
pub(super) fn verify_group(
    file: &dyn DiskFile,
    position: u64,
    directory: Uuid,
) -> io::Result<Option<GroupHeader>> {
    let mut head = [0; GROUP_HEADER_BYTES];
    file.read_exact_at(&mut head, position)?;
    let Some(header) = format::parse_header(&head, directory) else { return Ok(None) };
    let head = file.read_vec_at(GROUP_HEADER_BYTES + header.table_bytes(), position)?;
    let Some(table) = format::decode_table(&header, &head) else { return Ok(None) };
    if position + header.size() > file.len()? {
        return Ok(None);
    }
    let payloads = file.read_vec_at(header.payload_bytes as usize, position + head.len() as u64)?;
    let mut rest = payloads.as_slice();
    // The checksum of a reference describes bytes in a segment.
    for entry in table.iter().filter(|entry| entry.payload_bytes > 0) {
        let Some(payload) = rest.split_off(..entry.payload_bytes) else { return Ok(None) };
        if crc32c(payload) != entry.payload_crc {
            return Ok(None);
        }
    }
    Ok(Some(header))
}

impl JournalScan {
    /// The scan after a clean stop, when the journal holds nothing to replay.
    pub fn of_clean(files: Vec<FoundFile>) -> Self {
        JournalScan { groups: BTreeMap::new(), unread: BTreeMap::new(), files }
    }

    /// Returns the files with unreadable blocks.
    pub fn unreadable_files(&self) -> Vec<u32> {
        self.unread.iter().filter(|(_, unread)| !unread.gaps.is_empty()).map(|(id, _)| *id).collect()
    }

    /// Whether unreadable blocks may hide acknowledged groups after the highest group found. The next group would
    /// follow it directly, or begin a file that is not in use. A power loss may leave a single unreadable block there,
    /// as the remains of a torn group.
    pub fn may_hide_groups(&self) -> bool {
        let highest = self.groups.values().next_back();
        let mut unreadable = 0;
        for file in &self.files {
            let (from, next) = match highest {
                Some(group) if group.id == file.id => (group.position, group.position + group.header.size()),
                _ if file.needed.is_none() => (0, 0),
                _ => continue,
            };
            let Some(UnreadParts { gaps, table_ends }) = self.unread.get(&file.id) else { continue };
            // A group is not found if any block of its header or table is unreadable.
            let head_end = table_ends.get(&next).copied().unwrap_or(next + 1);
            if gaps.iter().any(|gap| gap.start < head_end && next < gap.end) {
                unreadable += gaps.iter().map(|gap| gap.end.saturating_sub(gap.start.max(from))).sum::<u64>();
            }
        }
        unreadable > BLOCK as u64
    }

    /// The highest generation of all groups found.
    pub fn generation(&self) -> Option<u64> {
        self.files.iter().filter_map(|file| file.needed).max()
    }

    /// Makes the groups that were read durable. The previous process may have ended because it could not sync
    /// the highest group. That group is then only in the page cache, where its pages are marked clean, so
    /// another sync would do nothing. It is therefore written again first. All earlier groups were durable
    /// before it was written. A group that is unreadable in part was not replayed and stays as it is.
    pub fn sync(&self, disk: &dyn Disk, reads: &RetryingReads, root: &Path) -> io::Result<()> {
        if let Some(highest) = self.groups.values().next_back() {
            let file = disk.open(&path(root, highest.id), OpenMode::ReadWrite)?;
            let mut bytes =
                vec![0; usize::try_from(highest.header.size()).expect("a group fits into memory")];
            let read = reads.read_around(&*highest.file, &mut bytes, highest.position)?;
            if read.gaps.is_empty() {
                file.write_all_at(&[IoSlice::new(&bytes[..read.filled])], highest.position)?;
            }
        }
        for found in self.files.iter().filter(|file| file.needed.is_some()) {
            disk.open(&path(root, found.id), OpenMode::Read)?.sync_data()?;
        }
        disk.sync_dir(&root.join(JOURNAL))
    }

    /// Numbers of the groups to replay: from `first` to the highest one found.
    pub fn range(&self, first: u64) -> Range<u64> {
        match self.groups.last_key_value() {
            Some((last, _)) if *last >= first => first..last + 1,
            _ => first..first,
        }
    }

    /// Returns the numbers of the groups found in a range, each with the count of groups missing directly before it.
    pub fn found(&self, range: Range<u64>) -> Vec<(u64, u64)> {
        let mut found = Vec::new();
        let mut expected = range.start;
        for (&number, _) in self.groups.range(range) {
            found.push((number, number - expected));
            expected = number + 1;
        }
        found
    }

    /// Reads the entries of a group, in order. `None`: the group is missing or unreadable.
    pub fn read(&self, reads: &RetryingReads, number: u64) -> io::Result<Option<Vec<ReadEntry>>> {
        let Some(group) = self.groups.get(&number) else { return Ok(None) };
        let table = read_table(&*group.file, reads, group.position, &group.header)?;
        let Some(table) = table else { return Ok(None) };
        let mut at = group.position + (GROUP_HEADER_BYTES + group.header.table_bytes()) as u64;
        let mut entries = Vec::with_capacity(table.len());
        let file_len = group.file.len()?;
        for TableEntry { mut entry, payload_bytes, payload_crc } in table {
            let mut intact = true;
            if let Op::Append { bytes, .. } = &mut entry.op {
                // No buffer is allocated for a length that exceeds the file.
                if at + payload_bytes as u64 <= file_len {
                    let mut payload = vec![0; payload_bytes];
                    reads.read_around(&*group.file, &mut payload, at)?;
                    intact = crc32c(&payload) == payload_crc;
                    *bytes = Bytes::from(payload);
                } else {
                    intact = false;
                }
                at += payload_bytes as u64;
            }
            entries.push(ReadEntry { entry, intact, payload_bytes, payload_crc });
        }
        Ok(Some(entries))
    }
}
