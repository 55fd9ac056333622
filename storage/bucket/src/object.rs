//! The format of an object: a header, then unchanged batches in blocks that can be read alone.
//!
//! ```text
//! "SLTO" | CRC-32C of the rest of the header | version | size of the header | fields (postcard) | blocks
//! ```
//!
//! The three numbers have four bytes each, big-endian. A block has its own checksum, because that of a batch
//! covers neither its offset nor its leader epoch.

use crate::{Bucket, BucketError, ObjectName};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use strandline_record::{
    AbortedTransaction, BatchIter, BatchLimits, LeaderEpoch, Offset, crc32c, validate_batch,
};

const MAGIC: &[u8; 4] = b"SLTO";
const VERSION: u32 = 1;
const AT_CRC: usize = 4;
const AT_VERSION: usize = 8;
const AT_SIZE: usize = 12;
const AT_FIELDS: usize = 16;
/// An object that has only aborted transactions of one record needs a third of this.
const HEADER_BYTES_MAX: usize = 8 << 20;
/// Bounds the memory that a header can make a reader ask for. The largest batch has 60 MiB.
const BATCHES_BYTES_MAX: u64 = 128 << 20;

/// The reason why bytes are not a valid object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ObjectDamage(String);

impl ObjectDamage {
    /// The error of a read of the object at `path`.
    pub fn at(self, path: &str) -> BucketError {
        BucketError::Damaged(format!("{path} in the bucket is damaged: {self}"))
    }
}

fn damage(why: impl ToString) -> ObjectDamage {
    ObjectDamage(why.to_string())
}

/// A topic at the time of an upload, for a restore without the cluster's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDescription {
    /// Its name.
    pub name: String,
    /// Its number of partitions.
    pub partitions: u32,
    /// The number of replicas that the partition should have.
    pub replicas: u32,
    /// The keys that are set on it.
    pub configs: BTreeMap<String, String>,
}

/// The input of [`encode`].
#[derive(Clone, Debug)]
pub struct ObjectContents<'a> {
    /// First offset of the object. The first batch may begin earlier.
    pub base: Offset,
    /// The offset after its last one.
    pub end: Offset,
    /// Consecutive batches that cover these offsets. Each element has one or more whole batches.
    pub batches: &'a [Bytes],
    /// The leader epochs of the batches, each with its first offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// All aborted transactions that overlap the object.
    pub aborted: Vec<AbortedTransaction>,
    /// The topic.
    pub topic: TopicDescription,
}

/// Consecutive batches under one checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// Its first offset: the end of the previous block, or the object's base.
    #[serde(skip)]
    pub base: Offset,
    /// The offset after its last one.
    pub end: Offset,
    /// Position of its first byte in the object.
    #[serde(skip)]
    pub position: u64,
    /// Its size.
    pub bytes: u32,
    /// The largest timestamp of its batches.
    pub max_timestamp_ms: i64,
    /// CRC-32C of its bytes.
    #[serde(with = "postcard::fixint::be")]
    pub crc: u32,
}

impl Block {
    /// The positions of its bytes in the object.
    pub fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.bytes)
    }

    /// Checks that `bytes` are this block, and that they are whole batches which cover its offsets.
    pub fn verify(&self, bytes: &[u8]) -> Result<(), ObjectDamage> {
        let fault = |why: &str| Err(damage(format!("the block at offset {} {why}", self.base)));
        if bytes.len() != self.bytes as usize {
            return fault(&format!("has {} bytes instead of {}", bytes.len(), self.bytes));
        }
        if crc32c(bytes) != self.crc {
            return fault("does not match its checksum");
        }
        let mut next = self.base;
        for batch in BatchIter::new(bytes) {
            let (header, _) = batch.map_err(damage)?;
            let overlaps = next > self.base && header.base_offset() < next;
            if overlaps || next >= self.end || !(header.base_offset()..header.next_offset()).contains(&next) {
                return fault(&format!("has a batch at offset {} instead of {next}", header.base_offset()));
            }
            next = header.next_offset();
        }
        if next < self.end { fault(&format!("ends at {next} instead of {}", self.end)) } else { Ok(()) }
    }
}

/// The beginning of an object. The order of its fields, and of theirs, is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// First offset of the object. The first batch may begin earlier.
    pub base: Offset,
    /// The offset after its last one.
    pub end: Offset,
    /// At least one block. They follow each other without gaps in offsets or positions.
    pub blocks: Vec<Block>,
    /// The leader epochs of the batches, each with its first offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// All aborted transactions that overlap the object.
    pub aborted: Vec<AbortedTransaction>,
    /// The topic.
    pub topic: TopicDescription,
}

impl Header {
    /// Size of the first request for a header. Only hundreds of aborted transactions need a second one.
    pub const PROBE_BYTES: u64 = 8 << 10;

    /// Reads the header of the object at `path`, and checks that it has the offsets of `name`.
    pub async fn read(bucket: &dyn Bucket, path: &str, name: &ObjectName) -> Result<Header, BucketError> {
        let mut bytes = bucket.get_range(path, 0..Self::PROBE_BYTES).await?;
        let size = Header::size(&bytes).map_err(|damage| damage.at(path))?;
        if size > bytes.len() {
            bytes = bucket.get_range(path, 0..size as u64).await?;
        }
        let header = Header::decode(&bytes).map_err(|damage| damage.at(path))?;
        if (header.base, header.end) != (name.base, name.end) {
            return Err(damage(format!("it has the offsets {} to {}", header.base, header.end)).at(path));
        }
        Ok(header)
    }

    /// Returns the size of the header, from the first 16 bytes of an object or more.
    pub fn size(bytes: &[u8]) -> Result<usize, ObjectDamage> {
        let size = number(bytes, AT_SIZE)? as usize;
        let is_valid = bytes.starts_with(MAGIC) && (AT_FIELDS..=HEADER_BYTES_MAX).contains(&size);
        if is_valid { Ok(size) } else { Err(damage("it does not begin with a header")) }
    }

    /// Decodes and checks the header at the beginning of `bytes`. Never panics, whatever they are.
    pub fn decode(bytes: &[u8]) -> Result<Header, ObjectDamage> {
        let bytes = bytes.get(..Header::size(bytes)?).ok_or_else(|| damage("its header is cut off"))?;
        if crc32c(&bytes[AT_VERSION..]) != number(bytes, AT_CRC)? {
            return Err(damage("its header does not match its checksum"));
        }
        let version = number(bytes, AT_VERSION)?;
        if version != VERSION {
            return Err(damage(format!("it has version {version}, not {VERSION}; use a newer release")));
        }
        let mut header: Header =
            postcard::from_bytes(&bytes[AT_FIELDS..]).map_err(|error| damage(format!("{error:?}")))?;
        let mut base = header.base;
        let mut size = 0;
        for block in &mut header.blocks {
            (block.base, block.position) = (base, bytes.len() as u64 + size);
            (base, size) = (block.end, size + u64::from(block.bytes));
        }
        let is_valid = |block: &Block| (Offset::ZERO..block.end).contains(&block.base) && block.bytes > 0;
        if base != header.end
            || !(1..=BATCHES_BYTES_MAX).contains(&size)
            || !header.blocks.iter().all(is_valid)
        {
            return Err(damage(format!(
                "its blocks do not cover the offsets {} to {}",
                header.base, header.end
            )));
        }
        Ok(header)
    }

    /// Index of the first block that ends above `offset`.
    pub fn block_at(&self, offset: Offset) -> Option<usize> {
        (offset < self.end).then(|| self.blocks.partition_point(|block| block.end <= offset))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [*MAGIC, [0; 4], VERSION.to_be_bytes(), [0; 4]].concat();
        postcard::to_extend(self, &mut bytes).expect("all fields have a known length");
        let size = bytes.len() as u32;
        bytes[AT_SIZE..AT_FIELDS].copy_from_slice(&size.to_be_bytes());
        let crc = crc32c(&bytes[AT_VERSION..]);
        bytes[AT_CRC..AT_VERSION].copy_from_slice(&crc.to_be_bytes());
        bytes
    }
}

fn number(bytes: &[u8], at: usize) -> Result<u32, ObjectDamage> {
    let number = bytes.get(at..).and_then(<[u8]>::first_chunk).copied();
    number.map(u32::from_be_bytes).ok_or_else(|| damage("its header is cut off"))
}

/// Builds an object with blocks of at most `block_bytes`, or of one batch. Equal contents give equal bytes.
///
/// # Errors
/// A batch is damaged, or a reader would refuse the object. It must then not replace the replicas' copies.
pub fn encode(contents: ObjectContents<'_>, block_bytes: usize) -> Result<Bytes, ObjectDamage> {
    let ObjectContents { base, end, batches, epochs, aborted, topic } = contents;
    let mut blocks = Vec::<Block>::new();
    for batch in batches.iter().flat_map(|bytes| BatchIter::new(bytes)) {
        let (header, batch) = batch.map_err(damage)?;
        validate_batch(batch, BatchLimits::log(usize::MAX)).map_err(|why| {
            damage(format!("the batch at offset {} is invalid: {why}", header.base_offset()))
        })?;
        let empty = Block { base, end, position: 0, bytes: 0, max_timestamp_ms: i64::MIN, crc: 0 };
        let mut block =
            blocks.pop_if(|last| last.bytes as usize + batch.len() <= block_bytes).unwrap_or(empty);
        block.end = header.next_offset().min(end);
        block.bytes += batch.len() as u32;
        block.max_timestamp_ms = block.max_timestamp_ms.max(header.max_timestamp());
        blocks.push(block);
    }
    // Checksums have a fixed size, so the header keeps its size when they are filled in.
    let mut object = Header { base, end, blocks, epochs, aborted, topic }.encode();
    let mut header = Header::decode(&object)?;
    let header_bytes = object.len();
    object.reserve_exact(batches.iter().map(Bytes::len).sum());
    batches.iter().for_each(|bytes| object.extend_from_slice(bytes));
    for block in &mut header.blocks {
        let bytes = &object[block.position as usize..][..block.bytes as usize];
        block.crc = crc32c(bytes);
        block.verify(bytes)?;
    }
    object[..header_bytes].copy_from_slice(&header.encode());
    Ok(object.into())
}
