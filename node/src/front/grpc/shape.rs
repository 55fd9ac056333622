//! Counts the lists and texts of a request while its bytes arrive, along the messages of the .proto files. Pure.
//!
//! Invariant: a message that exceeds a limit is refused before its last byte reaches the decoder.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use strandline_limits::{ExceededLimit, RequestCost, Scope};
use tonic::Status;

/// Longest text that is no document.
const TEXT_MAX: usize = 1 << 20;
/// Fields that are used once for a request, whatever its lists have: a schema, and credentials.
const DOCUMENTS: [&str; 2] = ["text", "authorization"];
/// Most fields of a request, with unknown ones and those that replace an earlier value.
const FIELDS_MAX: usize = 2_000_000;
/// The decoder's own limit.
const DEPTH_MAX: usize = 100;
/// The message that stands for an entry of any map.
const MAP_ENTRY: &str = "message map { string key = 1; string value = 2; }";

#[derive(Clone, Copy, Debug)]
struct Field {
    /// A scalar type, an enum or a message.
    kind: &'static str,
    is_list: bool,
    is_document: bool,
}

/// The fields of a message, by number.
#[derive(Debug, Default)]
pub struct Shape(BTreeMap<u64, Field>);

#[derive(Default)]
struct Protocol {
    messages: BTreeMap<&'static str, Shape>,
    /// The name of the request, by the path of its method.
    requests: BTreeMap<String, &'static str>,
}

static PROTOCOL: LazyLock<Protocol> = LazyLock::new(|| {
    let mut protocol = Protocol::default();
    strandline_wire::V1_SOURCES.iter().copied().chain([MAP_ENTRY]).for_each(|source| protocol.read(source));
    protocol
});

impl Protocol {
    /// Reads one of our own files, which the compiler of the generated code has accepted.
    fn read(&mut self, source: &'static str) {
        let lines = source.lines().map(|line| line.split_once("//").map_or(line, |(code, _)| code));
        let mut words = Vec::<&'static str>::new();
        let mut blocks = Vec::<&'static str>::new();
        for piece in lines.flat_map(|line| line.split_inclusive(['{', '}', ';'])) {
            let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
            words.extend(piece.split(is_separator).filter(|word| !word.is_empty()));
            let block = blocks.last().copied().unwrap_or_default();
            match (piece.chars().next_back(), &words[..]) {
                (Some('{'), &["message", name]) => {
                    self.messages.insert(name, Shape::default());
                    blocks.push(name);
                }
                (Some('{'), &["service", name]) => blocks.push(name),
                (Some('{'), &["oneof", _]) => blocks.push(block),
                (Some('{'), _) => blocks.push(""),
                (Some('}'), _) => blocks.truncate(blocks.len() - 1),
                (Some(';'), &["rpc", method, "stream", request, ..] | &["rpc", method, request, ..]) => {
                    self.requests.insert(format!("/strandline.v1.{block}/{method}"), request);
                }
                (Some(';'), statement) => {
                    if let Some(shape) = self.messages.get_mut(block) {
                        shape.0.extend(field(statement));
                    }
                }
                _ => continue,
            }
            words.clear();
        }
    }
}

fn field(statement: &[&'static str]) -> Option<(u64, Field)> {
    let (kind, name, number, is_list) = match *statement {
        ["reserved", ..] => return None,
        ["map", _, _, name, number, ..] => ("map", name, number, true),
        ["repeated", kind, name, number, ..] => (kind, name, number, true),
        ["optional", kind, name, number, ..] | [kind, name, number, ..] => (kind, name, number, false),
        _ => return None,
    };
    Some((number.parse().ok()?, Field { kind, is_list, is_document: DOCUMENTS.contains(&name) }))
}

/// Returns the shape of a method's requests.
pub fn of_method(path: &str) -> Option<&'static Shape> {
    PROTOCOL.messages.get(PROTOCOL.requests.get(path)?)
}

/// The meaning of the next bytes.
#[derive(Clone, Copy, Debug)]
enum Next {
    Key,
    Number,
    Length(Option<Field>),
    /// Bytes up to `end`, which may be a packed list of numbers.
    Content {
        end: usize,
        is_packed: bool,
    },
}

#[derive(Debug)]
struct OpenMessage {
    shape: &'static Shape,
    end: usize,
    outer: Scope,
}

/// The state of the check of one request.
#[derive(Debug)]
pub struct ShapeCheck {
    pub cost: RequestCost,
    open: Vec<OpenMessage>,
    next: Next,
    position: usize,
    fields: usize,
    /// The bits of the varint that has begun, and their number.
    varint: (u64, u32),
}

impl ShapeCheck {
    pub fn new(shape: &'static Shape, length: usize) -> ShapeCheck {
        let mut cost = RequestCost::default();
        let open = vec![OpenMessage { shape, end: length, outer: cost.enter() }];
        ShapeCheck { cost, open, next: Next::Key, position: 0, fields: 0, varint: (0, 0) }
    }

    /// Reads the next bytes of the request.
    pub fn read(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while let [byte, rest @ ..] = data {
            if let Next::Content { end, is_packed } = self.next {
                let content;
                (content, data) = data.split_at(data.len().min(end - self.position));
                self.position += content.len();
                if is_packed {
                    self.cost
                        .elements(content.iter().filter(|byte| **byte < 0x80).count())
                        .map_err(refused)?;
                }
            } else {
                data = rest;
                self.position += 1;
                let (bits, count) = self.varint;
                let value = bits | u64::from(byte & 0x7f).checked_shl(count).ok_or_else(malformed)?;
                if *byte >= 0x80 {
                    self.varint = (value, count + 7);
                    continue;
                }
                self.varint = (0, 0);
                self.next = match self.next {
                    Next::Key => self.key(value)?,
                    Next::Length(field) => self.content(field, value)?,
                    Next::Number | Next::Content { .. } => Next::Key,
                };
            }
            if matches!(self.next, Next::Content { end, .. } if end == self.position) {
                self.next = Next::Key;
            }
            while let Some(message) = self.open.pop_if(|message| message.end <= self.position) {
                self.cost.leave(message.outer).map_err(refused)?;
            }
        }
        Ok(())
    }

    fn key(&mut self, key: u64) -> Result<Next, Status> {
        self.fields += 1;
        if self.fields > FIELDS_MAX {
            return Err(Status::out_of_range(format!(
                "the request has more than {FIELDS_MAX} fields; split it"
            )));
        }
        let field = self.open.last().and_then(|message| message.shape.0.get(&(key >> 3))).copied();
        if field.is_some_and(|field| field.is_list) {
            self.cost.elements(1).map_err(refused)?;
        }
        match key & 7 {
            0 => Ok(Next::Number),
            1 => self.content(None, 8),
            2 => Ok(Next::Length(field)),
            5 => self.content(None, 4),
            _ => Err(malformed()),
        }
    }

    fn content(&mut self, field: Option<Field>, length: u64) -> Result<Next, Status> {
        let left = self.open.last().map_or(0, |message| message.end.saturating_sub(self.position));
        let length = usize::try_from(length).ok().filter(|length| *length <= left).ok_or_else(malformed)?;
        let end = self.position + length;
        let counted = match field {
            None | Some(Field { kind: "bytes", .. }) => Ok(()),
            Some(Field { kind: "string", is_document: true, .. }) => self.cost.text(length),
            Some(Field { kind: "string", .. }) if length > TEXT_MAX => {
                Err(ExceededLimit::Text { max: TEXT_MAX })
            }
            Some(Field { kind: "string", is_list: true, .. }) => self.cost.text(length),
            Some(Field { kind: "string", .. }) => self.cost.name(length),
            Some(Field { kind, .. }) => {
                let Some(shape) = PROTOCOL.messages.get(kind) else {
                    return Ok(Next::Content { end, is_packed: true });
                };
                self.open.push(OpenMessage { shape, end, outer: self.cost.enter() });
                return if self.open.len() > DEPTH_MAX { Err(malformed()) } else { Ok(Next::Key) };
            }
        };
        counted.map(|()| Next::Content { end, is_packed: false }).map_err(refused)
    }
}

fn refused(excess: ExceededLimit) -> Status {
    Status::out_of_range(excess.to_string())
}

fn malformed() -> Status {
    Status::invalid_argument("not a message: a field has an invalid type or length")
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use strandline_wire::v1;

    /// Returns the refusal, which must not depend on how the request is cut.
    fn refusal(method: &str, request: &impl Message) -> String {
        let shape = of_method(&format!("/strandline.v1.{method}")).unwrap();
        let bytes = request.encode_to_vec();
        let [whole, cut] = [bytes.len(), 3].map(|size| {
            let mut shape_check = ShapeCheck::new(shape, bytes.len());
            let refused = bytes.chunks(size).try_for_each(|data| shape_check.read(data)).err();
            refused.map(|status| status.message().to_owned()).unwrap_or_default()
        });
        assert_eq!(whole, cut);
        whole
    }

    #[test]
    fn each_method_of_the_generated_code_has_a_shape() {
        let code = include_str!("../../../../client/wire/src/generated/strandline.v1.rs");
        let paths: Vec<&str> = code.split('"').filter(|text| text.starts_with("/strandline.v1.")).collect();
        assert_eq!(paths.len(), PROTOCOL.requests.len());
        assert_eq!(paths.into_iter().find(|path| of_method(path).is_none()), None);
    }

    #[test]
    fn nested_lists_packed_numbers_and_repeated_names_are_counted() {
        let commit = |name: usize, partitions: usize| {
            let group = "g".repeat(name);
            let partitions = vec![Default::default(); partitions];
            let commit = Some(v1::OffsetCommitRequest { group, partitions, ..Default::default() });
            let request = v1::AddTransactionOffsetsRequest { commit, ..Default::default() };
            refusal("Transactions/AddTransactionOffsets", &request)
        };
        assert_eq!(commit(255, 10_000), "");
        assert_eq!(commit(1, 250_001), ExceededLimit::Elements.to_string());
        assert_eq!(commit(30_000, 2_000), ExceededLimit::RepeatedNames.to_string());
        assert_eq!(commit(TEXT_MAX + 1, 0), ExceededLimit::Text { max: TEXT_MAX }.to_string());
        let receive = |count| v1::ReceiveRequest { partitions: vec![300; count], ..Default::default() };
        assert_eq!(refusal("Queues/Receive", &receive(200_000)), "");
        assert_eq!(refusal("Queues/Receive", &receive(250_001)), ExceededLimit::Elements.to_string());
    }
}
