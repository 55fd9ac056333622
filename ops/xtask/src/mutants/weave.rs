//! Builds all mutants into one program. A function that mutants change gets all of their bodies, and an
//! environment variable selects one of them when the process starts.
//!
//! ```text
//!   fn ack(&self) -> Offset { self.flushed }          fn ack(&self) -> Offset {
//!                                                         if crate::mutant_switch::on(7) { self.end }
//!   7-early-ack.patch: flushed → end          ─▶           else { self.flushed }
//!                                                     }
//! ```
//! A build takes minutes and a run seconds, so this saves most of the time. Mutants that change more than the
//! bodies of functions (a constant, a field, a signature) cannot be woven in and are built one by one.
//! Invariant: without [`SWITCH`] the woven program does the same as the unpatched one.

use super::patch::Patch;
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The environment variable that names the active mutant by its number.
pub const SWITCH: &str = "STRANDLINE_MUTANT";

const MODULE: &str = r#"
#[doc(hidden)]
pub mod mutant_switch {
    #[inline]
    pub fn on(mutant: u32) -> bool {
        static ACTIVE: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
            std::env::var("STRANDLINE_MUTANT").ok().and_then(|number| number.parse().ok()).unwrap_or(0)
        });
        *ACTIVE == mutant
    }
}
"#;

/// Changed bodies by file and by the function's position in it, each with the number of its mutant.
#[derive(Debug, Default)]
pub struct Weave(BTreeMap<PathBuf, BTreeMap<usize, Vec<(u32, String)>>>);

impl Weave {
    /// Adds what `patch` changes in the tree at `dir` as mutant `number`. `apply` and `revert` apply the
    /// patch and undo it.
    ///
    /// # Errors
    /// Files cannot be read. The inner error says why this mutant cannot be woven in.
    pub fn add(
        &mut self,
        dir: &Path,
        patch: &Patch,
        number: u32,
        apply: impl FnOnce() -> io::Result<()>,
        revert: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Result<(), String>> {
        let files = files_of(&std::fs::read_to_string(&patch.path)?);
        let read = |file: &PathBuf| std::fs::read_to_string(dir.join(file));
        let before = files.iter().map(read).collect::<io::Result<Vec<_>>>()?;
        apply()?;
        let after = files.iter().map(read).collect::<io::Result<Vec<_>>>();
        revert()?;
        let mut found = Vec::new();
        for ((file, before), after) in files.iter().zip(&before).zip(&after?) {
            match changed_bodies(before, after) {
                Ok(bodies) => found.push((file, bodies)),
                Err(why) => return Ok(Err(format!("{}: {why}", file.display()))),
            }
        }
        for (file, bodies) in found {
            let functions = self.0.entry(file.clone()).or_default();
            for (function, body) in bodies {
                functions.entry(function).or_default().push((number, body));
            }
        }
        Ok(Ok(()))
    }

    /// Writes all mutants into the tree at `dir`.
    ///
    /// # Errors
    /// A file cannot be read or written, or is in no crate.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let mut roots = BTreeMap::new();
        for (file, functions) in &self.0 {
            let text = std::fs::read_to_string(dir.join(file))?;
            let woven = woven(&text, functions).map_err(io::Error::other)?;
            std::fs::write(dir.join(file), woven)?;
            let root = file
                .ancestors()
                .map(|folder| folder.join("src/lib.rs"))
                .find(|root| dir.join(root).exists())
                .ok_or_else(|| io::Error::other(format!("{} is in no library", file.display())))?;
            roots.insert(root, ());
        }
        for root in roots.keys() {
            let text = std::fs::read_to_string(dir.join(root))?;
            std::fs::write(dir.join(root), text + MODULE)?;
        }
        Ok(())
    }
}

/// The files that a diff changes.
fn files_of(diff: &str) -> Vec<PathBuf> {
    diff.lines().filter_map(|line| line.strip_prefix("+++ b/")).map(PathBuf::from).collect()
}

fn woven(text: &str, functions: &BTreeMap<usize, Vec<(u32, String)>>) -> Result<String, String> {
    let all = functions_of(text)?;
    let mut out = text.to_owned();
    // From the end, so that earlier positions stay valid.
    for (&at, bodies) in functions.iter().rev() {
        let body = all.get(at).ok_or("a function is missing")?.body.clone();
        let mut chain = String::from("{ ");
        for (number, mutated) in bodies {
            chain += &format!("if crate::mutant_switch::on({number}) {mutated} else ");
        }
        chain += &text[body.clone()];
        chain += " }";
        out.replace_range(body, &chain);
    }
    Ok(out)
}

/// Returns the functions whose bodies differ in `after`, with their new bodies.
fn changed_bodies(before: &str, after: &str) -> Result<Vec<(usize, String)>, String> {
    let old = functions_of(before)?;
    let new = functions_of(after)?;
    if without_bodies(before, &old) != without_bodies(after, &new) {
        return Err("it changes more than the bodies of functions".to_owned());
    }
    let mut changed = Vec::new();
    for (at, (old, new)) in old.iter().zip(&new).enumerate() {
        let body = &after[new.body.clone()];
        if dense(&before[old.body.clone()]) == dense(body) {
            continue;
        }
        if old.one_body {
            return Err("the body of a `const` function, or of one that returns `impl`, is fixed".to_owned());
        }
        changed.push((at, body.to_owned()));
    }
    Ok(changed)
}

fn without_bodies(text: &str, functions: &[Function]) -> String {
    let mut rest = String::new();
    let mut from = 0;
    for function in functions {
        rest += &text[from..function.body.start];
        rest.push('\u{0}');
        from = function.body.end;
    }
    dense(&(rest + &text[from..]))
}

fn dense(text: &str) -> String {
    text.chars().filter(|c| !c.is_whitespace()).collect()
}

/// A function that is not inside another one.
#[derive(Debug, PartialEq, Eq)]
struct Function {
    /// Position of its body in bytes, including the braces.
    body: Range<usize>,
    /// Whether its body cannot be chosen at run time.
    one_body: bool,
}

fn functions_of(text: &str) -> Result<Vec<Function>, String> {
    let tokens: TokenStream = text.parse().map_err(|error| format!("cannot be read as Rust: {error}"))?;
    let mut found = Vec::new();
    collect(tokens, &mut found);
    Ok(found)
}

fn collect(tokens: TokenStream, found: &mut Vec<Function>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let word = |at: usize| match tokens.get(at) {
        Some(TokenTree::Ident(ident)) => ident.to_string(),
        _ => String::new(),
    };
    let mut at = 0;
    while at < tokens.len() {
        let is_function = word(at) == "fn" && !word(at + 1).is_empty();
        if !is_function {
            if let TokenTree::Group(group) = &tokens[at]
                && group.delimiter() == Delimiter::Brace
            {
                collect(group.stream(), found);
            }
            at += 1;
            continue;
        }
        let is_const = (1..=3).map_while(|back| at.checked_sub(back)).map(word).any(|word| word == "const");
        let mut returns_impl = false;
        let mut arrow = false;
        while let Some(token) = tokens.get(at) {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ';' => break,
                TokenTree::Punct(punct) if punct.as_char() == '>' => {
                    arrow |= matches!(&tokens[at - 1], TokenTree::Punct(before) if before.as_char() == '-');
                }
                TokenTree::Ident(ident) if ident == "where" => arrow = false,
                TokenTree::Ident(ident) if ident == "impl" => returns_impl |= arrow,
                TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                    let body = group.span().byte_range();
                    found.push(Function { body, one_body: is_const || returns_impl });
                    break;
                }
                _ => {}
            }
            at += 1;
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "\
//! Ä module.
const LIMIT: u32 = 3;
impl Leader {
    /// Says what is acknowledged.
    pub fn end(&self) -> u64 { self.flushed } // '{'
    const fn zero() -> u64 { 0 }
}
fn names() -> impl Iterator<Item = u8> { [1].into_iter() }
trait Log { fn at(&self) -> u64; async fn read(&self) -> u64 { fn inner() {} self.at() } }
";

    #[test]
    fn a_function_gets_each_mutants_body_behind_a_switch() {
        let after = BEFORE.replace("self.flushed", "self.end").replace("self.at()", "0");
        let changed = changed_bodies(BEFORE, &after).unwrap();
        assert_eq!(changed, [(0, "{ self.end }".to_owned()), (3, "{ fn inner() {} 0 }".to_owned())]);
        let twice = vec![(7, "{ self.end }".to_owned()), (9, "{ 0 }".to_owned())];
        let woven = woven(BEFORE, &BTreeMap::from([(0, twice)])).unwrap();
        let body = "{ if crate::mutant_switch::on(7) { self.end } else if crate::mutant_switch::on(9) { 0 } else { self.flushed } }";
        assert_eq!(woven, BEFORE.replace("{ self.flushed }", body));
    }

    #[test]
    fn changes_that_cannot_be_chosen_at_run_time_are_refused() {
        for (from, to) in [
            ("LIMIT: u32 = 3", "LIMIT: u32 = 4"),
            ("{ 0 }", "{ 1 }"),
            ("[1].into_iter()", "[2].into_iter()"),
            ("fn end(&self)", "fn end(&self, _: u8)"),
        ] {
            assert!(changed_bodies(BEFORE, &BEFORE.replacen(from, to, 1)).is_err(), "{to}");
        }
        assert_eq!(changed_bodies(BEFORE, &BEFORE.replace("    ", "  ")).unwrap(), []);
    }
}
