//! Reads standard input as blocks of whole lines, on its own thread. Lines are slices of their block, so
//! that no line is copied.

use bytes::Bytes;
use std::io::{self, BufRead, BufReader, Read};
use tokio::sync::mpsc;

/// Whole lines, or the error that ended reading. The last line of the input may have no line end.
pub type Block = io::Result<Bytes>;

/// Maximum number of bytes to read at once.
const BLOCK_BYTES: usize = 256 << 10;

/// Reads blocks until the end of the input, an error, or the end of the receiver.
pub fn read_in_background(input: impl Read + Send + 'static, blocks: mpsc::Sender<Block>) {
    in_background(move || read(input, &blocks));
}

/// Runs `read` on its own thread, because standard input may block forever.
pub fn in_background(read: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().name("stdin".to_owned()).spawn(read).expect("a thread can be started");
}

fn read(input: impl Read, blocks: &mpsc::Sender<Block>) {
    let mut reader = Blocks::new(input);
    while let Some(block) = reader.next().transpose() {
        let failed = block.is_err();
        if blocks.blocking_send(block).is_err() || failed {
            return;
        }
    }
}

/// Reads blocks of whole lines.
pub struct Blocks<R> {
    input: BufReader<R>,
    /// Beginning of a line whose end has not been read yet.
    begun: Vec<u8>,
}

impl<R: Read> Blocks<R> {
    pub fn new(input: R) -> Self {
        Blocks { input: BufReader::with_capacity(BLOCK_BYTES, input), begun: Vec::new() }
    }

    /// Returns the next block as soon as at least one line is complete; `None` at the end of the input.
    pub fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let read = match self.input.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            };
            let length = read.len();
            if length == 0 {
                let rest = std::mem::take(&mut self.begun);
                return Ok((!rest.is_empty()).then(|| rest.into()));
            }
            let Some(last_end) = memchr::memrchr(b'\n', read) else {
                self.begun.extend_from_slice(read);
                self.input.consume(length);
                continue;
            };
            let mut block = std::mem::take(&mut self.begun);
            block.extend_from_slice(&read[..=last_end]);
            self.begun.extend_from_slice(&read[last_end + 1..]);
            self.input.consume(length);
            return Ok(Some(block.into()));
        }
    }

    /// The input after the last block.
    pub fn into_rest(self) -> impl Read {
        io::Cursor::new(self.begun).chain(self.input)
    }
}

/// Splits the lines of blocks into keys and values.
pub struct Splitter {
    separator: Option<memchr::memmem::Finder<'static>>,
}

impl Splitter {
    pub fn new(separator: Option<&[u8]>) -> Self {
        Splitter { separator: separator.map(|bytes| memchr::memmem::Finder::new(bytes).into_owned()) }
    }

    /// Key, if the line has one, and value of each line. Lines end with LF or CR LF.
    pub fn split<'a>(&'a self, block: &'a Bytes) -> impl Iterator<Item = (Option<Bytes>, Bytes)> + 'a {
        let mut at = 0;
        std::iter::from_fn(move || {
            if at == block.len() {
                return None;
            }
            let found = memchr::memchr(b'\n', &block[at..]);
            let end = found.map_or(block.len(), |length| at + length);
            let is_crlf = found.is_some() && block[at..end].ends_with(b"\r");
            let line = at..end - usize::from(is_crlf);
            at = (end + 1).min(block.len());
            let separator = self.separator.as_ref();
            let found = separator
                .and_then(|finder| Some((finder.find(&block[line.clone()])?, finder.needle().len())));
            Some(match found {
                Some((key, width)) => (
                    Some(block.slice(line.start..line.start + key)),
                    block.slice(line.start + key + width..line.end),
                ),
                None => (None, block.slice(line)),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lines(splitter: &Splitter, blocks: &[Bytes]) -> Vec<(Option<Vec<u8>>, Vec<u8>)> {
        let of = |block| {
            splitter.split(block).map(|(k, v)| (k.map(|k| k.to_vec()), v.to_vec())).collect::<Vec<_>>()
        };
        blocks.iter().flat_map(of).collect()
    }

    /// Returns at most this many bytes per read.
    struct ShortReader<'a>(&'a [u8], usize);

    impl Read for ShortReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(buffer.len()).min(self.0.len());
            buffer[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    fn blocks(input: &[u8], a_read: usize) -> Vec<Bytes> {
        let mut reader = Blocks::new(ShortReader(input, a_read));
        std::iter::from_fn(|| reader.next().unwrap()).collect()
    }

    #[test]
    fn the_key_stands_before_the_first_separator() {
        let splitter = Splitter::new(Some(b"::"));
        let block = Bytes::from_static(b"k::v\r\nplain\n::only value\nkey::\na::b::c\n\r\n");
        let expected: Vec<(Option<&[u8]>, &[u8])> = vec![
            (Some(b"k"), b"v"),
            (None, b"plain"),
            (Some(b""), b"only value"),
            (Some(b"key"), b""),
            (Some(b"a"), b"b::c"),
            (None, b""),
        ];
        let expected: Vec<_> =
            expected.into_iter().map(|(k, v)| (k.map(<[u8]>::to_vec), v.to_vec())).collect();
        assert_eq!(lines(&splitter, &[block]), expected);
    }

    #[test]
    fn complete_lines_are_returned_without_waiting_for_a_full_block() {
        assert_eq!(blocks(b"one\ntwo\nthr", 6), [&b"one\n"[..], b"two\n", b"thr"]);
        assert_eq!(blocks(b"", 6), [&b""[..]; 0]);
    }

    proptest! {
        #[test]
        fn however_it_is_read_every_line_comes_once_in_order_and_unchanged(
            input in proptest::collection::vec(prop_oneof![4 => Just(b'\n'), 1 => Just(b'\r'), 8 => any::<u8>()], 0..200),
            a_read in 1_usize..20,
        ) {
            let blocks = blocks(&input, a_read);
            let mut expected: Vec<Vec<u8>> = input.split(|b| *b == b'\n').map(<[u8]>::to_vec).collect();
            // Text after the last line end is a line only if it is not empty.
            let rest = expected.pop().filter(|rest| !rest.is_empty());
            for line in &mut expected {
                line.pop_if(|last| *last == b'\r');
            }
            expected.extend(rest);
            let found: Vec<Vec<u8>> = lines(&Splitter::new(None), &blocks).into_iter().map(|(_, v)| v).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
