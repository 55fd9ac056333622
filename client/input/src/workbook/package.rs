//! Unpacks the XML parts of a workbook within a limit, before the parser sees them. The parser has no limits of
//! its own, and the sizes that an archive declares may be wrong.

use super::damaged;
use crate::packed::UnpackError::{self, Invalid, TooLarge};
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipArchive, ZipWriter};

/// Most files in the archive.
const MAX_PARTS: usize = 10_000;
/// How often the parts may be read. A sheet is read three times, and many sheets could name the same part.
const READS: u64 = 4;
/// Bytes that may be read besides, for the directory and for buffers.
const SPARE_BYTES: u64 = 4 << 20;
/// Estimated memory for a shared string without its text.
const STRING_BYTES: usize = 64;
/// Estimated memory for one of the [`ENTRIES`] without its texts.
const ENTRY_BYTES: usize = 512;
/// Elements for which the parser keeps a structure, which may have two copies of the [`COPIED`] attributes.
const ENTRIES: [&[u8]; 8] =
    [b"xf", b"font", b"fill", b"border", b"numFmt", b"sheet", b"definedName", b"Relationship"];
const COPIED: [&[u8]; 3] = [b"formatCode", b"val", b"Target"];
/// The attribute of a workbook whose formulas have not been calculated.
const RECALCULATE: [&[u8]; 2] = [br#"fullCalcOnLoad="1""#, br#"fullCalcOnLoad="true""#];

/// An archive without compression, which can be read only a few times.
pub(super) struct Package {
    archive: Cursor<Vec<u8>>,
    /// Bytes that may still be read.
    budget: u64,
    /// Whether the workbook asks a spreadsheet program to calculate its formulas when it is opened.
    pub(super) is_uncalculated: bool,
}

impl Package {
    /// Unpacks `file`. Its parts and the parser's tables may need `most` bytes.
    pub(super) fn unpack(file: &[u8], most: usize) -> Result<Package, UnpackError> {
        let too_large = || TooLarge(format!("the workbook needs more than {most} bytes when it is unpacked"));
        let mut archive = ZipArchive::new(Cursor::new(file)).map_err(damaged)?;
        if archive.len() > MAX_PARTS {
            return Err(TooLarge(format!("the archive has more than {MAX_PARTS} files")));
        }
        let names: Vec<String> =
            archive.file_names_raw().map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        check_kind(&names)?;
        let mut copy = ZipWriter::new(Cursor::new(Vec::new()));
        let stored = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
        let mut estimate = MemoryEstimate::default();
        let mut is_uncalculated = false;
        for (index, name) in names.iter().enumerate() {
            let lower = name.to_ascii_lowercase();
            if !lower.ends_with(".xml") && !lower.ends_with(".rels") {
                continue;
            }
            let part = archive.by_index(index).map_err(damaged)?;
            let room = most.saturating_sub(estimate.total()) as u64;
            let mut xml = Vec::new();
            if part.size() > room || part.take(room + 1).read_to_end(&mut xml).map_err(damaged)? as u64 > room
            {
                return Err(too_large());
            }
            estimate.add(&xml);
            is_uncalculated |= lower.ends_with("workbook.xml")
                && RECALCULATE.iter().any(|mark| xml.windows(mark.len()).any(|part| part == *mark));
            if estimate.total() > most {
                return Err(too_large());
            }
            copy.start_file(name, stored).map_err(damaged)?;
            copy.write_all(&xml).map_err(damaged)?;
        }
        let archive = copy.finish().map_err(damaged)?.into_inner();
        Ok(Package {
            budget: READS * archive.len() as u64 + SPARE_BYTES,
            archive: Cursor::new(archive),
            is_uncalculated,
        })
    }
}

/// Refuses other archives by the names of their files.
fn check_kind(names: &[String]) -> Result<(), UnpackError> {
    let has =
        |part: &str| names.iter().any(|name| name.to_ascii_lowercase().replace('\\', "/").contains(part));
    let what = match () {
        () if has("workbook.bin") => "a binary Excel workbook (.xlsb); save it as .xlsx or CSV",
        () if has("word/document") || has("ppt/presentation") => "an Office document that is not a workbook",
        () if has("_rels/.rels") => return Ok(()),
        () if has("meta-inf/manifest.xml") => "an OpenDocument file (.ods); save it as .xlsx or CSV",
        () if has(".iwa") => "a file of Numbers; export it as .xlsx or CSV",
        () => "a ZIP archive; extract the file from it first",
    };
    Err(Invalid(format!("this is {what}")))
}

/// An upper estimate of the memory for a package and the parser's tables. A few bytes of XML can ask for a copy of
/// a long text, any number of times.
#[derive(Default)]
struct MemoryEstimate {
    bytes: usize,
    strings: usize,
    entries: usize,
    /// Length of the longest of the [`COPIED`] attributes.
    longest: usize,
}

impl MemoryEstimate {
    fn add(&mut self, xml: &[u8]) {
        self.bytes += xml.len();
        let ends_name = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>' | b'<');
        for (at, byte) in xml.iter().enumerate() {
            match byte {
                b'<' => {
                    let name = xml[at + 1..].split(ends_name).next().unwrap_or_default();
                    let local = name.rsplit(|byte| *byte == b':').next().unwrap_or_default();
                    self.strings += usize::from(local == b"si");
                    self.entries += usize::from(ENTRIES.contains(&local));
                }
                b'=' if COPIED.iter().any(|name| xml[..at].trim_ascii_end().ends_with(name)) => {
                    if let [quote @ (b'"' | b'\''), value @ ..] = xml[at + 1..].trim_ascii_start() {
                        let length = value.iter().position(|byte| byte == quote).unwrap_or(0);
                        self.longest = self.longest.max(length);
                    }
                }
                _ => {}
            }
        }
    }

    fn total(&self) -> usize {
        let entries = self.entries.saturating_mul(ENTRY_BYTES + 2 * self.longest);
        entries.saturating_add(self.bytes).saturating_add(self.strings.saturating_mul(STRING_BYTES))
    }
}

impl Read for Package {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.archive.read(buffer)?;
        let left = self.budget.checked_sub(read as u64);
        self.budget = left.ok_or_else(|| io::Error::other("many sheets have the same content"))?;
        Ok(read)
    }
}

impl Seek for Package {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.archive.seek(to)
    }
}
