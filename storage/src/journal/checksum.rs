//! The CRC-32C of appended batches, derived from the checksums in their headers. These were verified on arrival, so
//! the records are not read a second time.
//!
//! A CRC is the remainder of a polynomial, so `crc(a ++ b) = crc(a) * x^(8 * len(b)) + crc(b)`. The function of
//! `crc-fast` for this builds its matrices in each call, which takes as long as the checksum of a large batch.

use strandline_record::{BatchIter, crc32c};

/// Bytes of a batch before those that its checksum covers.
const UNCOVERED_BYTES: usize = 21;
/// Smaller batches are read, which takes less time than the arithmetic.
const DERIVED_BYTES_MIN: usize = 8 << 10;
/// The polynomial of CRC-32C. In these numbers, the highest bit is the coefficient of `x^0`.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Element `n` is `x^(8 * 2^n)`.
const BYTE_SHIFTS: [u32; usize::BITS as usize] = {
    let mut powers = [1 << (31 - 8); usize::BITS as usize];
    let mut n = 1;
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

/// Returns the CRC-32C of intact batches. For a damaged one, it may be that of the bytes as they should be.
pub fn of_batches(batches: &[u8]) -> u32 {
    let mut crc = 0;
    let mut done = 0;
    let mut end = 0;
    for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
        let covered_from = end + UNCOVERED_BYTES;
        end += batch.len();
        if batch.len() >= DERIVED_BYTES_MIN {
            crc = extend(crc, &batches[done..covered_from]);
            crc = shift(crc, end - covered_from) ^ header.crc();
            done = end;
        }
    }
    extend(crc, &batches[done..])
}

fn extend(crc: u32, bytes: &[u8]) -> u32 {
    shift(crc, bytes.len()) ^ crc32c(bytes)
}

/// Multiplies by `x^(8 * bytes)`.
fn shift(mut crc: u32, mut bytes: usize) -> u32 {
    while bytes != 0 {
        let bit = bytes.trailing_zeros() as usize;
        crc = multiply(crc, BYTE_SHIFTS[bit]);
        bytes -= 1 << bit;
    }
    crc
}

const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= right * (left >> 31);
        left <<= 1;
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::batch_of;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_derived_checksum_is_that_of_the_bytes(
            sizes in prop::collection::vec(0..3 * DERIVED_BYTES_MIN, 0..5),
            rest in prop::collection::vec(any::<u8>(), 0..30),
        ) {
            let mut bytes = Vec::new();
            for size in sizes {
                bytes.extend(batch_of(1, 0, 0, 1, &vec![size as u8; size]));
            }
            bytes.extend(rest);
            prop_assert_eq!(of_batches(&bytes), crc32c(&bytes));
        }
    }
}
