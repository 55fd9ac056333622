//! Encoding of commands, described under "Encoding" in [`crate::command`].

use super::{Command, MetadataVersion};
use serde::{Serialize, de::DeserializeOwned};

/// Numbers of the variants that are encoded here. The numbers of the others are their positions in
/// [`Command`].
const BATCH: u32 = 20;
const ORDERED: u32 = 28;
const COORDINATED: u32 = 70;
/// Marks a command with added fields. No variant may ever have this position.
const WITH_FIELDS: u32 = 127;
/// Most levels of batches and wrappers around a command. `apply` rejects all but the outermost batch.
const MAX_DEPTH: u32 = 3;

/// Reason why bytes are not a valid command. A node that finds such bytes in the Raft log must stop: other
/// nodes may have applied the command, and their states would differ from this one's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(
        "command {number} cannot be decoded ({reason}): it was written by a newer version of Strandline; upgrade \
         this node"
    )]
    Unreadable { number: u32, reason: String },
    #[error(
        "command {command} has field {field}, which only newer versions of Strandline support: upgrade this node"
    )]
    UnknownField { command: u32, field: u32 },
    #[error(
        "the cluster uses metadata version {0}, but this build only supports versions up to {latest}: upgrade this \
         node",
        latest = MetadataVersion::LATEST
    )]
    UnknownVersion(MetadataVersion),
    #[error("an encoded command has the wrong length")]
    Length,
    #[error("commands are nested too deeply")]
    Depth,
}

impl Command {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode_to(&mut bytes);
        bytes
    }

    fn encode_to(&self, bytes: &mut Vec<u8>) {
        if let Command::Batch(commands) = self {
            put(bytes, &BATCH);
            put(bytes, &commands.len());
            return commands.iter().for_each(|command| command.encode_to(bytes));
        }
        if let Command::Ordered { order, command } = self {
            put(bytes, &ORDERED);
            put(bytes, order);
            return command.encode_to(bytes);
        }
        if let Command::Coordinated { coordinator, group, seen, command } = self {
            put(bytes, &COORDINATED);
            put(bytes, coordinator);
            put(bytes, group);
            put(bytes, seen);
            return command.encode_to(bytes);
        }
        let fields = self.added_fields();
        if fields.is_empty() {
            return put(bytes, self);
        }
        let mut body = Vec::new();
        put(&mut body, self);
        for AddedField { number, value, .. } in &fields {
            put(&mut body, number);
            put(&mut body, value);
        }
        put(bytes, &WITH_FIELDS);
        put(bytes, &body);
    }

    /// Decodes a command that takes up all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match Self::decode_prefix(bytes)? {
            (command, []) => Ok(command),
            _ => Err(DecodeError::Length),
        }
    }

    /// Decodes the command at the start of `bytes`, and returns it with the bytes after it.
    pub fn decode_prefix(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        take_command(bytes, MAX_DEPTH)
    }

    /// The metadata version on which the cluster must have agreed before this command may be proposed.
    pub fn required_version(&self) -> MetadataVersion {
        let fields = self.added_fields().into_iter().map(|field| field.since);
        let parts = match self {
            Command::Batch(commands) => commands.iter().map(Command::required_version).max(),
            Command::Ordered { command, .. } | Command::Coordinated { command, .. } => {
                Some(command.required_version())
            }
            _ => None,
        };
        fields.chain(parts).chain([self.variant_since()]).max().expect("one at least")
    }
}

fn take_command(bytes: &[u8], depth: u32) -> Result<(Command, &[u8]), DecodeError> {
    let (command, rest) = take_any_command(bytes, depth)?;
    match command {
        // A later version also has rules for old commands that are unknown here.
        Command::SetMetadataVersion { version } | Command::FormCluster { metadata_version: version, .. }
            if version > MetadataVersion::LATEST =>
        {
            Err(DecodeError::UnknownVersion(version))
        }
        command => Ok((command, rest)),
    }
}

fn take_any_command(bytes: &[u8], depth: u32) -> Result<(Command, &[u8]), DecodeError> {
    let depth = depth.checked_sub(1).ok_or(DecodeError::Depth)?;
    let (number, rest): (u32, _) = take(bytes)?;
    match number {
        BATCH => {
            let (count, mut rest): (usize, _) = take(rest)?;
            let mut commands = Vec::new();
            for _ in 0..count {
                let (command, behind) = take_command(rest, depth)?;
                commands.push(command);
                rest = behind;
            }
            Ok((Command::Batch(commands), rest))
        }
        ORDERED => {
            let (order, rest) = take(rest)?;
            let (command, rest) = take_command(rest, depth)?;
            Ok((Command::Ordered { order, command: Box::new(command) }, rest))
        }
        COORDINATED => {
            let (coordinator, rest) = take(rest)?;
            let (group, rest) = take(rest)?;
            let (seen, rest) = take(rest)?;
            let (command, rest) = take_command(rest, depth)?;
            Ok((Command::Coordinated { coordinator, group, seen, command: Box::new(command) }, rest))
        }
        WITH_FIELDS => {
            let (body, rest): (&[u8], _) = take(rest)?;
            let (mut command, mut fields) = take_plain(body)?;
            while !fields.is_empty() {
                let (field, behind): (u32, _) = take(fields)?;
                let (value, behind): (&[u8], _) = take(behind)?;
                let (command_number, _): (u32, _) = take(body)?;
                if !command.set_added_field(field, value)? {
                    return Err(DecodeError::UnknownField { command: command_number, field });
                }
                fields = behind;
            }
            Ok((command, rest))
        }
        _ => take_plain(bytes),
    }
}

/// Decodes a command in postcard's own encoding.
fn take_plain(bytes: &[u8]) -> Result<(Command, &[u8]), DecodeError> {
    let (number, _): (u32, _) = take(bytes)?;
    if matches!(number, BATCH | ORDERED | COORDINATED) {
        return Err(DecodeError::Depth);
    }
    postcard::take_from_bytes(bytes)
        .map_err(|error| DecodeError::Unreadable { number, reason: error.to_string() })
}

/// A field added to a variant after its release, with a value other than the default.
pub(super) struct AddedField {
    number: u32,
    since: MetadataVersion,
    value: Vec<u8>,
}

/// Returns the field to encode, or nothing if it has its default, so that older versions can decode the
/// command.
pub(super) fn added_field<T: Serialize + Default + PartialEq>(
    number: u32,
    since: MetadataVersion,
    value: &T,
) -> Vec<AddedField> {
    if *value == T::default() {
        return Vec::new();
    }
    let mut bytes = Vec::new();
    put(&mut bytes, value);
    vec![AddedField { number, since, value: bytes }]
}

/// Decodes a value that takes up all of `bytes`.
pub(super) fn decode_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        _ => Err(DecodeError::Length),
    }
}

fn put<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) {
    postcard::to_extend(value, bytes).expect("a command has no value that postcard cannot encode");
}

fn take<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), DecodeError> {
    postcard::take_from_bytes(bytes).map_err(|_| DecodeError::Length)
}
