//! Reads a schema from a file, with the options that belong to it.

use crate::cli::parse_pair;
use crate::exit::{Exit, Failure};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use strandline_client::schemas::{SchemaContent, SchemaReference, SchemaType, Version};
use strandline_input::{CheckedReader, DecodingReader};
use strandline_schema::json::Json;

/// Maximum size of a file. It only bounds memory; the registry has a lower limit.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A schema, and what is stored with it.
#[derive(Debug, clap::Args)]
pub struct SchemaArgs {
    /// File with the schema, in UTF-8 or UTF-16; - for standard input
    pub file: PathBuf,
    /// avro, protobuf or json; by default the file's ending decides: .avsc, .proto, .json
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<SchemaType>,
    /// Registered schema that this one uses, by default in its latest version. NAME is the full name of an Avro
    /// type, the path of a Protobuf import, or the address in a $ref; may be repeated
    #[arg(long = "reference", value_name = "NAME=SUBJECT[@VERSION]", value_parser = parse_reference)]
    references: Vec<SchemaReference>,
    /// Property of the schema's metadata, such as the one that compatibilityGroup names; may be repeated
    #[arg(long = "property", value_name = "KEY=VALUE", value_parser = parse_pair)]
    properties: Vec<(String, String)>,
    /// Put attributes and options in a fixed order first; by default the subject's settings decide
    #[arg(long)]
    normalize: bool,
}

impl SchemaArgs {
    pub async fn content(&self) -> Result<SchemaContent, Failure> {
        let mut properties = BTreeMap::new();
        if let Some((twice, _)) =
            self.properties.iter().find(|(key, value)| properties.insert(key, value).is_some())
        {
            return Err(Failure::usage(format_args!("the property {twice} is given twice")));
        }
        let text = read(&self.file).await?;
        let kind = self.kind.map_or_else(|| guess_type(&self.file, &text), Ok)?;
        let mut content = SchemaContent::new(kind, text);
        content.references.clone_from(&self.references);
        content.metadata = (!properties.is_empty()).then(|| json!({ "properties": properties }).to_string());
        Ok(content)
    }

    pub fn normalize(&self) -> Option<bool> {
        self.normalize.then_some(true)
    }
}

/// Splits at the last `=`, because the address in a `$ref` may have one.
fn parse_reference(text: &str) -> Result<SchemaReference, String> {
    let invalid = || format!("`{text}` is not NAME=SUBJECT or NAME=SUBJECT@VERSION");
    let (name, target) = text.rsplit_once('=').ok_or_else(invalid)?;
    let (subject, version) = match target.rsplit_once('@') {
        Some((subject, version)) => (subject, version.parse::<Version>().map_err(|error| error.to_string())?),
        None => (target, Version::Latest),
    };
    match name.is_empty() || subject.is_empty() {
        true => Err(invalid()),
        false => Ok(SchemaReference::new(name, subject, version)),
    }
}

/// Returns the text of a file, or of standard input for `-`.
pub async fn read(path: &Path) -> Result<String, Failure> {
    let (sender, text) = tokio::sync::oneshot::channel();
    let owned = path.to_owned();
    // A pipe may block forever, and Ctrl-C must still end the command.
    std::thread::spawn(move || {
        let _ = sender.send(match owned.to_str() {
            Some("-") => text_of(io::stdin()),
            _ => File::open(owned).and_then(text_of),
        });
    });
    let text = text.await.map_err(|error| Failure::new(Exit::Failure, error))?;
    text.map_err(|error| Failure::usage(format_args!("cannot read {}: {error}", name(path))))
}

/// Names a file in messages.
pub fn name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads the text of a schema.
pub fn text_of(input: impl Read) -> io::Result<String> {
    text_up_to(input, FILE_BYTES_MAX)
}

/// Reads a text as editors save it. Fails if it is empty or too long.
pub fn text_up_to(input: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut text = Vec::new();
    let checked = CheckedReader::new(DecodingReader::new(input), "remove that character");
    checked.take(bytes_max + 1).read_to_end(&mut text)?;
    if text.len() as u64 > bytes_max {
        return Err(io::Error::other(format!("it has more than {} MiB", bytes_max >> 20)));
    }
    let text = String::from_utf8(text).map_err(io::Error::other)?;
    match text.trim().is_empty() {
        true => Err(io::Error::other("it is empty")),
        // Protobuf's comments end only at a line feed.
        false if !text.contains('\n') => Ok(text.replace('\r', "\n")),
        false => Ok(text),
    }
}

/// Tells the type of a schema by the ending of its file.
pub fn guess_type(path: &Path, text: &str) -> Result<SchemaType, Failure> {
    let ending = path.extension().map(|ending| ending.to_string_lossy().to_ascii_lowercase());
    match ending.as_deref() {
        Some("avsc") => Ok(SchemaType::Avro),
        Some("proto") => Ok(SchemaType::Protobuf),
        Some("json") => type_of_json(path, text),
        _ => Err(Failure::usage(format_args!("cannot tell the type of the schema in {}", name(path)))
            .hint("add --type avro, protobuf or json, or use the ending .avsc, .proto or .json")),
    }
}

/// JSON Schema ignores unknown keywords, so other JSON would pass for a schema that allows everything.
fn type_of_json(path: &Path, text: &str) -> Result<SchemaType, Failure> {
    // The schema's parser reports the place of a syntax error.
    let Ok(json) = Json::parse(text) else { return Ok(SchemaType::Json) };
    if matches!(json.get("type").and_then(Json::as_str), Some("record" | "enum" | "fixed")) {
        return Ok(SchemaType::Avro);
    }
    if json.get("schema").and_then(Json::as_str).is_some() && json.get("$schema").is_none() {
        let message =
            format!("{} has a schema within the member \"schema\", and is not one itself", name(path));
        return Err(
            Failure::usage(message).hint("extract it with `jq -r .schema`, or insist with --type json")
        );
    }
    Ok(SchemaType::Json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_names_a_subject_and_may_name_a_version() {
        let parsed = |text| parse_reference(text).unwrap();
        assert_eq!(parsed("a.Money=money"), SchemaReference::new("a.Money", "money", Version::Latest));
        assert_eq!(parsed("urn:m?v=1=:.shop:money@2"), SchemaReference::new("urn:m?v=1", ":.shop:money", 2));
        for wrong in ["money", "=money", "m=", "m=@1", "m=money@0", "m=money@new"] {
            assert!(parse_reference(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_ending_tells_the_type_and_avro_is_recognized_in_a_json_file() {
        let guess = |name: &str, text| guess_type(Path::new(name), text).map_err(|failure| failure.message);
        assert_eq!(guess("A.AVSC", "{}"), Ok(SchemaType::Avro));
        assert_eq!(guess("a.proto", "message A {}"), Ok(SchemaType::Protobuf));
        assert_eq!(guess("a.schema.json", r#"{"type":"object"}"#), Ok(SchemaType::Json));
        assert_eq!(guess("a.json", r#"{"type":"record"}"#), Ok(SchemaType::Avro));
        assert!(guess("a.json", r#"{"schema":"\"long\""}"#).unwrap_err().contains("is not one itself"));
        assert!(guess("-", "{}").unwrap_err().contains("standard input"));
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let text = "{\"doc\":\"Größe\"}\r\n";
        let utf_16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), format!("\u{feff}{text}").as_bytes(), &utf_16] {
            assert_eq!(text_of(bytes).unwrap(), text);
        }
        assert_eq!(text_of(&b"// a\rmessage A {}"[..]).unwrap(), "// a\nmessage A {}");
        let refusal = |bytes: &[u8]| text_of(bytes).unwrap_err().to_string();
        assert!(
            refusal(b"{\"doc\":\"Gr\xf6\xdfe\"}")
                .ends_with("save the text as UTF-8, or remove that character")
        );
        assert_eq!(refusal(b" \n"), "it is empty");
    }
}
