//! Finds the files of a run, and reads their documents.

use super::declaration::SECTIONS;
use super::document::{Format, Node};
use crate::commands::schema::file;
use crate::exit::Failure;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Largest file, and largest sum of the files of a run.
const BYTES_MAX: u64 = 64 << 20;
const KUSTOMIZATION_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// The keys of a kustomization that change no topic and no user.
const PLAIN_KUSTOMIZATION_KEYS: [&str; 5] = ["apiVersion", "kind", "metadata", "namespace", "resources"];
/// A JSON file with one of these keys at its top is a JSON Schema or an Avro schema.
const SCHEMA_KEYS: [&str; 11] = [
    "$schema",
    "$id",
    "$ref",
    "$defs",
    "definitions",
    "type",
    "properties",
    "enum",
    "oneOf",
    "anyOf",
    "allOf",
];
/// The endings of documentation, which may quote a declaration.
const DOCUMENTATION_ENDINGS: [&str; 4] = ["md", "adoc", "rst", "html"];

/// A path in a directory that is not read, although it may be meant to declare objects.
pub struct SkippedFile {
    pub path: PathBuf,
    pub reason: String,
}

/// One document of a file.
pub struct Document {
    pub root: Node,
    /// The directory to which its paths are relative.
    pub directory: PathBuf,
}

/// The documents of all files, in the order of the arguments and then of the names.
#[derive(Default)]
pub struct Files {
    pub documents: Vec<Document>,
    pub warnings: Vec<String>,
    pub skipped: Vec<SkippedFile>,
    /// Resolved paths, so that neither a link nor overlapping arguments read anything twice.
    visited: BTreeSet<PathBuf>,
    files_found: usize,
    bytes_read: u64,
}

impl Files {
    /// Reads files and directories, and standard input for `-`.
    pub fn read(paths: &[PathBuf]) -> Result<Files, Failure> {
        let mut files = Files::default();
        for path in paths {
            let found_before = files.files_found;
            let was_visited = files.has_visited(path);
            files.add_named(path)?;
            // It may be a volume that is not mounted, and `--prune` would delete all that it should hold.
            if files.files_found == found_before && !was_visited {
                return Err(Failure::usage(format_args!("{} has no file to apply", path.display()))
                    .hint("the files of a directory end with .yaml, .yml, .toml or .json"));
            }
        }
        // A later argument may name a file that a directory has left out.
        for SkippedFile { path, reason } in std::mem::take(&mut files.skipped) {
            files.keep_skipped(path, &reason)?;
        }
        Ok(files)
    }

    /// Adds the documents of a text.
    pub fn add_text(&mut self, path: &Path, text: &str) -> Result<(), Failure> {
        let name = file::name(path);
        self.files_found += 1;
        self.bytes_read += text.len() as u64;
        if self.bytes_read > BYTES_MAX {
            let message = format!("with {name}, the files have more than {} MiB", BYTES_MAX >> 20);
            return Err(Failure::usage(message));
        }
        let format = Format::of_path(path).unwrap_or_else(|| Format::of_text(text));
        let mut roots = format.parse(&name, text)?;
        roots.retain(|root| !root.members().is_ok_and(<[_]>::is_empty));
        if roots.is_empty() {
            self.warnings.push(format!("{name} declares nothing"));
        }
        let directory = path.parent().unwrap_or(path);
        for root in roots {
            self.documents.push(Document { root, directory: directory.to_owned() });
        }
        Ok(())
    }

    fn has_visited(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|resolved| self.visited.contains(&resolved))
    }

    /// Returns whether this is the first visit. A pipe has no resolved path.
    fn visit(&mut self, path: &Path) -> bool {
        self.visited.insert(path.canonicalize().unwrap_or_else(|_| path.to_owned()))
    }

    /// Adds what an argument or a kustomization names, whatever its ending.
    fn add_named(&mut self, path: &Path) -> Result<(), Failure> {
        if path != Path::new("-") && path.is_dir() {
            return self.add_directory(path);
        }
        if !self.visit(path) {
            self.files_found += 1;
            return Ok(());
        }
        let text = read_text(path)?;
        if KUSTOMIZATION_NAMES.iter().any(|name| path.ends_with(name)) {
            return self.add_kustomization(path, &text);
        }
        self.add_text(path, &text)
    }

    fn add_directory(&mut self, directory: &Path) -> Result<(), Failure> {
        if !self.visit(directory) {
            return Ok(());
        }
        let entries = visible_entries(directory).map_err(|error| unreadable(directory, &error))?;
        let mut kustomizations = KUSTOMIZATION_NAMES.iter().map(|name| directory.join(name));
        if let Some(kustomization) = kustomizations.find(|path| path.exists()) {
            self.add_named(&kustomization)?;
            let reason = format!("{} does not list it", kustomization.display());
            self.skipped.extend(entries.into_iter().map(|path| SkippedFile { path, reason: reason.clone() }));
            return Ok(());
        }
        for path in entries {
            if is_empty_directory(&path) {
                // Git has no empty directories, except for submodules that are not checked out.
                self.skipped.push(SkippedFile { path, reason: "it is an empty directory".to_owned() });
            } else if path.is_dir() {
                self.add_directory(&path)?;
            } else if is_declaration(&path) {
                self.add_named(&path)?;
            } else if path.exists() {
                let reason = "its ending is none of .yaml, .yml, .toml and .json".to_owned();
                self.skipped.push(SkippedFile { path, reason });
            } else {
                self.skipped.push(SkippedFile { path, reason: "it is a broken link".to_owned() });
            }
        }
        Ok(())
    }

    /// Notes the path, or the files below it, if they were not read and may declare objects.
    fn keep_skipped(&mut self, path: PathBuf, reason: &str) -> Result<(), Failure> {
        if !self.visit(&path) {
            return Ok(());
        }
        if !path.exists()
            || is_empty_directory(&path)
            || is_declaration(&path)
            || resembles_declaration(&path)
        {
            self.skipped.push(SkippedFile { path, reason: reason.to_owned() });
        } else if path.is_dir() {
            for entry in visible_entries(&path).map_err(|error| unreadable(&path, &error))? {
                self.keep_skipped(entry, reason)?;
            }
        }
        Ok(())
    }

    /// Adds the listed resources. Patches and generators are refused, because the files alone would be wrong.
    fn add_kustomization(&mut self, path: &Path, text: &str) -> Result<(), Failure> {
        let directory = path.parent().unwrap_or(path);
        for root in Format::Yaml.parse(&file::name(path), text)? {
            for (key, node) in root.members()? {
                if !PLAIN_KUSTOMIZATION_KEYS.contains(&key.as_str()) {
                    return Err(node
                        .location
                        .mistake(format_args!("`{key}` needs Kustomize; only `resources` is read here"))
                        .hint("use `kubectl kustomize DIRECTORY | strandline apply -`, or name the files"));
                }
            }
            for resource in root.member("resources").map(Node::items).unwrap_or_default() {
                self.add_named(&directory.join(resource.text()?))?;
            }
        }
        Ok(())
    }
}

/// Lists a directory without hidden names. A mounted ConfigMap keeps a second copy of its files under such names.
fn visible_entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

fn is_empty_directory(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// Whether a directory's file is read.
fn is_declaration(path: &Path) -> bool {
    Format::of_path(path).is_some() || (is_json(path) && !is_schema(path))
}

/// Whether a file with another ending, such as a template, has a line that begins a section or a resource.
fn resembles_declaration(path: &Path) -> bool {
    let ending = path.extension().unwrap_or_default();
    if !path.is_file() || DOCUMENTATION_ENDINGS.iter().any(|known| ending.eq_ignore_ascii_case(known)) {
        return false;
    }
    read_text(path).is_ok_and(|text| text.lines().any(begins_declaration))
}

fn begins_declaration(line: &str) -> bool {
    if let Some(kind) = line.trim_start_matches([' ', '-']).strip_prefix("kind:") {
        return kind.contains("KafkaTopic") || kind.contains("KafkaUser");
    }
    let mut rests = SECTIONS.iter().filter_map(|section| line.trim_start_matches('[').strip_prefix(section));
    if line.starts_with('[') {
        return rests.any(|rest| rest.starts_with([']', '.']));
    }
    rests.any(|rest| rest.starts_with(':') || rest.starts_with(" = ["))
}

fn is_json(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("json"))
}

/// Whether a JSON file is certainly a schema. Any other is read, so that a mistake in it is reported.
fn is_schema(path: &Path) -> bool {
    let Ok(text) = read_text(path) else { return false };
    let Ok(serde_json::Value::Object(members)) = serde_json::from_str(&text) else { return false };
    let has = |key: &&str| members.contains_key(*key);
    SCHEMA_KEYS.iter().any(has) && !SECTIONS.iter().any(has) && !has(&"apiVersion")
}

fn read_text(path: &Path) -> Result<String, Failure> {
    let text = if path == Path::new("-") {
        file::text_up_to(io::stdin(), BYTES_MAX)
    } else {
        File::open(path).and_then(|input| file::text_up_to(input, BYTES_MAX))
    };
    text.map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format_args!("cannot read {}: {error}", file::name(path)))
}
