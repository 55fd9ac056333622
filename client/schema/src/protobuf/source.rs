//! Reads one file, as a text or as a descriptor, without looking at its imports.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::FileDescriptorProto;

use super::options::{self, Settings};
use super::tree::{self, Origin};
use super::{limits, lists, words};

/// A file within the limits, with its names as they were written.
pub(super) struct Source {
    pub proto: FileDescriptorProto,
    pub settings: Settings,
    pub origin: Origin,
}

impl Source {
    pub fn read(input: &str) -> Result<Source, String> {
        match descriptor_bytes(input) {
            Some(bytes) => Source::from_descriptor(&bytes),
            None => Source::from_text(input),
        }
    }

    pub fn from_text(text: &str) -> Result<Source, String> {
        let text = limits::without_comments(text.strip_prefix('\u{feff}').unwrap_or(text))?;
        let text = lists::wrap(&text);
        if text.trim_start().starts_with("edition") {
            return Err("editions are not supported; use the syntax proto2 or proto3".to_owned());
        }
        let mut proto =
            parse(&text).or_else(|error| words::restore(parse(&words::escape(&text).ok_or(error)?)?))?;
        limits::check(&proto)?;
        let settings = options::written(&mut proto)?;
        lists::expand(&mut proto)?;
        Ok(Source { proto, settings, origin: Origin::Text })
    }

    /// Reads a descriptor with Google's own options. Custom options need the imports.
    pub fn from_descriptor(bytes: &[u8]) -> Result<Source, String> {
        let mut proto = FileDescriptorProto::decode(bytes).map_err(|error| {
            format!("it is neither a .proto file nor a file descriptor in base64 ({error})")
        })?;
        if !matches!(proto.syntax(), "" | "proto2" | "proto3") {
            return Err(format!(
                "the syntax '{:.40}' is not supported; use proto2 or proto3",
                proto.syntax()
            ));
        }
        proto.source_code_info = None;
        limits::check(&proto)?;
        let settings = options::interpreted(bytes, &DescriptorPool::new(), false)?;
        Ok(Source { proto, settings, origin: Origin::Descriptor })
    }

    pub fn tree(&self) -> Result<tree::File, String> {
        tree::build(&self.proto, &self.settings, self.origin)
    }
}

fn parse(text: &str) -> Result<FileDescriptorProto, String> {
    // Only the debug form of the error has the position, as "name:line:column: cause".
    let file = protox::file::File::from_source("", text).map_err(|error| {
        let described = format!("{error:?}");
        match described.trim_start_matches(':').splitn(3, ':').collect::<Vec<_>>()[..] {
            [line, column, _] if line.parse::<u32>().is_ok() => {
                format!("line {line}, column {column}: {:.300}", error.to_string())
            }
            _ => format!("{:.300}", error.to_string()),
        }
    })?;
    Ok(file.into())
}

/// Returns the bytes if the input is base64. Every statement of a text has a character that base64 lacks.
pub(super) fn descriptor_bytes(input: &str) -> Option<Vec<u8>> {
    let input = input.trim_start_matches('\u{feff}').trim();
    if input.contains([';', '{', ' ']) {
        return None;
    }
    BASE64_STANDARD.decode(input.replace(['\r', '\n'], "")).ok()
}
