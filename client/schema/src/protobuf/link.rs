//! Links a file with its imports. An import is one of the given references or a built-in file, never a path.
//!
//! Like Confluent's registry, the linker accepts imports that nobody supplied and options that nobody defines, as
//! long as every type is found. Schemas often import a file only for the options of a code generator.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DescriptorPool, FileDescriptor, Kind, MessageDescriptor};

use super::clashes::Clashes;
use super::options::{self, Settings};
use super::source::Source;
use super::tree::Origin;
use super::{built_in, print};
use crate::Import;

/// Longest chain of imports.
const MAX_IMPORT_DEPTH: usize = 100;
/// Most chains of `import public` that begin in one file. prost-reflect may follow each of them.
const MAX_PUBLIC_CHAINS: usize = 1_000;
/// Most source positions with which errors get a line number. prost-reflect searches them all for each error.
const MAX_POSITIONS: usize = 10_000;
/// The name of the schema's own file, as Confluent's clients expect it in a descriptor.
const ROOT_NAME: &str = "default";

pub(super) struct LinkedFile {
    pub file: FileDescriptor,
    pub undefined_options: Settings,
    /// The reason to refuse the file as a new schema.
    pub flaw: Option<String>,
}

pub(super) struct Linker<'a> {
    references: BTreeMap<&'a str, &'a str>,
    pool: DescriptorPool,
    reexports: BTreeMap<String, Reexports>,
    /// The files whose imports are being linked.
    open: Vec<String>,
    missing: BTreeSet<String>,
    clashes: Clashes,
}

/// The files that a file passes on with `import public`, directly or not.
#[derive(Default)]
struct Reexports {
    chains: usize,
    indirect: BTreeSet<String>,
    direct: BTreeSet<String>,
}

impl<'a> Linker<'a> {
    pub fn new(imports: &'a [Import]) -> Self {
        Linker {
            references: imports.iter().map(|import| (import.name.as_str(), import.text.as_str())).collect(),
            pool: DescriptorPool::new(),
            reexports: BTreeMap::new(),
            open: Vec::new(),
            missing: BTreeSet::new(),
            clashes: Clashes::default(),
        }
    }

    /// Links the schema's own file, which was read from a text.
    pub fn link_root(&mut self, source: Source) -> Result<LinkedFile, String> {
        let Source { mut proto, settings, .. } = source;
        let has_meta = settings.values().flatten().any(|setting| setting.name.starts_with("(confluent."));
        if has_meta && proto.package() != "confluent" && !self.references.contains_key(built_in::META) {
            proto.dependency.push(built_in::META.to_owned());
        }
        let mut name = ROOT_NAME.to_owned();
        while self.references.contains_key(name.as_str()) {
            name.push('_');
        }
        self.link_imports(&name, &mut proto)?;
        let undefined_options = options::take_undefined(&mut proto, &self.pool)?;
        let file = self.add(&name, proto)?;
        Ok(LinkedFile { file, undefined_options, flaw: self.clashes.flaw.take() })
    }

    /// Reads a file that can be imported.
    pub fn source(&self, name: &str) -> Result<Source, String> {
        match built_in::well_known(name) {
            Some(proto) => Ok(Source { proto, settings: Settings::new(), origin: Origin::Descriptor }),
            None => Source::read(self.text(name).unwrap_or_default()),
        }
    }

    fn text(&self, name: &str) -> Option<&'a str> {
        self.references.get(name).copied().or_else(|| built_in::text(name))
    }

    /// Links the imports of a file, and leaves in its list those that exist, each once.
    fn link_imports(&mut self, name: &str, proto: &mut FileDescriptorProto) -> Result<(), String> {
        if self.open.len() > MAX_IMPORT_DEPTH {
            return Err(format!("imports are nested more than {MAX_IMPORT_DEPTH} deep"));
        }
        self.open.push(name.to_owned());
        let public: BTreeSet<i32> = std::mem::take(&mut proto.public_dependency).into_iter().collect();
        proto.weak_dependency.clear();
        let mut seen = BTreeSet::new();
        let mut indirect = BTreeSet::new();
        let mut own = Reexports::default();
        for (index, import) in (0..).zip(std::mem::take(&mut proto.dependency)) {
            if !seen.insert(import.clone()) || !self.link_import(&import)? {
                continue;
            }
            let passed_on = &self.reexports[&import];
            indirect.extend(passed_on.indirect.iter().cloned());
            if public.contains(&index) {
                own.chains += 1 + passed_on.chains;
                own.indirect.extend(passed_on.direct.iter().chain(&passed_on.indirect).cloned());
                own.direct.insert(import.clone());
                proto.public_dependency.push(proto.dependency.len() as i32);
            }
            proto.dependency.push(import);
        }
        if own.chains > MAX_PUBLIC_CHAINS {
            return Err(format!("more than {MAX_PUBLIC_CHAINS} chains of public imports begin in '{name}'"));
        }
        // prost-reflect follows only one step of `import public`.
        proto.dependency.extend(indirect.difference(&seen).cloned());
        self.reexports.insert(name.to_owned(), own);
        self.open.pop();
        Ok(())
    }

    /// Links an imported file, and returns whether it exists.
    fn link_import(&mut self, name: &str) -> Result<bool, String> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(true);
        }
        if self.text(name).is_none() && !built_in::is_well_known(name) {
            self.missing.insert(name.to_owned());
            return Ok(false);
        }
        if self.open.iter().any(|open| open == name) {
            return Err(format!("'{name}' imports itself, directly or through other files"));
        }
        let in_import = |cause| format!("in the import '{name}': {cause}");
        let mut proto = self.import_descriptor(name).map_err(in_import)?;
        self.link_imports(name, &mut proto)?;
        self.add(name, *proto).map_err(in_import)?;
        Ok(true)
    }

    /// Returns an imported file with only the options that affect records.
    fn import_descriptor(&self, name: &str) -> Result<Box<FileDescriptorProto>, String> {
        let mut source = self.source(name)?;
        if source.origin == Origin::Descriptor && !built_in::is_well_known(name) {
            // The parser checks much that the linker takes for granted.
            source = Source::from_text(&print::file(&source.tree()?))?;
        }
        let affects_records = |option: &UninterpretedOption| {
            matches!(options::name_of(option).as_str(), "map_entry" | "packed" | "allow_alias")
        };
        options::for_each_list(&mut source.proto, &mut |_, _, list| list.retain(affects_records));
        Ok(Box::new(source.proto))
    }

    fn add(&mut self, name: &str, mut proto: FileDescriptorProto) -> Result<FileDescriptor, String> {
        proto.name = Some(name.to_owned());
        self.clashes.separate(&mut proto);
        proto.source_code_info.take_if(|info| info.location.len() > MAX_POSITIONS);
        self.pool.add_file_descriptor_proto(proto).map_err(|error| {
            let line = error.line().map(|line| format!("line {}: ", line + 1)).unwrap_or_default();
            let advice = self
                .missing
                .first()
                .map(|name| format!("; the import '{name:.200}' is not among the references"));
            format!("{line}{:.600}{}", error.to_string(), advice.unwrap_or_default())
        })?;
        let file = self.pool.get_file_by_name(name).expect("the file was just added");
        file.messages().try_for_each(|message| check_map_entries(&message))?;
        Ok(file)
    }
}

/// Checks the messages that claim to be the entries of a map, because prost-reflect relies on their shape.
fn check_map_entries(message: &MessageDescriptor) -> Result<(), String> {
    if message.is_map_entry() {
        let single = |number| message.get_field(number).filter(|field| !field.is_list() && !field.is_map());
        let is_key = |kind| {
            !matches!(kind, Kind::Double | Kind::Float | Kind::Bytes | Kind::Message(_) | Kind::Enum(_))
        };
        if message.fields().len() != 2
            || !single(1).is_some_and(|key| is_key(key.kind()))
            || single(2).is_none()
        {
            return Err(format!(
                "message '{}' has the option map_entry, but not a key as field 1 and a value as field 2",
                message.full_name()
            ));
        }
    }
    message.child_messages().try_for_each(|child| check_map_entries(&child))
}
