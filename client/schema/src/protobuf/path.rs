//! The message path in front of a record: which message of the file it is.
//!
//! The path is a count and that many indexes, each a zigzag varint: the position among the file's messages, then
//! among the nested ones. A single 0 stands for the first message.

use prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};

use super::limits::MAX_NESTING;
use super::tree;

/// The messages that a path can name, in the order of their paths.
pub(super) struct MessageList(Vec<(Vec<u64>, MessageDescriptor)>);

impl MessageList {
    pub fn new(written: &tree::File, linked: &FileDescriptor) -> Self {
        let mut list = MessageList(Vec::new());
        list.add(&written.messages, &written.package, &[], linked.parent_pool());
        list
    }

    fn add(&mut self, messages: &[tree::Message], scope: &str, parent: &[u64], pool: &DescriptorPool) {
        for (index, message) in (0..).zip(messages) {
            let name =
                if scope.is_empty() { message.name.clone() } else { format!("{scope}.{}", message.name) };
            let path = [parent, &[index]].concat();
            self.0.extend(pool.get_message_by_name(&name).map(|descriptor| (path.clone(), descriptor)));
            self.add(&message.messages, &name, &path, pool);
        }
    }

    /// Returns a text that is equal for lists in which each path names the same message.
    pub fn outline(&self) -> String {
        self.0
            .iter()
            .map(|(path, message)| format!("{} {}", path.len(), message.name()))
            .collect::<Vec<_>>()
            .join(",")
    }

    pub fn first(&self) -> Option<&MessageDescriptor> {
        self.0.first().map(|(_, message)| message)
    }

    /// Finds a message by its name, with or without the package, and returns it with its encoded path.
    pub fn write_path(&self, name: Option<&str>) -> Result<(&MessageDescriptor, Vec<u8>), String> {
        let first = self.0.first().ok_or("the schema defines no message")?;
        let (path, message) = match name {
            None => first,
            Some(name) => {
                let find = |name: &str| self.0.iter().find(|(_, message)| message.full_name() == name);
                find(name.trim_start_matches('.'))
                    .or_else(|| find(&format!("{}.{name}", first.1.package_name())))
                    .ok_or_else(|| {
                        let names: Vec<_> =
                            self.0.iter().take(10).map(|(_, message)| message.full_name()).collect();
                        format!("the schema has no message '{name:.200}'; it has {}", names.join(", "))
                    })?
            }
        };
        let mut bytes = Vec::new();
        if path[..] == [0] {
            bytes.push(0);
        } else {
            encode_varint(2 * path.len() as u64, &mut bytes);
            path.iter().for_each(|index| encode_varint(2 * index, &mut bytes));
        }
        Ok((message, bytes))
    }

    /// Reads a path, and returns its message and the bytes after it.
    pub fn read_path<'b>(&self, mut body: &'b [u8]) -> Result<(&MessageDescriptor, &'b [u8]), String> {
        const INVALID: &str = "the record does not begin with a valid Protobuf message path";
        // An odd zigzag varint is a negative number.
        let mut next =
            || decode_varint(&mut body).ok().filter(|number| number % 2 == 0).map(|number| number / 2);
        let path = match next().filter(|count| *count <= MAX_NESTING as u64).ok_or(INVALID)? {
            0 => vec![0],
            count => (0..count).map(|_| next()).collect::<Option<_>>().ok_or(INVALID)?,
        };
        match self.0.binary_search_by(|(known, _)| known.cmp(&path)) {
            Ok(position) => Ok((&self.0[position].1, body)),
            Err(_) => {
                Err(format!("the record has the message path {path:?}, but the schema has no such message"))
            }
        }
    }
}
