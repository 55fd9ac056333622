//! Recognises input that is not text, or not UTF-8, and names the cause.

use std::io::{self, ErrorKind, Read};

/// Formats that people send in place of text, by their first bytes.
const FORMATS: [(&[u8], &str); 10] = [
    (
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
        "an old Excel workbook (.xls) or one with a password; save it as .xlsx without a password, or as CSV",
    ),
    (b"\x1f\x8b", "compressed with gzip; decompress it first (gunzip)"),
    (b"\x28\xb5\x2f\xfd", "compressed with Zstandard; decompress it first (unzstd)"),
    (b"\xfd7zXZ\0", "compressed with xz; decompress it first (unxz)"),
    (b"BZh91AY&SY", "compressed with bzip2; decompress it first (bunzip2)"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive; extract the file from it first"),
    (b"%PDF-", "a PDF document; export the table as CSV"),
    (b"PAR1\x15", "a Parquet file; export it as CSV or JSON"),
    (b"SQLite format 3\0", "an SQLite database; export the table as CSV"),
    (b"Obj\x01", "an Avro file; export it as JSON"),
];

/// Names the format of input that is not text, and what to do.
pub(super) fn not_text(bytes: &[u8]) -> Option<String> {
    let what = match bytes {
        // Workbooks are ZIP archives, and the name of the first file tells them apart.
        [b'P', b'K', 3, 4, ..] => {
            let head = &bytes[..bytes.len().min(256)];
            let has = |name: &[u8]| head.windows(name.len()).any(|part| part == name);
            match () {
                () if has(b"[Content_Types].xml") || has(b"xl/") || has(b"_rels/.rels") => {
                    "an Excel workbook (.xlsx) or another Office document; save the table as CSV"
                }
                () if has(b"opendocument.spreadsheet") => "a spreadsheet (.ods); save it as CSV",
                () => "a ZIP archive; extract the file from it first",
            }
        }
        _ if matches!(bytes.get(257..263), Some(b"ustar\0" | b"ustar ")) && bytes[99] == 0 => {
            "a tar archive; extract the file from it first"
        }
        _ => FORMATS.iter().find(|(first, _)| bytes.starts_with(first))?.1,
    };
    Some(format!("this is not text but {what}"))
}

/// The message for a byte that is not UTF-8. `advice` says how to name another encoding.
pub(super) fn not_utf_8(byte: u8, line: u64, advice: &str) -> String {
    format!("the byte 0x{byte:02X} in line {line} is not UTF-8; save the text as UTF-8, or {advice}")
}

/// A reader that passes on UTF-8 text, and ends with an error at anything else.
#[derive(Debug)]
pub struct CheckedReader<R> {
    input: R,
    /// How to name another encoding, for the message.
    advice: &'static str,
    /// Bytes of a character whose end has not been read yet.
    begun: Vec<u8>,
    line: u64,
    /// The first bytes of the input, up to [`HEAD_BYTES`].
    head: Vec<u8>,
    is_text: bool,
}

/// Bytes that tell formats apart.
const HEAD_BYTES: usize = 263;

impl<R: Read> CheckedReader<R> {
    /// `advice` completes the sentence "save the text as UTF-8, or".
    pub fn new(input: R, advice: &'static str) -> Self {
        CheckedReader { input, advice, begun: Vec::new(), line: 1, head: Vec::new(), is_text: false }
    }

    fn check(&mut self, read: &[u8]) -> Result<(), String> {
        self.head.extend(read.iter().take(HEAD_BYTES - self.head.len()));
        if !self.is_text && (self.head.len() == HEAD_BYTES || read.is_empty()) {
            if let Some(why) = not_text(&self.head) {
                return Err(why);
            }
            if self.head.iter().take(2).any(|byte| *byte == 0) {
                return Err(format!("the text is UTF-16; save it as UTF-8, or {}", self.advice));
            }
            self.is_text = true;
        }
        let joined = [&self.begun, read].concat();
        let valid = match std::str::from_utf8(&joined) {
            Ok(_) => joined.len(),
            // The rest of the last character may follow, unless this is the end of the input.
            Err(error) if error.error_len().is_none() && !read.is_empty() => error.valid_up_to(),
            Err(error) => {
                let at = error.valid_up_to();
                if let Some(why) = not_text(&self.head).filter(|_| !self.is_text) {
                    return Err(why);
                }
                return Err(not_utf_8(joined[at], self.line + lines(&joined[..at]), self.advice));
            }
        };
        self.line += lines(&joined[..valid]);
        self.begun = joined[valid..].to_vec();
        Ok(())
    }
}

fn lines(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

impl<R: Read> Read for CheckedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        let read = self.input.read(buffer)?;
        self.check(&buffer[..read]).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))?;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_is_not_utf_8_text_is_refused_with_its_cause() {
        let workbook =
            [b"PK\x03\x04\x14\0\x06\0\x08\0\0\0!\0".as_slice(), &[0; 12], b"[Content_Types].xml"].concat();
        for (bytes, why) in [
            (
                &b"a,b\n1,M\xfcller\n"[..],
                "the byte 0xFC in line 2 is not UTF-8; save the text as UTF-8, or ask",
            ),
            (b"a\n\xc3", "0xC3 in line 2"),
            (b"a\0b\0", "UTF-16"),
            (&workbook, "not text but an Excel workbook"),
            (b"PK\x03\x04 some.txt", "a ZIP archive"),
            (b"\x1f\x8b\x08\0", "compressed with gzip"),
        ] {
            let error = CheckedReader::new(bytes, "ask").read_to_end(&mut Vec::new()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
        let text = "naïve 𝄞\n".repeat(5);
        for size in 1..8 {
            let mut reader = CheckedReader::new(text.as_bytes(), "ask");
            let mut read = Vec::new();
            let mut buffer = vec![0; size];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                read.extend_from_slice(&buffer[..count]);
            }
            assert_eq!(read, text.as_bytes(), "{size} bytes at a time");
        }
    }
}
