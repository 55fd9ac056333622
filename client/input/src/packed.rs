//! Files that contain their text in packed form: compressed with gzip, or as a workbook. They are recognised by
//! their first bytes, whatever their name or declared type.

use super::workbook;
use flate2::read::MultiGzDecoder;
use std::io::{self, Cursor, ErrorKind, Read};

const GZIP: &[u8] = b"\x1f\x8b";
const ZIP: &[u8] = b"PK\x03\x04";

/// A compressed stream may grow by this factor. Tables and logs reach 5 to 50, and a bomb 1000.
const MAX_RATIO: u64 = 200;
/// Bytes of a stream to which [`MAX_RATIO`] does not apply.
const FREE_BYTES: u64 = 32 << 20;
/// Largest workbook that [`open`] reads, packed or not. It is held in memory.
const MAX_WORKBOOK_BYTES: usize = 1 << 30;
/// The XML of a workbook may be this many times as large as the limit of its table.
const XML_FACTOR: usize = 16;

/// Why a file was not unpacked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnpackError {
    /// It exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    /// It is damaged, or has something that a table cannot have.
    #[error("{0}")]
    Invalid(String),
    /// The sender has to name a sheet, or another one.
    #[error("{0}")]
    Sheet(String),
}

/// The content of a packed file.
#[derive(Debug, PartialEq, Eq)]
pub enum UnpackedFile {
    /// The decompressed bytes.
    Bytes(Vec<u8>),
    /// The sheet of a workbook, as UTF-8 text for [`Rows`](super::Rows).
    Table(Vec<u8>),
}

/// Whether a file begins like one that [`unpack`] changes.
pub fn is_packed(head: &[u8]) -> bool {
    head.starts_with(GZIP) || head.starts_with(ZIP)
}

/// Unpacks a whole file to at most `most` bytes; `None` if it is not packed. `sheet` names the sheet of a workbook.
/// This may compute for a second.
///
/// # Errors
/// The cause, for the sender.
pub fn unpack(file: &[u8], sheet: Option<&str>, most: usize) -> Result<Option<UnpackedFile>, UnpackError> {
    let plain = file.starts_with(GZIP).then(|| decompress(MultiGzDecoder::new(file), most)).transpose()?;
    let content = plain.as_deref().unwrap_or(file);
    if content.starts_with(ZIP) {
        let table = workbook::table(content, sheet, most.saturating_mul(XML_FACTOR), most)?;
        return Ok(Some(UnpackedFile::Table(table)));
    }
    no_sheet(sheet)?;
    Ok(plain.map(UnpackedFile::Bytes))
}

/// Reads a decoder to its end, but no more than `most` bytes.
///
/// # Errors
/// If the data is damaged or longer.
pub fn decompress(decoder: impl Read, most: usize) -> Result<Vec<u8>, UnpackError> {
    let mut plain = Vec::new();
    match decoder.take((most as u64).saturating_add(1)).read_to_end(&mut plain) {
        Ok(length) if length <= most => Ok(plain),
        Ok(_) => Err(UnpackError::TooLarge(format!("it has more than {most} bytes when it is decompressed"))),
        Err(error) => Err(UnpackError::Invalid(damaged(&error))),
    }
}

fn damaged(error: &io::Error) -> String {
    format!("the compressed data is damaged or incomplete ({error})")
}

fn no_sheet(sheet: Option<&str>) -> Result<(), UnpackError> {
    match sheet {
        Some(sheet) => Err(UnpackError::Invalid(format!("it is not a workbook, and has no sheet {sheet:?}"))),
        None => Ok(()),
    }
}

/// The content of a file of any size.
pub enum OpenedFile<'a> {
    /// The file itself, or its decompressed bytes.
    Stream(Box<dyn Read + 'a>),
    /// As [`UnpackedFile::Table`].
    Table(Vec<u8>),
}

impl std::fmt::Debug for OpenedFile<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, OpenedFile::Stream(_)) { "Stream" } else { "Table" })
    }
}

/// Like [`unpack`], for a stream. Only a workbook is held in memory.
///
/// # Errors
/// Those of `input`, or one that wraps an [`UnpackError`].
pub fn open<'a>(input: impl Read + 'a, sheet: Option<&str>) -> io::Result<OpenedFile<'a>> {
    let invalid = |why: UnpackError| io::Error::new(ErrorKind::InvalidData, why);
    let (is_compressed, mut input) = begins_with(Box::new(input), GZIP)?;
    if is_compressed {
        let counted = CountingReader { input, bytes: 0 };
        input = Box::new(BoundedGzipReader { decoder: MultiGzDecoder::new(counted), bytes: 0 });
    }
    let (is_workbook, input) = begins_with(input, ZIP)?;
    if !is_workbook {
        no_sheet(sheet).map_err(invalid)?;
        return Ok(OpenedFile::Stream(input));
    }
    let mut file = Vec::new();
    if input.take(MAX_WORKBOOK_BYTES as u64).read_to_end(&mut file)? == MAX_WORKBOOK_BYTES {
        let why = format!("the workbook has more than {MAX_WORKBOOK_BYTES} bytes; save it as CSV");
        return Err(invalid(UnpackError::TooLarge(why)));
    }
    let most = allowed(file.len() as u64).min(MAX_WORKBOOK_BYTES as u64) as usize;
    workbook::table(&file, sheet, most, most).map(OpenedFile::Table).map_err(invalid)
}

/// Bytes to which so many packed ones may grow.
fn allowed(packed: u64) -> u64 {
    packed.saturating_mul(MAX_RATIO).saturating_add(FREE_BYTES)
}

/// Compares the first bytes, and returns the whole input. It reads no further than the first difference: an
/// interactive sender may not have written more yet.
fn begins_with<'a>(mut input: Box<dyn Read + 'a>, mark: &[u8]) -> io::Result<(bool, Box<dyn Read + 'a>)> {
    let mut head = Vec::new();
    while head.len() < mark.len() && mark.starts_with(&head) {
        if input.by_ref().take(1).read_to_end(&mut head)? == 0 {
            break;
        }
    }
    Ok((head == mark, Box::new(Cursor::new(head).chain(input))))
}

struct CountingReader<R> {
    input: R,
    bytes: u64,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        self.bytes += read as u64;
        Ok(read)
    }
}

/// A gzip stream that ends with an error if it grows as only a bomb does.
struct BoundedGzipReader<R> {
    decoder: MultiGzDecoder<CountingReader<R>>,
    bytes: u64,
}

impl<R: Read> Read for BoundedGzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The kind changes, because readers of JSON take an unexpected end for that of their own text.
        let read = self.decoder.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Interrupted => error,
            _ => io::Error::new(ErrorKind::InvalidData, damaged(&error)),
        })?;
        self.bytes += read as u64;
        if self.bytes > allowed(self.decoder.get_ref().bytes) {
            let why = format!(
                "it grows more than {MAX_RATIO} times when it is decompressed; if that is right, use gunzip first"
            );
            return Err(io::Error::new(ErrorKind::InvalidData, UnpackError::TooLarge(why)));
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn streamed(file: &[u8]) -> io::Result<Vec<u8>> {
        let OpenedFile::Stream(mut stream) = open(file, None)? else { panic!("it is no workbook") };
        let mut all = Vec::new();
        stream.read_to_end(&mut all).map(|_| all)
    }

    #[test]
    fn compressed_text_is_read_whole_and_other_text_as_it_is() {
        let joined = [gzip(b"a,b\n"), gzip(b"1,2\n")].concat();
        assert_eq!(unpack(&joined, None, 8), Ok(Some(UnpackedFile::Bytes(b"a,b\n1,2\n".to_vec()))));
        assert_eq!(streamed(&joined).unwrap(), b"a,b\n1,2\n");
        for text in [&b""[..], b"P", b"PK,amount\n", b"\x1f"] {
            assert_eq!(unpack(text, None, 0), Ok(None));
            assert_eq!(streamed(text).unwrap(), text);
        }
        assert!(unpack(&joined, Some("Sales"), 8).unwrap_err().to_string().contains("not a workbook"));
    }

    #[test]
    fn a_cut_file_and_a_bomb_are_refused() {
        let file = gzip(b"a,b\n1,2\n");
        for length in 2..file.len() {
            assert!(matches!(unpack(&file[..length], None, 100), Err(UnpackError::Invalid(_))), "{length}");
            assert!(streamed(&file[..length]).unwrap_err().to_string().contains("incomplete"), "{length}");
        }
        let bomb = gzip(&vec![b'0'; 1 << 20]).repeat(1_000);
        assert!(matches!(unpack(&bomb, None, 1 << 20), Err(UnpackError::TooLarge(_))));
        assert!(streamed(&bomb).unwrap_err().to_string().contains("more than 200 times"));
    }
}
