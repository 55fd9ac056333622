//! Decoding of text to UTF-8. A byte order mark determines the encoding and is removed.

use super::checked::{not_text, not_utf_8};
use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, ISO_2022_JP, UTF_8, UTF_16BE, UTF_16LE};
use std::io::{self, ErrorKind, Read};

const UTF_32: &str = "the text is UTF-32; save it as UTF-8";

/// Finds an encoding by a name such as `windows-1252`.
///
/// # Errors
/// If there is none.
pub fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(label.as_bytes())
        .ok_or_else(|| format!("unknown encoding {label:?}; examples: windows-1252, iso-8859-15, utf-16le"))
}

/// UTF-32 is tested first, because its little-endian mark begins with that of UTF-16.
fn is_utf_32(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0xff, 0xfe, 0, 0]) || bytes.starts_with(&[0, 0, 0xfe, 0xff])
}

/// Decodes a whole document to UTF-8. Input that is already UTF-8 is not copied.
///
/// `charset` is the encoding that the sender declares, if any. It is used only when the bytes are not valid
/// UTF-8: many programs declare another encoding by default and still send UTF-8. ISO-2022-JP is the
/// exception, because it consists of ASCII characters and escape sequences.
///
/// # Errors
/// A description of the encoding problem and how to solve it.
pub fn decode(bytes: &Bytes, charset: Option<&str>) -> Result<Bytes, String> {
    if is_utf_32(bytes) {
        return Err(UTF_32.into());
    }
    if let Some(why) = not_text(bytes) {
        return Err(why);
    }
    let (encoding, mark) = match (Encoding::for_bom(bytes), &bytes[..]) {
        (Some(found), _) => found,
        // JSON and CSV begin with an ASCII character and contain no NUL, so a NUL in the first two bytes
        // means UTF-16.
        (None, [0, 1..=255, ..]) => (UTF_16BE, 0),
        (None, [1..=255, 0, ..]) => (UTF_16LE, 0),
        _ => (UTF_8, 0),
    };
    let text = bytes.slice(mark..);
    let transcode = |encoding: &'static Encoding| {
        let decoded = encoding.decode_without_bom_handling_and_without_replacement(&text)?;
        Some(Bytes::from(decoded.into_owned()))
    };
    if encoding != UTF_8 {
        return transcode(encoding).ok_or_else(|| damaged(encoding));
    }
    let declared = charset.map(|label| (label, Encoding::for_label(label.as_bytes())));
    if declared.is_some_and(|(_, named)| named == Some(ISO_2022_JP)) && text.contains(&0x1b) {
        return transcode(ISO_2022_JP).ok_or_else(|| damaged(ISO_2022_JP));
    }
    let Err(error) = std::str::from_utf8(&text) else { return Ok(text) };
    let at = error.valid_up_to();
    let line = 1 + text[..at].iter().filter(|byte| **byte == b'\n').count();
    match declared {
        Some((_, Some(named))) if named != UTF_8 => transcode(named).ok_or_else(|| damaged(named)),
        Some((label, None)) => Err(format!("unknown encoding {label:?}; save the text as UTF-8")),
        _ => {
            let advice = "declare its encoding, as in \"content-type: text/csv; charset=windows-1252\"";
            Err(not_utf_8(text[at], line as u64, advice))
        }
    }
}

fn damaged(encoding: &'static Encoding) -> String {
    format!("the text is not valid {}; save it as UTF-8", encoding.name())
}

/// A reader that passes bytes through unchanged, unless they begin with a byte order mark or have a declared
/// encoding: then it yields the text as UTF-8.
#[derive(Debug)]
pub struct DecodingReader<R> {
    input: R,
    declared: Option<&'static Encoding>,
    /// Bytes that were read while looking for a mark, or decoded, and are still to be returned.
    ready: Vec<u8>,
    /// Index in `ready` of the next byte to return.
    at: usize,
    stage: Stage,
}

enum Stage {
    /// Nothing has been read.
    Start,
    /// Only ASCII characters have been read, which mean the same in UTF-8 and in this encoding.
    Undecided(&'static Encoding),
    AsIs,
    Decoding(Decoder),
    End,
}

impl std::fmt::Debug for Stage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Stage::Start => "Start",
            Stage::Undecided(_) => "Undecided",
            Stage::AsIs => "AsIs",
            Stage::Decoding(_) => "Decoding",
            Stage::End => "End",
        })
    }
}

impl<R: Read> DecodingReader<R> {
    /// Reads nothing from `input` before the first `read`.
    pub fn new(input: R) -> Self {
        DecodingReader { input, declared: None, ready: Vec::new(), at: 0, stage: Stage::Start }
    }

    /// Sets the encoding of text without a byte order mark. As in [`decode`], text that is UTF-8 all the same
    /// is recognised, by its first characters beyond ASCII.
    pub fn declared(self, encoding: Option<&'static Encoding>) -> Self {
        DecodingReader { declared: encoding, ..self }
    }

    /// Reads only as many bytes as are needed to recognise a mark: an interactive sender may not have written
    /// more yet.
    fn begin(&mut self) -> io::Result<()> {
        const MARKS: [&[u8]; 3] = [&[0xef, 0xbb, 0xbf], &[0xfe, 0xff], &[0xff, 0xfe, 0, 0]];
        let mut head = [0; 4];
        let mut length = 0;
        while length < 4 && MARKS.iter().any(|mark| mark.len() > length && mark.starts_with(&head[..length]))
        {
            match self.input.read(&mut head[length..length + 1]) {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let head = &head[..length];
        if is_utf_32(head) {
            return Err(io::Error::new(ErrorKind::InvalidData, UTF_32));
        }
        let (encoding, mark) = match (Encoding::for_bom(head), self.declared) {
            (Some(found), _) => found,
            (None, Some(declared)) if declared != UTF_8 && declared.is_ascii_compatible() => {
                let head = head.to_vec();
                return self.decide(declared, head);
            }
            (None, declared) => (declared.unwrap_or(UTF_8), 0),
        };
        self.ready = head[mark..].to_vec();
        self.stage = Stage::AsIs;
        if encoding != UTF_8 {
            let head = std::mem::take(&mut self.ready);
            self.decode_from(encoding, &head)?;
        }
        Ok(())
    }

    fn decode_from(&mut self, encoding: &'static Encoding, text: &[u8]) -> io::Result<()> {
        let mut decoder = encoding.new_decoder_without_bom_handling();
        (self.ready, self.at) = (transcode(&mut decoder, text, false)?, 0);
        self.stage = Stage::Decoding(decoder);
        Ok(())
    }

    /// Chooses between UTF-8 and the declared encoding, once `text` has a whole character beyond ASCII.
    fn decide(&mut self, declared: &'static Encoding, mut text: Vec<u8>) -> io::Result<()> {
        self.stage = Stage::Undecided(declared);
        loop {
            match std::str::from_utf8(&text) {
                Ok(_) if text.is_ascii() => break,
                Ok(_) => {
                    self.stage = Stage::AsIs;
                    break;
                }
                Err(error) if error.error_len().is_some() => return self.decode_from(declared, &text),
                // The last character is incomplete, and may be the first beyond ASCII.
                Err(error) if !text[..error.valid_up_to()].is_ascii() => {
                    self.stage = Stage::AsIs;
                    break;
                }
                Err(_) => {
                    let mut byte = [0];
                    match self.input.read(&mut byte)? {
                        0 => return self.decode_from(declared, &text),
                        _ => text.push(byte[0]),
                    }
                }
            }
        }
        (self.ready, self.at) = (text, 0);
        Ok(())
    }
}

fn transcode(decoder: &mut Decoder, bytes: &[u8], last: bool) -> io::Result<Vec<u8>> {
    let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(0);
    let mut text = vec![0; room];
    match decoder.decode_to_utf8_without_replacement(bytes, &mut text, last) {
        (DecoderResult::InputEmpty, _, written) => {
            text.truncate(written);
            Ok(text)
        }
        _ => Err(io::Error::new(ErrorKind::InvalidData, damaged(decoder.encoding()))),
    }
}

impl<R: Read> Read for DecodingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        if matches!(self.stage, Stage::Start) {
            self.begin()?;
        }
        loop {
            if self.at < self.ready.len() {
                let count = buffer.len().min(self.ready.len() - self.at);
                buffer[..count].copy_from_slice(&self.ready[self.at..self.at + count]);
                self.at += count;
                return Ok(count);
            }
            match &mut self.stage {
                Stage::Start | Stage::AsIs => return self.input.read(buffer),
                Stage::End => return Ok(0),
                Stage::Undecided(declared) => {
                    let declared = *declared;
                    let mut bytes = vec![0; 64 << 10];
                    let read = self.input.read(&mut bytes)?;
                    if read == 0 {
                        return Ok(0);
                    }
                    bytes.truncate(read);
                    self.decide(declared, bytes)?;
                }
                Stage::Decoding(decoder) => {
                    let mut bytes = [0; 16 << 10];
                    let read = self.input.read(&mut bytes)?;
                    self.ready = transcode(decoder, &bytes[..read], read == 0)?;
                    self.at = 0;
                    if read == 0 {
                        self.stage = Stage::End;
                    }
                }
            }
        }
    }
}

/// Whether a character is invisible: zero-width characters, direction marks and byte order marks, which
/// pasted text may contain.
pub fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Removes white space and invisible characters at both ends.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || is_invisible(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "naïve,1\n𝄞";

    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// A reader that returns one byte per call.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = buffer.len().min(self.0.len()).min(1);
            self.0.read(&mut buffer[..count])
        }
    }

    #[test]
    fn text_with_a_byte_order_mark_is_decoded_as_a_whole_or_in_parts() {
        let marked = |text: &str| format!("\u{feff}{text}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked(TEXT).into_bytes(),
            utf_16(&marked(TEXT), u16::to_le_bytes),
            utf_16(&marked(TEXT), u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes.clone().into(), None).as_deref(), Ok(TEXT.as_bytes()));
            let mut read = Vec::new();
            DecodingReader::new(OneByteReader(&bytes)).read_to_end(&mut read).unwrap();
            assert_eq!(read, TEXT.as_bytes());
        }
        // Without a mark, UTF-16 is recognised only in a whole document.
        for bytes in [utf_16("{\"é\":1}", u16::to_le_bytes), utf_16("{\"é\":1}", u16::to_be_bytes)] {
            assert_eq!(decode(&bytes.into(), None).as_deref(), Ok("{\"é\":1}".as_bytes()));
        }
        for bytes in [&b"\xef\xbbx"[..], b"\xff\0\xff", b"", b"\xef"] {
            let mut read = Vec::new();
            DecodingReader::new(bytes).read_to_end(&mut read).unwrap();
            assert_eq!(read, bytes, "no mark, and no text");
        }
    }

    #[test]
    fn a_declared_encoding_counts_unless_the_text_is_utf_8_all_the_same() {
        let read = |bytes: &[u8], label: &str| {
            let declared = Some(encoding(label).unwrap());
            let mut whole = String::new();
            DecodingReader::new(bytes).declared(declared).read_to_string(&mut whole).unwrap();
            let mut trickled = String::new();
            DecodingReader::new(OneByteReader(bytes))
                .declared(declared)
                .read_to_string(&mut trickled)
                .unwrap();
            assert_eq!(whole, trickled);
            whole
        };
        for (bytes, label) in [
            (&b"a,M\xfcller\nb,Caf\xe9"[..], "windows-1252"),
            ("a,Müller\nb,Café".as_bytes(), "windows-1252"),
            ("\u{feff}a,Müller\nb,Café".as_bytes(), "windows-1252"),
            ("a,Müller\nb,Café".as_bytes(), "utf-8"),
            (&utf_16("a,Müller\nb,Café", u16::to_le_bytes), "utf-16le"),
        ] {
            assert_eq!(read(bytes, label), "a,Müller\nb,Café", "{label}");
        }
        assert_eq!(read(b"only ASCII", "windows-1252"), "only ASCII");
        assert_eq!(read(b"caf\xe9", "windows-1252"), "café");
        assert!(encoding("klingon").unwrap_err().contains("unknown encoding \"klingon\""));
    }

    #[test]
    fn other_encodings_must_be_declared_and_invalid_text_is_refused() {
        let latin = Bytes::from_static(b"a\ncaf\xe9");
        assert_eq!(decode(&latin, Some("ISO-8859-1")).as_deref(), Ok("a\ncafé".as_bytes()));
        // Many programs declare a wrong charset by default; valid UTF-8 takes precedence.
        assert_eq!(
            decode(&Bytes::from_static("é".as_bytes()), Some("iso-8859-1")).as_deref(),
            Ok("é".as_bytes())
        );
        let japanese = Bytes::from_static(b"\x1b$B5~\x1b(B,1");
        assert_eq!(decode(&japanese, Some("iso-2022-jp")).as_deref(), Ok("京,1".as_bytes()));
        for (bytes, charset, why) in [
            (&b"a\ncaf\xe9"[..], None, "0xE9 in line 2"),
            (b"\xe9", Some("utf-8"), "0xE9 in line 1"),
            (b"\xe9", Some("klingon"), "unknown encoding \"klingon\""),
            (b"\xff\xfea", None, "not valid UTF-16LE"),
            (b"\xff\xfe\0\0a\0\0\0", None, "UTF-32"),
        ] {
            let found = decode(&Bytes::from_static(bytes), charset).unwrap_err();
            assert!(found.contains(why), "{found}");
            if charset.is_none() && !why.contains("line") {
                let error = DecodingReader::new(bytes).read_to_end(&mut Vec::new()).unwrap_err();
                assert!(error.to_string().contains(why), "{error}");
            }
        }
    }
}
