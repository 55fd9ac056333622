//! Estimates the memory that a node would need for a request, before the request is decoded. Pure.
//!
//! An element of a list may take one byte on the wire, and hundreds in memory and in the response. A handler may also
//! copy a name for each element next to it or below it, such as a topic's name for each of its partitions.

use std::fmt;

/// Most elements in all lists of a request together.
pub const ELEMENTS_MAX: usize = 250_000;
/// Most bytes in all texts of a request together.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// Most bytes of names, if each counts once for each element that it applies to.
const REPEATED_BYTES_MAX: usize = 32 << 20;
/// Estimated memory for an element and its part of the response.
const ELEMENT_BYTES: usize = 256;
/// A request that builds more takes milliseconds.
const COSTLY_BYTES: usize = 1 << 20;

/// The limit that a request exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExceededLimit {
    Elements,
    /// One text is longer than its protocol allows.
    Text {
        max: usize,
    },
    Texts,
    RepeatedNames,
}

impl fmt::Display for ExceededLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExceededLimit::Elements => {
                write!(f, "the request has more than {ELEMENTS_MAX} elements; split it")
            }
            ExceededLimit::Text { max } => write!(f, "a text in the request has more than {max} bytes"),
            ExceededLimit::Texts => {
                write!(f, "the request has more than {TEXT_BYTES_MAX} bytes of text; split it")
            }
            ExceededLimit::RepeatedNames => write!(
                f,
                "the names in the request have more than {REPEATED_BYTES_MAX} bytes if they are repeated for each \
                 element that they apply to; split it"
            ),
        }
    }
}

impl std::error::Error for ExceededLimit {}

/// The counts of one request. Its methods fail as soon as a limit is exceeded.
#[derive(Debug, Default)]
pub struct RequestCost {
    elements: usize,
    text_bytes: usize,
    repeated_bytes: usize,
    scope: Scope,
}

/// A structure of a request that has begun.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    name_bytes: usize,
    elements_before: usize,
}

impl RequestCost {
    pub fn elements(&mut self, count: usize) -> Result<(), ExceededLimit> {
        add(&mut self.elements, count, ELEMENTS_MAX, ExceededLimit::Elements)
    }

    /// Counts a text that stands for itself, such as an element of a list.
    pub fn text(&mut self, bytes: usize) -> Result<(), ExceededLimit> {
        add(&mut self.text_bytes, bytes, TEXT_BYTES_MAX, ExceededLimit::Texts)
    }

    /// Counts a text that applies to all elements within the current structure.
    pub fn name(&mut self, bytes: usize) -> Result<(), ExceededLimit> {
        self.text(bytes)?;
        self.scope.name_bytes += bytes;
        Ok(())
    }

    /// Begins a structure, and returns the one around it for [`leave`](Self::leave).
    pub fn enter(&mut self) -> Scope {
        std::mem::replace(&mut self.scope, Scope { name_bytes: 0, elements_before: self.elements })
    }

    pub fn leave(&mut self, outer: Scope) -> Result<(), ExceededLimit> {
        let Scope { name_bytes, elements_before } = std::mem::replace(&mut self.scope, outer);
        let bytes = name_bytes.saturating_mul(self.elements - elements_before);
        add(&mut self.repeated_bytes, bytes, REPEATED_BYTES_MAX, ExceededLimit::RepeatedNames)
    }

    /// The estimated memory for serving the request, if it is so much that the work must be
    /// [offloaded](crate::offload).
    pub fn costly_bytes(&self) -> Option<usize> {
        let bytes = self.elements * ELEMENT_BYTES + self.text_bytes + self.repeated_bytes;
        (bytes > COSTLY_BYTES).then_some(bytes)
    }

    /// Counts the members and elements of JSON, which need not be valid.
    pub fn json(&mut self, json: &[u8]) -> Result<(), ExceededLimit> {
        let mut is_quoted = false;
        let mut is_escaped = false;
        for byte in json {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = is_quoted,
                b'"' => is_quoted = !is_quoted,
                b'[' | b'{' | b',' if !is_quoted => self.elements(1)?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn add(sum: &mut usize, more: usize, max: usize, excess: ExceededLimit) -> Result<(), ExceededLimit> {
    *sum = sum.checked_add(more).filter(|sum| *sum <= max).ok_or(excess)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_counts_for_the_elements_of_its_own_structure() {
        let topics = |count: usize, name: usize, partitions: usize| {
            let mut cost = RequestCost::default();
            (0..count).try_for_each(|_| {
                let outer = cost.enter();
                cost.elements(partitions)?;
                cost.name(name)?;
                cost.leave(outer)
            })
        };
        assert_eq!(topics(1, 249, 100_000), Ok(()));
        assert_eq!(topics(50_000, 249, 2), Ok(()));
        assert_eq!(topics(1, 30_000, 2_000), Err(ExceededLimit::RepeatedNames));
        assert_eq!(topics(1_000, 30_000, 0), Err(ExceededLimit::Texts));
        assert_eq!(topics(3, 1, 100_000), Err(ExceededLimit::Elements));
    }

    #[test]
    fn strings_of_json_have_no_elements() {
        let mut cost = RequestCost::default();
        cost.json(br#"{"a":[1,2,"\",,[{"],"b":"\\"}"#).unwrap();
        assert_eq!(cost.elements, 5);
    }
}
