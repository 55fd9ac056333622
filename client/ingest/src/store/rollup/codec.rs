//! Numbers and byte strings in packed columns. Decoders return `None` for damaged input.

/// Powers of ten, for the trailing zeros of an amount.
const POWERS: [i128; 32] = {
    let mut powers = [1; 32];
    let mut at = 1;
    while at < powers.len() {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

/// Appends a number in LEB128: seven bits to a byte, the lowest first.
pub(super) fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a signed number, with the sign in the lowest bit.
pub(super) fn put_signed(out: &mut Vec<u8>, number: i64) {
    put(out, ((number << 1) ^ (number >> 63)) as u64);
}

/// Appends the length of `bytes`, and `bytes`.
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Marks an amount whose digits need more than 64 bits.
const WIDE: u8 = 0x20;

/// The highest power of ten that fits in 64 bits.
const MAX_SHORT_ZEROS: u8 = 18;

/// Appends an amount: one byte with its number of trailing zeros, and the other digits as a signed number or,
/// with [`WIDE`], as 16 bytes.
pub(super) fn put_units(out: &mut Vec<u8>, units: i128) {
    let mut digits = units;
    let mut zeros = 0;
    for step in [16, 8, 4, 2, 1] {
        // A multiple of 10ⁿ is a multiple of 2ⁿ, which is cheaper to test.
        if digits.trailing_zeros() >= u32::from(step) {
            let power = POWERS[usize::from(step)];
            let quotient = digits / power;
            if quotient * power == digits {
                (digits, zeros) = (quotient, zeros + step);
            }
        }
    }
    match i64::try_from(digits) {
        Ok(digits) => {
            out.push(zeros);
            put_signed(out, digits);
        }
        Err(_) => {
            out.push(zeros | WIDE);
            out.extend_from_slice(&digits.to_le_bytes());
        }
    }
}

/// The bytes that are left to decode.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    #[inline]
    pub(super) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        let mut shift = 0;
        while shift < u64::BITS {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
        None
    }

    #[inline]
    pub(super) fn signed(&mut self) -> Option<i64> {
        self.number().map(|number| (number >> 1) as i64 ^ -((number & 1) as i64))
    }

    #[inline]
    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    #[inline]
    pub(super) fn units(&mut self) -> Option<i128> {
        let [tag] = self.array()?;
        if tag <= MAX_SHORT_ZEROS {
            // Nearly all amounts: a product of two 64-bit numbers is one instruction, and cannot overflow.
            return Some(i128::from(self.signed()?) * i128::from(POWERS[usize::from(tag)] as i64));
        }
        let digits = if tag & WIDE == 0 { self.signed()?.into() } else { i128::from_le_bytes(self.array()?) };
        digits.checked_mul(*POWERS.get(usize::from(tag & !WIDE))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn numbers_are_read_as_they_were_written(
            signed in prop_oneof![any::<i64>(), Just(i64::MIN)],
            units in prop_oneof![
                any::<i128>(),
                Just(0),
                Just(i128::MIN),
                (-999i128..999, 0u32..35).prop_map(|(digits, zeros)| digits * 10i128.pow(zeros)),
            ],
        ) {
            let mut out = Vec::new();
            put_signed(&mut out, signed);
            put_units(&mut out, units);
            let mut reader = Reader(&out);
            prop_assert_eq!((reader.signed(), reader.units()), (Some(signed), Some(units)));
            prop_assert!(reader.is_empty());
        }
    }
}
