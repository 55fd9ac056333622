//! Input formats that the gateway and the command line share, so that a file means the same wherever it is
//! sent. Pure.
//!
//! ```text
//!  bytes ─► unpacked (gzip; a sheet of a workbook as CSV)
//!        ─► text (byte order marks, UTF-16, declared encodings)
//!        ─► events as JSON (one, an array, JSON Lines, CSV rows)
//!        ─► amounts (exact decimals, with a decimal point or comma)
//! ```
#![warn(missing_docs)]

mod amount;
mod checked;
mod decimals;
mod header;
pub mod otlp;
mod packed;
mod rows;
mod text;
mod workbook;

pub use amount::{Amount, digits_before_exponent, is_number, without_separators};
pub use checked::CheckedReader;
pub use decimals::{DecimalSign, Decimals, Evidence, both_readings};
pub use encoding_rs::Encoding;
pub use packed::{OpenedFile, UnpackError, UnpackedFile, decompress, is_packed, open, unpack};
pub use rows::{Rows, plain_amount};
pub use text::{DecodingReader, decode, encoding, is_invisible, trimmed};
