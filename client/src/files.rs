//! Settings, certificates and tokens in files. Only this module of the SDK reads files.

#[cfg(feature = "tls")]
use crate::error::{Error, Result};
use std::io;
use std::path::{Path, PathBuf};

/// Largest settings, certificate or token file. A larger one is most likely the wrong file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads a small text file.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read_bytes(path)?).map_err(|_| io::Error::other("it is not text in UTF-8"))
}

/// Reads a small file. This blocks the caller for a moment, as reading a certificate or a token does at most
/// once for each connection or minute.
#[allow(clippy::disallowed_methods, reason = "the only place where the SDK reads files")]
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    use io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is too large"));
    }
    Ok(bytes)
}

/// PEM text, from memory or from a file that may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pem {
    Bytes(Vec<u8>),
    File(PathBuf),
}

#[cfg(feature = "tls")]
impl Pem {
    pub(crate) fn read(&self) -> Result<Vec<u8>> {
        match self {
            Pem::Bytes(bytes) => Ok(bytes.clone()),
            Pem::File(path) => read_bytes(path)
                .map_err(|error| Error::invalid(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Returns the name for messages.
    pub(crate) fn name(&self) -> String {
        match self {
            Pem::Bytes(_) => "the given text".to_owned(),
            Pem::File(path) => path.display().to_string(),
        }
    }
}
