//! Structure of requests, so that their bytes can be checked before they are decoded.
//!
//! `kafka-protocol` reserves memory for as many elements as an array declares before it reads the first one,
//! so a request of a few bytes could allocate any amount of memory (CVE-2022-34917). [`check`] walks the
//! bytes first, along the [`Shape`] of the request and version. It refuses counts that the remaining bytes
//! cannot hold, and a request that exceeds the limits of a [`RequestCost`].
//!
//! Invariant: the decoder reads accepted bytes field by field along the same path, so it decodes no array
//! that was not counted here. Tagged fields that the decoder knows are walked by their type, not skipped by
//! their declared size. A test in `fuzzing.rs` compares the two for every request in every version.

use strandline_limits::{ExceededLimit, RequestCost};

/// Longest string. Kafka has this limit also in flexible versions, whose lengths could say more.
const TEXT_MAX: usize = i16::MAX as usize;

/// Type of a field. Lengths take 2 or 4 bytes, or are varints of the length plus one in flexible versions.
#[derive(Debug)]
pub enum Kind {
    Fixed(usize),
    /// A string, possibly null.
    Text,
    /// Bytes, possibly null.
    Bytes,
    /// An array, possibly null.
    Array(&'static Kind),
    Struct(&'static Shape),
    /// A structure after one byte that says whether it is present.
    Nullable(&'static Shape),
}

/// A field and the versions that have it, both inclusive.
#[derive(Debug)]
pub struct Field {
    pub from: i16,
    pub to: i16,
    pub kind: Kind,
}

/// A tagged field that the decoder knows.
#[derive(Debug)]
pub struct Tag {
    pub number: u32,
    pub from: i16,
    pub kind: Kind,
}

#[derive(Debug)]
pub struct Shape {
    pub fields: &'static [Field],
    pub tags: &'static [Tag],
}

/// Builds a [`Shape`] from the types and versions of the fields, as in Kafka's JSON definitions of messages.
///
/// - `{ string, int32 }` is a structure, `[int32]` an array, `(nullable { … })` a structure that may be absent.
/// - `string(3+)` and `string(0-12)` are fields of some versions only.
/// - Tagged fields that the decoder knows follow a semicolon: `{ int32; tag 0 uuid(17+) }`.
macro_rules! fields {
    ({ $($kind:tt $(($($versions:tt)+))?),+ $(; $(tag $number:literal $tagged:tt($from:literal+)),+)? }) => {
        Shape {
            fields: &[$(fields!(@field $kind $($($versions)+)?)),+],
            tags: &[$($(Tag { number: $number, from: $from, kind: fields!(@kind $tagged) }),+)?],
        }
    };
    (@field $kind:tt) => { fields!(@field $kind 0+) };
    (@field $kind:tt $from:literal+) => { Field { from: $from, to: i16::MAX, kind: fields!(@kind $kind) } };
    (@field $kind:tt $from:literal-$to:literal) => { Field { from: $from, to: $to, kind: fields!(@kind $kind) } };
    (@kind bool) => { Kind::Fixed(1) };
    (@kind int8) => { Kind::Fixed(1) };
    (@kind int16) => { Kind::Fixed(2) };
    (@kind int32) => { Kind::Fixed(4) };
    (@kind int64) => { Kind::Fixed(8) };
    (@kind float64) => { Kind::Fixed(8) };
    (@kind uuid) => { Kind::Fixed(16) };
    (@kind string) => { Kind::Text };
    (@kind bytes) => { Kind::Bytes };
    (@kind [$element:tt]) => { Kind::Array(&fields!(@kind $element)) };
    (@kind (nullable $shape:tt)) => { Kind::Nullable(&fields!($shape)) };
    (@kind $shape:tt) => { Kind::Struct(&fields!($shape)) };
}
pub(super) use fields;

/// Reason why the bytes are not a request of this shape, or exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShapeError {
    #[error("the request ends inside a field")]
    Truncated,
    #[error("a length or count is negative")]
    Negative,
    #[error("a count exceeds what the remaining bytes can hold")]
    Count,
    #[error("{0}")]
    Excess(#[from] ExceededLimit),
    #[error("a tagged field does not belong to this version")]
    Tag,
    #[error("a string is not UTF-8")]
    Text,
}

/// Checks one request body. Bytes after it are ignored.
pub fn check(shape: &Shape, version: i16, flexible: bool, body: &[u8]) -> Result<RequestCost, ShapeError> {
    let mut reader = FieldReader { rest: body, version, flexible, cost: RequestCost::default() };
    reader.fields(shape)?;
    Ok(reader.cost)
}

/// Skips the tagged fields at the end of a flexible request header, and returns the rest.
pub fn skip_tags(bytes: &[u8]) -> Result<&[u8], ShapeError> {
    let mut reader = FieldReader::flexible(bytes);
    reader.tags(&[])?;
    Ok(reader.rest)
}

/// A reader of fields. Requests that are decoded by hand use it too; for them, null is the same as empty.
pub(super) struct FieldReader<'a> {
    pub rest: &'a [u8],
    version: i16,
    flexible: bool,
    cost: RequestCost,
}

impl<'a> FieldReader<'a> {
    pub fn flexible(bytes: &'a [u8]) -> Self {
        FieldReader { rest: bytes, version: 0, flexible: true, cost: RequestCost::default() }
    }

    pub fn fixed<const N: usize>(&mut self) -> Result<[u8; N], ShapeError> {
        Ok(self.take(N)?.try_into().expect("N bytes"))
    }

    pub fn int32(&mut self) -> Result<i32, ShapeError> {
        self.fixed().map(i32::from_be_bytes)
    }

    pub fn count(&mut self) -> Result<usize, ShapeError> {
        Ok(self.length(4)?.unwrap_or(0))
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], ShapeError> {
        self.count().and_then(|len| self.take(len))
    }

    pub fn text(&mut self) -> Result<&'a str, ShapeError> {
        let len = self.length(2)?.unwrap_or(0);
        str::from_utf8(self.take(len)?).map_err(|_| ShapeError::Text)
    }

    fn fields(&mut self, shape: &Shape) -> Result<(), ShapeError> {
        let version = self.version;
        let outer = self.cost.enter();
        for field in shape.fields.iter().filter(|field| (field.from..=field.to).contains(&version)) {
            self.value(&field.kind)?;
        }
        if self.flexible {
            self.tags(shape.tags)?;
        }
        Ok(self.cost.leave(outer)?)
    }

    /// Skips a string, and returns its length.
    fn skip_text(&mut self) -> Result<usize, ShapeError> {
        match self.length(2)?.unwrap_or(0) {
            len @ ..=TEXT_MAX => self.take(len).map(<[u8]>::len),
            _ => Err(ExceededLimit::Text { max: TEXT_MAX }.into()),
        }
    }

    fn value(&mut self, kind: &Kind) -> Result<(), ShapeError> {
        match kind {
            Kind::Fixed(size) => self.take(*size).map(|_| ()),
            Kind::Text => self.skip_text().and_then(|len| Ok(self.cost.name(len)?)),
            Kind::Bytes => self.bytes().map(|_| ()),
            Kind::Array(element) => {
                let Some(count) = self.length(4)? else { return Ok(()) };
                if count > self.rest.len() / self.least(element).max(1) {
                    return Err(ShapeError::Count);
                }
                self.cost.elements(count)?;
                (0..count).try_for_each(|_| match element {
                    Kind::Text => self.skip_text().and_then(|len| Ok(self.cost.text(len)?)),
                    _ => self.value(element),
                })
            }
            Kind::Struct(shape) => self.fields(shape),
            Kind::Nullable(shape) => match self.take(1)?[0] {
                1 => self.fields(shape),
                _ => Ok(()),
            },
        }
    }

    pub fn tags(&mut self, known: &[Tag]) -> Result<(), ShapeError> {
        let count = self.varint()? as usize;
        self.cost.elements(count)?;
        for _ in 0..count {
            let number = self.varint()?;
            let size = self.varint()? as usize;
            match known.iter().find(|tag| tag.number == number) {
                Some(tag) if tag.from > self.version => return Err(ShapeError::Tag),
                Some(tag) => self.value(&tag.kind)?,
                None => self.take(size).map(|_| ())?,
            }
        }
        Ok(())
    }

    /// Returns the minimum size of a value in bytes.
    fn least(&self, kind: &Kind) -> usize {
        match kind {
            Kind::Fixed(size) => *size,
            Kind::Nullable(_) => 1,
            Kind::Text | Kind::Bytes | Kind::Array(_) if self.flexible => 1,
            Kind::Text => 2,
            Kind::Bytes | Kind::Array(_) => 4,
            Kind::Struct(shape) => {
                let present = shape.fields.iter().filter(|f| (f.from..=f.to).contains(&self.version));
                present.map(|field| self.least(&field.kind)).sum::<usize>() + usize::from(self.flexible)
            }
        }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], ShapeError> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(ShapeError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads a length or count; `None` is null. `plain` is its size in versions that are not flexible.
    fn length(&mut self, plain: usize) -> Result<Option<usize>, ShapeError> {
        if self.flexible {
            return Ok((self.varint()? as usize).checked_sub(1));
        }
        let declared = match plain {
            2 => i32::from(i16::from_be_bytes(self.fixed()?)),
            _ => self.int32()?,
        };
        match declared {
            -1 => Ok(None),
            _ => usize::try_from(declared).map(Some).map_err(|_| ShapeError::Negative),
        }
    }

    /// Reads a varint like the decoder: at most five bytes, and excess bits of the last one are ignored.
    fn varint(&mut self) -> Result<u32, ShapeError> {
        let mut value = 0;
        for i in 0..5 {
            let byte = u32::from(self.take(1)?[0]);
            value |= (byte & 0x7f) << (i * 7);
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTER: Shape = fields!({ [{ string, int32(2+); tag 0 [int32](3+) }] });

    fn check(shape: &Shape, version: i16, flexible: bool, body: &[u8]) -> Result<(), ShapeError> {
        super::check(shape, version, flexible, body).map(drop)
    }

    #[test]
    fn a_count_that_exceeds_the_remaining_bytes_is_refused() {
        let mut body = 1000i32.to_be_bytes().to_vec();
        body.extend([0; 999]);
        assert_eq!(check(&OUTER, 0, false, &body), Err(ShapeError::Count));
        assert_eq!(check(&OUTER, 0, false, &i32::MAX.to_be_bytes()), Err(ShapeError::Count));
        assert_eq!(check(&OUTER, 0, false, &(-2i32).to_be_bytes()), Err(ShapeError::Negative));
        assert_eq!(check(&OUTER, 0, false, &(-1i32).to_be_bytes()), Ok(()));
    }

    #[test]
    fn the_total_number_of_elements_is_bounded() {
        let count = strandline_limits::ELEMENTS_MAX as i32 + 1;
        let mut body = count.to_be_bytes().to_vec();
        body.resize(4 + count as usize * 2, 0);
        assert_eq!(check(&OUTER, 0, false, &body), Err(ExceededLimit::Elements.into()));
    }

    #[test]
    fn a_known_tagged_field_is_walked_and_not_skipped() {
        // One element: an empty name, four bytes, one tag 0 that declares one byte and holds two numbers.
        let body = [2, 1, 0, 0, 0, 0, 1, 0, 1, 3, 0, 0, 0, 1, 0, 0, 0, 2, 0];
        assert_eq!(check(&OUTER, 3, true, &body), Ok(()));
        assert_eq!(check(&OUTER, 2, true, &body), Err(ShapeError::Tag));
        // The count inside the tag is checked as well.
        let body = [2, 1, 0, 0, 0, 0, 1, 0, 1, 200, 1, 0, 0, 0, 1, 0];
        assert_eq!(check(&OUTER, 3, true, &body), Err(ShapeError::Count));
    }
}
