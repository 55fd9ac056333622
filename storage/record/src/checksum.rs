//! Checksums. `crc-fast` is inline code, which is compiled again for each module that calls it.

use crc_fast::{CrcAlgorithm, Digest};

/// CRC-32C (Castagnoli), computed with the widest instructions of the processor.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// CRC-32C of the concatenated parts.
pub fn crc32c_of_parts(parts: &[&[u8]]) -> u32 {
    checksum(CrcAlgorithm::Crc32Iscsi, parts) as u32
}

/// CRC-64/NVME of the concatenated parts.
pub fn crc64_of_parts(parts: &[&[u8]]) -> u64 {
    checksum(CrcAlgorithm::Crc64Nvme, parts)
}

fn checksum(algorithm: CrcAlgorithm, parts: &[&[u8]]) -> u64 {
    let mut digest = Digest::new(algorithm);
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize()
}
