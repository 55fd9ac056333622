//! The table in `sim/MUTANTS.md`, which shows what caught each mutant. It is written after every mutant and
//! read back to continue an interrupted run.

use super::patch::Patch;
use std::collections::BTreeMap;
use std::fmt::Write as _;

const HEAD: &str = "\
Bugs planted on purpose ([sim/mutants](mutants/README.md)) and what caught each of them. `cargo xtask mutants` writes this page.

*In* is the scenario, or \"free\" for exploration with `--dense`, and the seed that failed; the same seed passes without the mutant.
\"exploring\" is the usual exploration. For a mutant that names a condition, only the seeds that draw it were run.
A time after the seed is the value of `--seconds`.
*Runs* is the number of runs until then: first the one that caught it before, then scenarios.
*Patch* is a hash of the diff. *Commit* is the code that ran, or a
dash for older code. With another commit, the same seed may give another run.

| Mutant | Hazard | Caught by | In | Runs | Patch | Commit |
|---|---|---|---|---:|---|---|
";

/// Shown instead of an invariant.
const SURVIVED: &str = "**nothing**";

/// Result of one mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Number and name.
    pub hazard: String,
    /// The violated invariant, or another verdict of the run. `None` if the mutant survived.
    pub caught_by: Option<String>,
    /// Scenario and seed of that run.
    pub run: String,
    pub runs: u64,
    pub hash: String,
    /// The commit into which the mutant was planted.
    pub commit: String,
}

/// Rows by name of the mutant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(BTreeMap<String, Row>);

impl Table {
    pub fn parse(text: &str) -> Table {
        let rows = text.lines().filter_map(|line| {
            let cells: Vec<&str> = line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ").collect();
            let [name, hazard, caught_by, run, runs, hash, commit] = cells[..] else { return None };
            let row = Row {
                hazard: hazard.to_owned(),
                caught_by: (caught_by != SURVIVED).then(|| caught_by.to_owned()),
                run: run.to_owned(),
                runs: runs.parse().ok()?,
                hash: hash.to_owned(),
                commit: commit.to_owned(),
            };
            Some((name.to_owned(), row))
        });
        Table(rows.collect())
    }

    pub fn insert(&mut self, name: &str, row: Row) {
        self.0.insert(name.to_owned(), row);
    }

    /// Removes the rows of mutants that no longer exist.
    pub fn retain(&mut self, patches: &[Patch]) {
        self.0.retain(|name, _| patches.iter().any(|patch| patch.name == *name));
    }

    /// Whether this diff was tried before and caught. Survivors are always tried again, because the
    /// simulation may have changed.
    pub fn has_caught(&self, patch: &Patch) -> bool {
        self.0.get(&patch.name).is_some_and(|row| row.hash == patch.hash && row.caught_by.is_some())
    }

    /// The kind of run and the seed that last caught this mutant, in any form of its diff.
    pub fn last_catch(&self, patch: &Patch) -> Option<(&str, u64)> {
        let (place, rest) = self.0.get(&patch.name)?.run.split_once(", seed ")?;
        Some((place, rest.split(',').next()?.parse().ok()?))
    }

    /// Whether this diff has to be tried: it was not caught, or the commit of that run is unknown.
    pub fn is_due(&self, patch: &Patch) -> bool {
        !self.has_caught(patch) || self.0.get(&patch.name).is_some_and(|row| row.commit == "-")
    }

    /// The page. Its totals count all `patches`, also those without a row, and the rows of `commit`.
    pub fn render(&self, patches: &[Patch], commit: &str) -> String {
        let caught = self.0.values().filter(|row| row.caught_by.is_some()).count();
        let changed = caught - patches.iter().filter(|patch| self.has_caught(patch)).count();
        let all = patches.len();
        let survived = self.0.len() - caught;
        let current = self.0.values().filter(|row| row.commit == commit).count();
        let mut text = format!(
            "# Mutants\n\n**{caught} of {all} caught**, {changed} of them with an earlier form of their \
             diff. {survived} survived, and {} have no recorded run.\n\
             {current} were tried with `{commit}`, the others with older code.\n\n{HEAD}",
            all - self.0.len()
        );
        for (name, row) in &self.0 {
            let Row { hazard, caught_by, run, runs, hash, commit } = row;
            let caught_by = caught_by.as_deref().unwrap_or(SURVIVED);
            writeln!(text, "| {name} | {hazard} | {caught_by} | {run} | {runs} | {hash} | {commit} |")
                .expect("a String takes it");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn row(caught_by: Option<&str>) -> Row {
        Row {
            hazard: "37 fsync-error".to_owned(),
            caught_by: caught_by.map(str::to_owned),
            run: "free, seed 7".to_owned(),
            runs: 12,
            commit: "89abcdef".to_owned(),
            hash: "0123456789abcdef".to_owned(),
        }
    }

    fn patch(name: &str) -> Patch {
        Patch {
            name: name.to_owned(),
            path: PathBuf::new(),
            rule: String::new(),
            hazard: (37, String::new()),
            invariants: Vec::new(),
            scenarios: Vec::new(),
            condition: None,
            hash: "0123456789abcdef".to_owned(),
        }
    }

    #[test]
    fn a_catch_without_a_commit_is_tried_again() {
        let mut table = Table::default();
        table.insert("37-a", row(Some("I1-durability")));
        table.insert("37-b", Row { commit: "-".to_owned(), ..row(Some("I1-durability")) });
        assert_eq!(["37-a", "37-b", "37-c"].map(|name| table.is_due(&patch(name))), [false, true, true]);
    }

    #[test]
    fn the_last_catch_is_read_from_its_row() {
        for (run, last) in [
            ("free, seed 7", Some(("free", 7))),
            ("exploring, seed 9, 20 s", Some(("exploring", 9))),
            ("-", None),
        ] {
            let mut table = Table::default();
            table.insert("37-a", Row { run: run.to_owned(), ..row(None) });
            assert_eq!(table.last_catch(&patch("37-a")), last);
        }
    }

    #[test]
    fn a_table_reads_back_as_it_was_written() {
        let mut table = Table::default();
        table.insert("37-b", Row { commit: "01234567".to_owned(), ..row(None) });
        table.insert("37-a", row(Some("I1-durability")));
        let text = table.render(&[patch("37-a"), patch("37-b"), patch("37-c")], "89abcdef");
        assert!(text.contains("\n1 were tried with `89abcdef`"), "{text}");
        assert_eq!(Table::parse(&text), table);
        assert!(text.contains("1 of 3 caught**, 0 of them"), "{text}");
        assert!(text.contains("1 survived, and 1 have no"), "{text}");
        assert!(text.find("| 37-a |") < text.find("| 37-b |"), "{text}");
    }

    #[test]
    fn only_the_same_diff_that_was_caught_counts_as_done() {
        let mut table = Table::default();
        table.insert("37-a", row(Some("I1-durability")));
        table.insert("37-b", row(None));
        assert!(table.has_caught(&patch("37-a")));
        assert!(!table.has_caught(&Patch { hash: "f".to_owned(), ..patch("37-a") }));
        assert!(!table.has_caught(&patch("37-b")) && !table.has_caught(&patch("37-c")));
        table.retain(&[patch("37-b")]);
        assert!(!table.has_caught(&patch("37-a")));
    }
}
