//! Query parameters. Unknown names, repetitions and invalid values are refused rather than ignored.

use crate::analytics::Zone;
use crate::normalise::composed;
use crate::pipeline::Ingest;
use axum::extract::Query;
use axum::http::Uri;
use std::collections::BTreeMap;
use strandline_gateway::http::problem::Problem;

pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    pub(super) fn parse(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        Self::of(pairs(uri)?, known)
    }

    /// Like [`parse`](Self::parse), but refuses empty values. An unset variable in a script must not widen a removal.
    pub(super) fn filled(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        match pairs(uri)?.iter().find(|(_, value)| value.is_empty()) {
            Some((name, _)) => Err(Problem::invalid(format!("the parameter {name:?} has no value"))),
            None => Self::parse(uri, known),
        }
    }

    /// The only parameter of a route that has always ignored its query.
    pub(super) fn ignoring_others(uri: &Uri, known: &str) -> Result<Self, Problem> {
        Self::of(pairs(uri)?.into_iter().filter(|(name, _)| name == known).collect(), &[known])
    }

    fn of(pairs: Vec<(String, String)>, known: &[&str]) -> Result<Self, Problem> {
        let mut values = BTreeMap::new();
        for (name, value) in pairs {
            if !known.contains(&name.as_str()) {
                let problem = Problem::invalid(format!("unknown parameter {name:?}"));
                return Err(problem.hint(format!("known parameters: {}", known.join(", "))));
            }
            if name == "dryRun" && value.is_empty() {
                return Err(Problem::invalid("dryRun must be true or false"));
            }
            if values.insert(name.clone(), value).is_some() {
                return Err(Problem::invalid(format!("the parameter {name} is given more than once")));
            }
        }
        // Forms send an empty value for an empty field.
        values.retain(|_, value| !value.is_empty());
        Ok(Parameters(values))
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>, Problem> {
        match self.0.get(name) {
            Some(text) if text.chars().any(char::is_control) => {
                Err(Problem::invalid(format!("{name} contains a control character")))
            }
            // Stored names are in composed form.
            text => Ok(text.map(|text| composed(text))),
        }
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.0.get(name).map(String::as_str) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(Problem::invalid(format!("{name} must be true or false, not {other:?}"))),
        }
    }

    pub(super) fn number(&self, name: &str, default: u32, most: u32) -> Result<u32, Problem> {
        let Some(text) = self.0.get(name) else { return Ok(default) };
        match text.parse() {
            Ok(number) if number <= most => Ok(number),
            _ => Err(Problem::invalid(format!("{name} must be a number from 0 to {most}, not {text:?}"))),
        }
    }

    /// The time range from `startDate` to `endDate`, as an inclusive start and an exclusive end. `endDate`
    /// covers its whole day, or its millisecond if it has a time of day.
    pub(super) async fn range(&self, ingest: &Ingest) -> Result<(Option<i64>, Option<i64>), Problem> {
        self.range_in(&self.zone(ingest.zone().await)?)
    }

    /// The zone that `timeZone` names.
    pub(super) fn zone(&self, default: Zone) -> Result<Zone, Problem> {
        let Some(name) = self.text("timeZone")? else { return Ok(default) };
        Zone::parse(&name).ok_or_else(|| {
            Problem::invalid(format!("unknown time zone {name:?}"))
                .hint("write a name such as Europe/Berlin, or an offset such as -03:00")
        })
    }

    /// Like [`range`](Self::range), in this zone.
    pub(super) fn range_in(&self, zone: &Zone) -> Result<(Option<i64>, Option<i64>), Problem> {
        let end = |name: &str| match self.0.get(name) {
            None => Ok(None),
            Some(text) => zone.bound(text).map(Some).map_err(|why| {
                Problem::invalid(format!("{name} = {text:?} {why}"))
                    .hint("write 2024-01-15, 2024-01-15T10:30:00Z, or Unix seconds or milliseconds")
            }),
        };
        let from = end("startDate")?.map(|(first, _)| first);
        let to = end("endDate")?.map(|(_, next)| next);
        if from.zip(to).is_some_and(|(from, to)| from >= to) {
            return Err(Problem::invalid("endDate is before startDate"));
        }
        Ok((from, to))
    }
}

fn pairs(uri: &Uri) -> Result<Vec<(String, String)>, Problem> {
    let pairs = Query::try_from_uri(uri).map(|Query(pairs)| pairs);
    pairs.map_err(|error| Problem::invalid(format!("the query cannot be read: {error}")))
}
