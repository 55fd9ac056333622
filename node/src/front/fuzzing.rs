//! Entry points for fuzzing and its corpus test (`node/fuzz`): the parts of the Kafka listener that read
//! untrusted bytes.

use crate::front::kafka::frame::{FrameError, Frames};
use crate::front::kafka::requests;
pub use crate::front::kafka::requests::{SUPPORTED_APIS, SupportedApi};
use crate::front::kafka::shape::{Kind, Shape};
use crate::front::receiving::Budget;
use bytes::Bytes;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, ReadBuf};

/// Reads a request in the fuzzer's encoding: one byte for the API key, one for the version, and the rest is the
/// body. An unsupported version stands for the nearest supported one.
pub fn row(data: &[u8]) -> Option<(&'static SupportedApi, i16, &[u8])> {
    let (&[key, version], body) = data.split_first_chunk::<2>()?;
    let supported = requests::find(key.into())?;
    Some((supported, i16::from(version).clamp(supported.min, supported.max), body))
}

/// Decodes a request in the encoding of [`row`] if the listener would. Returns whether it was decoded.
pub fn kafka_request(data: &[u8]) -> bool {
    row(data).is_some_and(|(supported, version, body)| {
        supported.check(version, body).is_ok()
            && (supported.decodes)(&mut Bytes::copy_from_slice(body), version)
    })
}

/// Generates a request body from its shape. `draw(n)` chooses each value, length and count below `n`, so
/// `|_| 0` gives the smallest body.
pub fn request_body(supported: &SupportedApi, version: i16, draw: impl FnMut(u8) -> u8) -> Vec<u8> {
    let mut body = Generator { bytes: Vec::new(), draw, version, flexible: supported.is_flexible(version) };
    body.fields(supported.shape);
    body.bytes
}

struct Generator<D> {
    bytes: Vec<u8>,
    draw: D,
    version: i16,
    flexible: bool,
}

impl<D: FnMut(u8) -> u8> Generator<D> {
    fn varint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    /// Draws and writes a length or count. `plain` is its size in versions that are not flexible.
    fn length(&mut self, plain: usize, below: u8) -> usize {
        let len = (self.draw)(below);
        match self.flexible {
            true => self.varint(usize::from(len) + 1),
            false => self.bytes.extend(&u32::from(len).to_be_bytes()[4 - plain..]),
        }
        len.into()
    }

    fn fields(&mut self, shape: &Shape) {
        let version = self.version;
        for field in shape.fields.iter().filter(|field| (field.from..=field.to).contains(&version)) {
            self.value(&field.kind);
        }
        if !self.flexible {
            return;
        }
        let known = shape.tags.iter().filter(|tag| tag.from <= version);
        let unknown = usize::from((self.draw)(2));
        self.varint(known.clone().count() + unknown);
        for tag in known {
            self.varint(tag.number as usize);
            let start = self.bytes.len();
            self.value(&tag.kind);
            let value = self.bytes.split_off(start);
            self.varint(value.len());
            self.bytes.extend(value);
        }
        // Tag 77 with three bytes.
        self.bytes.extend([77, 3, 1, 2, 3].repeat(unknown));
    }

    fn value(&mut self, kind: &Kind) {
        match kind {
            Kind::Fixed(size) => self.bytes.extend((0..*size).map(|_| (self.draw)(3))),
            Kind::Text | Kind::Bytes => {
                let len = self.length(if matches!(kind, Kind::Text) { 2 } else { 4 }, 200);
                self.bytes.extend(std::iter::repeat_n(b'x', len));
            }
            Kind::Array(element) => (0..self.length(4, 4)).for_each(|_| self.value(element)),
            Kind::Struct(shape) => self.fields(shape),
            Kind::Nullable(shape) => match (self.draw)(2) {
                0 => self.bytes.push(0xff),
                _ => {
                    self.bytes.push(1);
                    self.fields(shape);
                }
            },
        }
    }
}

/// Input that arrives in pieces. A byte before each piece gives its length; 0 means that nothing has arrived
/// yet.
struct Pieces<'a> {
    rest: &'a [u8],
    /// The part of the present piece for which the reader has had no room yet.
    unread: &'a [u8],
}

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let Some((&length, rest)) = self.rest.split_first() else { return Poll::Ready(Ok(())) };
            (self.unread, self.rest) = rest.split_at(usize::from(length).min(rest.len()));
            if length == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        let (read, unread) = self.unread.split_at(self.unread.len().min(into.remaining()));
        self.unread = unread;
        into.put_slice(read);
        Poll::Ready(Ok(()))
    }
}

/// Returns all pieces joined.
fn joined(mut rest: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some((&length, behind)) = rest.split_first() {
        let (piece, behind) = behind.split_at(usize::from(length).min(behind.len()));
        all.extend_from_slice(piece);
        rest = behind;
    }
    all
}

/// Checks that the same frames are read no matter how the bytes arrive, up to the first frame that is too
/// large or incomplete.
///
/// # Panics
/// If the frames differ from the input.
pub fn kafka_frames(data: &[u8]) {
    const LIMIT: usize = 300;
    let all = joined(data);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
    let mut frames =
        Frames::new(Pieces { rest: data, unread: &[] }, LIMIT, Budget::new(64 << 10, Default::default()));
    let mut rest = &all[..];
    runtime.block_on(async {
        loop {
            let ended = frames.fill().await;
            let declared = rest.first_chunk::<4>().map(|length| i32::from_be_bytes(*length));
            match (ended, declared) {
                (Ok(()), Some(length)) => {
                    let (frame, _held) = frames.take().expect("a frame that is whole");
                    let length = usize::try_from(length).expect("a frame of negative length was read");
                    assert!(length <= LIMIT, "a frame of {length} bytes was read");
                    assert_eq!(frame, rest[4..4 + length], "a frame is not what was sent");
                    rest = &rest[4 + length..];
                }
                (Err(FrameError::TooLarge { .. }), Some(length)) => {
                    assert!(usize::try_from(length).is_ok_and(|length| length > LIMIT) || length < 0);
                    return;
                }
                (Err(FrameError::Closed), declared) => {
                    let whole = declared.is_some_and(|length| rest.len() - 4 >= length as usize);
                    assert!(!whole, "the connection ended before a frame that was sent whole");
                    return;
                }
                (ended, declared) => panic!("{ended:?} with {declared:?} declared"),
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::path::Path;

    fn corpus(target: &str) -> Vec<Vec<u8>> {
        let folder = Path::new("fuzz/corpus").join(target);
        #[allow(clippy::disallowed_methods, reason = "the seeds of the fuzzer are files")]
        let seeds: Vec<_> = std::fs::read_dir(folder)
            .expect("the corpus")
            .map(|seed| std::fs::read(seed.expect("an entry").path()).expect("a seed"))
            .collect();
        assert!(!seeds.is_empty(), "no seed for {target}");
        seeds
    }

    #[test]
    fn frames_of_the_fuzzing_corpus_are_read_as_they_were_sent() {
        corpus("kafka_frames").iter().for_each(|seed| kafka_frames(seed));
    }

    #[test]
    fn the_fuzzing_corpus_of_requests_reaches_the_decoders() {
        let seeds = corpus("kafka_request");
        assert!(seeds.iter().all(|seed| row(seed).is_some()), "a seed has an unsupported key");
        assert!(seeds.iter().filter(|seed| kafka_request(seed)).count() > 0);
    }

    #[test]
    fn shapes_match_the_decoders_in_every_version() {
        let mut rng = StdRng::seed_from_u64(0);
        for supported in SUPPORTED_APIS {
            for version in supported.min..=supported.max {
                let name = format!("{} {version}", supported.name);
                for _ in 0..40 {
                    let mut body = Bytes::from(request_body(supported, version, |n| rng.random_range(0..n)));
                    assert_eq!(supported.check(version, &body).map(drop), Ok(()), "{name}");
                    // `check` refuses a truncated request, so the decoder never sees it.
                    for cut in [body.len() / 3, body.len().saturating_sub(1)] {
                        assert!(body.is_empty() || supported.check(version, &body[..cut]).is_err(), "{name}");
                    }
                    assert!((supported.decodes)(&mut body, version), "{name}: the decoder fails");
                    assert!(body.is_empty(), "{name}: the decoder leaves {} bytes", body.len());
                }
            }
        }
    }
}
