//! The rules hold in the quick scenarios, and some property fails for each rule that is turned off. The quick form
//! tries the first states of each scenario and a sample of the rules.

use std::collections::BTreeSet;
use strandline_effort::{is_whole, quick_or_whole, sample};
use strandline_model::delays::{Delays, Rule};
use strandline_model::search::exhaust;
use strandline_model::{Rules, mutants, scenarios, to_reach};

/// Far more states than any quick scenario has or any mutant needs.
const LIMIT: usize = 10_000_000;

#[test]
fn no_property_fails_with_all_rules_on_and_everything_is_reached() {
    let mut reached = BTreeSet::new();
    for scenario in scenarios::names(scenarios::SearchKind::Quick) {
        let report = exhaust(Rules::all(), scenario, quick_or_whole(20_000, LIMIT));
        if let Some(failure) = report.failure {
            panic!("{scenario}: {} fails: {:#?}\n{:?}", failure.property, failure.actions, failure.state);
        }
        assert!(report.complete || !is_whole(), "{scenario} is not quick: {} states", report.unique);
        reached.extend(report.reached);
    }
    let missing: Vec<_> = to_reach().into_iter().filter(|name| !reached.contains(name)).collect();
    assert!(missing.is_empty() || !is_whole(), "no scenario reaches {missing:?}");
}

#[test]
fn every_rule_that_is_turned_off_is_missed() {
    for (rule, scenario) in sample(mutants::all()) {
        let report = exhaust(Rules::all().without(rule), scenario, LIMIT);
        assert!(report.failure.is_some(), "{rule} is not missed in {scenario} ({} states)", report.unique);
    }
}

#[test]
fn a_new_replica_counts_for_the_minimum_once_it_has_been_in_sync() {
    let all = exhaust(Rules::all(), "reassign-new", LIMIT);
    let failure = all.failure.map(|failure| format!("{} fails: {:#?}", failure.property, failure.actions));
    assert!(all.complete, "{} states", all.unique);
    assert_eq!(failure, None);
    let without = Rules::all().without("new_replicas_count_after_answer");
    assert!(exhaust(without, "reassign-new", LIMIT).failure.is_some());
}

#[test]
fn every_rule_has_a_mutant_or_a_reason_why_not() {
    let tried = mutants::all().chain(mutants::SECOND_LINES).map(|(rule, _)| *rule);
    let all = Rules::NAMES.iter().copied();
    assert_eq!(tried.collect::<BTreeSet<_>>(), all.collect::<BTreeSet<_>>());
}

#[test]
fn the_table_has_every_sentence_of_the_page_and_every_rule_with_a_mutant() {
    let page = include_str!("../../../ops/docs/internals/replication.md");
    let table = include_str!("../RULES.md");
    let id = |text: &'static str| {
        let end = text.find(|c: char| !c.is_ascii_lowercase() && c != '-').unwrap_or(text.len());
        &text[..end]
    };
    let sentences: BTreeSet<&str> = page.split('⚑').skip(1).map(id).filter(|id| *id != "name").collect();
    let rows: Vec<Vec<&str>> = (table.lines().filter(|line| line.starts_with("| ")).skip(1))
        .map(|line| line.split('|').map(str::trim).collect())
        .collect();
    assert_eq!(rows.iter().map(|row| row[1]).collect::<BTreeSet<_>>(), sentences);
    let switches = rows.iter().flat_map(|row| row[3].split(' ')).map(|name| name.trim_matches('`'));
    let mutants: BTreeSet<&str> = mutants::MUTANTS.iter().map(|(rule, _)| *rule).collect();
    assert_eq!(switches.collect::<BTreeSet<_>>(), mutants);
    for (rule, scenario) in mutants::MUTANTS {
        let row = rows.iter().find(|row| row[3].contains(&format!("`{rule}`"))).expect("checked above");
        assert!(row[4].split(' ').any(|name| name == *scenario), "{rule} is missed in {scenario}");
    }
}

#[test]
fn a_delayed_record_is_admitted_exactly_once_only_with_all_three_rules() {
    assert_eq!(Delays { without: None }.failure(), None);
    for (rule, property) in [
        (Rule::NextIgnoresClock, "twice"),
        (Rule::DueStaysBelowNext, "twice"),
        (Rule::CutWithLog, "every record"),
    ] {
        let failure = Delays { without: Some(rule) }.failure();
        assert!(failure.is_some_and(|name| name.contains(property)), "{rule:?}: {failure:?}");
    }
}

#[test]
fn both_tiers_hold_the_promised_log_only_with_all_seven_rules() {
    use strandline_model::tiers::{Rule, Tiers};
    assert_eq!(Tiers { without: None }.failure(), None);
    for rule in [
        Rule::CurrentEpoch,
        Rule::AgreedEnd,
        Rule::AgreedStart,
        Rule::ReachesRemoteEnd,
        Rule::MatchesRemoteEpoch,
        Rule::RewindLowersEnd,
        Rule::RewindHoldsUploads,
    ] {
        let failure = Tiers { without: Some(rule) }.failure();
        assert!(failure.is_some_and(|(_, actions)| !actions.is_empty()), "{rule:?} is not missed");
    }
}
