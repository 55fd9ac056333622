//! The columns of a table that give client, metric, amount and time. They are chosen once, from the header.
//!
//! Each row becomes an event that the rules read by itself, also when it is resubmitted. So a column that the sender
//! chooses is renamed, and a table is refused if the rules would read a row from other columns.
//!
//! The new names are `client`, `metric`, `amount` and `timestamp`. A column that the rules would have chosen anyway
//! keeps its name. With `amountColumn=Net`, `Net` is stored as `amount`, and `Quantity` as `Quantity (unused)`.
//!
//! A table is also refused if it has no amount column and an unknown column has numbers (only if `default_amount` is
//! 0), if an unknown column such as `Total (EUR)` has numbers while `Quantity`, `Count` or `Price` would be the
//! amount, if it has no time column and an unknown column has dates, or if a row lacks its time. Id columns such as
//! `User ID` are never suspected.

use super::date_order::{DateOrder, Dates};
use super::event_time::time_of_day;
use super::fields::is_alike;
use super::unread::{AmountAmbiguity, alternatives};
use super::{Rules, RulesVersion, UnreadColumn, excerpt};
use std::io::BufRead;
use strandline_input::{Decimals, Rows, trimmed};

/// The parts of an event, each with the name that all rules know.
const PARTS: [(&str, &str); 4] =
    [("client", "client"), ("metric", "metric"), ("amount", "amount"), ("time", "timestamp")];
const AMOUNT: usize = 2;
const TIME: usize = 3;
/// The choice of no column.
const NONE: &str = "none";
/// Ends the name of a column that the rules would have read in place of the chosen one.
pub(super) const UNUSED: &str = " (unused)";

/// The sender's description of a table.
#[derive(Debug, Default)]
pub struct ColumnChoice {
    /// The columns of client, metric, amount and time. `none` selects the default value.
    pub names: [Option<String>; 4],
    /// Whether every row is an event, even one that looks like a total.
    pub no_totals: bool,
}

/// The columns for one part of an event.
#[derive(Debug, Default)]
struct Part {
    /// The chosen column, followed by those that the rules would try next.
    columns: Vec<usize>,
    /// Columns under other names that must not look like this part.
    suspects: Vec<usize>,
    /// Number of rows in which the chosen column is blank.
    blanks: u64,
}

/// A table whose rows are read as events.
#[derive(Debug)]
pub struct Columns<'r, R> {
    rules: &'r Rules,
    rows: Rows<R>,
    /// The header as it was sent.
    names: Vec<String>,
    parts: [Part; 4],
    /// The column `Time`, if there is another one for the date.
    clock: Option<usize>,
    /// Whether it has had a time of day.
    is_joined: bool,
    /// Whether it has no column for the time, and the sender has not said so.
    lacks_time: bool,
    /// Columns whose numbers may be meant as the amount, each with whether it has had a number.
    competing_amounts: Vec<(usize, bool)>,
    dates: Dates,
    /// The columns that may turn out not to be read, by their position.
    unread: Vec<(usize, UnreadColumn)>,
}

impl<'r, R: BufRead> Columns<'r, R> {
    /// Reads the header and chooses the columns. `room_bytes` is for [`Rows::with_room`].
    ///
    /// # Errors
    /// If there is no header, or it lacks a column of `choice`.
    pub fn open(
        input: R,
        rules: &'r Rules,
        choice: &ColumnChoice,
        decimals: Decimals,
        room_bytes: Option<usize>,
    ) -> Result<Self, String> {
        let is_chosen = |name: &str| choice.names.iter().flatten().any(|chosen| is_alike(chosen, name));
        let rows = Rows::open(input, |name| rules.knows_field(name) || is_chosen(name))
            .map_err(with_header_advice)?;
        let rows = if let Some(bytes) = room_bytes { rows.with_room(bytes) } else { rows };
        let names = rows.names().to_vec();
        let members = members(&names, rules, choice)?;
        let mut parts: [Part; 4] = std::array::from_fn(|part| Part {
            columns: candidates(&members, rules, part),
            ..Part::default()
        });
        let others = || (0..members.len()).filter(|at| rules.is_unknown(&members[*at]));
        let amount = parts[AMOUNT].columns.first().copied();
        let mut competing_amounts = Vec::new();
        match amount {
            _ if choice.names[AMOUNT].is_some() => {}
            None if rules.defaults_to_zero() => parts[AMOUNT].suspects = others().collect(),
            None => {}
            Some(chosen) => {
                let Part { columns, suspects, .. } = &mut parts[AMOUNT];
                for at in columns.iter().copied().chain(others()) {
                    match rules.amount_ambiguity(&members[chosen], &members[at]) {
                        Some(AmountAmbiguity::Likely) => suspects.push(at),
                        Some(AmountAmbiguity::Possible) => competing_amounts.push((at, false)),
                        None => {}
                    }
                }
            }
        }
        let lacks_time = choice.names[TIME].is_none() && parts[TIME].columns.is_empty();
        if lacks_time {
            parts[TIME].suspects = others().collect();
        }
        let times = &parts[TIME].columns;
        let clock = times.iter().copied().find(|at| times.len() > 1 && is_alike(&members[*at], "time"));
        let unread = (0..names.len())
            .filter(|at| !names[*at].is_empty() && !is_read_beside_parts(rules, &members[*at]))
            .map(|at| (at, UnreadColumn::new(names[at].clone())))
            .collect();
        let rows = rows.renamed(members).with_amounts(|name| rules.is_amount(name), decimals);
        let rows = if rules.has_decimal_comma() { rows.with_configured_comma() } else { rows };
        let rows = if let Some(column) = amount { rows.counting(column) } else { rows };
        let rows = if rules.version() >= RulesVersion::V4 { rows.with_accounting_amounts() } else { rows };
        let rows = if choice.no_totals { rows.without_totals() } else { rows };
        Ok(Columns {
            rules,
            rows,
            names,
            parts,
            clock,
            is_joined: false,
            lacks_time,
            competing_amounts,
            dates: Dates::default(),
            unread,
        })
    }

    /// Sets the order that an earlier pass has found. Without it, ambiguous dates above the first one that shows the
    /// order are left to the rules.
    pub fn with_date_order(mut self, order: Option<DateOrder>) -> Self {
        self.dates.order = order;
        self
    }

    /// The order of day and month, if a cell so far shows it.
    pub fn date_order(&self) -> Option<DateOrder> {
        self.dates.order
    }

    /// The next row as one line of JSON; `None` after the last one.
    ///
    /// # Errors
    /// The error in the row, with its line number.
    pub fn next_event(&mut self) -> Result<Option<String>, String> {
        let Some(event) = self.rows.next_event()? else { return Ok(None) };
        for (at, has_number) in self.competing_amounts.iter_mut().filter(|(_, has_number)| !has_number) {
            *has_number = self.rules.looks_like_amount(&self.names[*at], trimmed(self.rows.cell(*at)));
        }
        for (at, column) in &mut self.unread {
            column.add(trimmed(self.rows.cell(*at)));
        }
        let checked = self.join().and_then(|()| (0..PARTS.len()).try_for_each(|part| self.check(part)));
        let event = checked.map(|()| self.with_year_first(event));
        event.map(Some).map_err(|why| format!("line {} {why}", self.rows.line()))
    }

    /// Rewrites the date in the event of the current row, so that the event can be read without its table.
    fn with_year_first(&mut self, event: String) -> String {
        let Some(&at) = self.parts[TIME].columns.first() else { return event };
        let name = self.rows.names()[at].as_str();
        let cell = self.rows.cell(at);
        let Some(date) = self.dates.rewrite(trimmed(cell), &self.rules.times.formats) else {
            return event;
        };
        let member =
            |text: &str| format!("{}:{}", serde_json::Value::from(name), serde_json::Value::from(text));
        event.replace(&member(cell), &member(&date))
    }

    fn cell(&self, column: usize) -> &str {
        trimmed(self.rows.cell(column))
    }

    /// Makes the date the chosen column once `Time` has a time of day.
    fn join(&mut self) -> Result<(), String> {
        let Some(clock) = self.clock.filter(|at| !self.is_joined && time_of_day(self.cell(*at)).is_some())
        else {
            return Ok(());
        };
        if self.rules.version() >= RulesVersion::V3 {
            self.parts[TIME].columns.retain(|at| *at != clock);
            self.is_joined = true;
        } else if self.parts[TIME].columns[0] == clock {
            return Err(format!(
                "has a time of day in {:?}, which only version 3 of the rules joins with a date; {}",
                self.names[clock],
                advice(TIME)
            ));
        }
        Ok(())
    }

    fn check(&mut self, part: usize) -> Result<(), String> {
        let (Part { columns, suspects, .. }, what) = (&self.parts[part], PARTS[part].0);
        let looks_like_it = |at: &&usize| {
            if part == TIME {
                self.rules.is_date(&self.names[**at], self.cell(**at))
            } else {
                self.rules.looks_like_amount(&self.names[**at], self.cell(**at))
            }
        };
        let unread: Vec<String> = suspects
            .iter()
            .filter(looks_like_it)
            .map(|at| format!("{:?} in {:?}", excerpt(self.cell(*at)), self.names[*at]))
            .collect();
        if !unread.is_empty() {
            return Err(format!(
                "has {}, which would not be read as the {what}; {}, with \"{NONE}\" if there is no {what}, or add it \
                 to rules.{what}_fields",
                unread.join(" and "),
                advice(part)
            ));
        }
        let Some((chosen, others)) = columns.split_first().filter(|(at, _)| self.cell(**at).is_empty())
        else {
            return Ok(());
        };
        let name = &self.names[*chosen];
        match others.iter().find(|at| !self.cell(**at).is_empty()) {
            Some(other) => Err(format!(
                "has no {what} in {name:?}, and {:?} would take its place; fill the cell, or {}",
                self.names[*other],
                advice(part)
            )),
            None if part == TIME => Err(format!(
                "has no time in {name:?}, and would get that of the upload; fill the cell (a merged cell fills \
                 only its first row), or remove the line if it is a total"
            )),
            None => {
                self.parts[part].blanks += 1;
                Ok(())
            }
        }
    }

    /// The rows.
    pub fn rows(&self) -> &Rows<R> {
        &self.rows
    }

    /// The column of `client`, `metric`, `amount` and `time`, and of `timeOfDay` if there is one.
    pub fn used(&self) -> Vec<(&'static str, Option<String>)> {
        let chosen =
            PARTS.iter().zip(&self.parts).map(|((what, _), part)| (*what, part.columns.first().copied()));
        let all = chosen.chain(self.is_joined.then_some(("timeOfDay", self.clock)));
        all.map(|(what, column)| (what, column.map(|at| self.names[at].clone()))).collect()
    }

    /// The columns that have had values and are not read, in the order of the header.
    pub fn unread(&self) -> Vec<UnreadColumn> {
        let mut read: Vec<usize> =
            self.parts.iter().filter_map(|part| part.columns.first().copied()).collect();
        read.extend(self.clock.filter(|_| self.is_joined));
        let unread = self.unread.iter().filter(|(at, column)| !read.contains(at) && !column.is_blank());
        unread.map(|(_, column)| column.clone()).collect()
    }

    /// Warnings about the rows so far.
    pub fn warnings(&self) -> Vec<String> {
        let blank =
            PARTS.iter().zip(&self.parts).filter(|(_, part)| part.blanks > 0).map(|((what, _), part)| {
                format!(
                    "{} rows have nothing in {:?}, and get the default {what}",
                    part.blanks, self.names[part.columns[0]]
                )
            });
        let total =
            "the amount of the last row is the sum of all others, and counts too; remove it if it is a total";
        let undated = "no column is read as the time, so rows without an id count again with each upload";
        let competing = self.competing_amounts.iter().filter(|(_, has_number)| *has_number);
        let other = alternatives(competing.map(|(at, _)| self.names[*at].as_str())).map(|others| {
            let chosen = &self.names[self.parts[AMOUNT].columns[0]];
            format!(
                "the amount is read from {chosen:?}, not from {others}; if that is wrong, {}",
                advice(AMOUNT)
            )
        });
        blank
            .chain(self.rows.ends_with_sum().then(|| total.to_owned()))
            .chain(other)
            .chain(self.rows.decimal_doubt())
            .chain((self.lacks_time && self.rules.config.default_time_is_arrival).then(|| undated.to_owned()))
            .collect()
    }
}

fn advice(part: usize) -> String {
    format!("name the column (?{0}Column=NAME, --{0}-column NAME)", PARTS[part].0)
}

/// Adds the remedies to the error for a first row that names no known field.
fn with_header_advice(error: String) -> String {
    if !error.ends_with("no known field name") {
        return error;
    }
    format!(
        "{error}; if that line is the header, name the columns (?amountColumn=NAME&timeColumn=NAME, --amount-column \
         NAME --time-column NAME), and otherwise remove the lines above the header"
    )
}

/// Whether the rules read a column as an id, as the tenant, or as a nested object.
fn is_read_beside_parts(rules: &Rules, name: &str) -> bool {
    let mut known =
        rules.names.id_fields.iter().chain(&rules.tenant_field).chain(&rules.config.payload_fields);
    known.any(|known| is_alike(known, name))
}

/// The columns that the rules know for a part, in the order in which they try them.
fn candidates(names: &[String], rules: &Rules, part: usize) -> Vec<usize> {
    let config = &rules.config;
    let known =
        [&config.client_fields, &config.metric_fields, &config.amount_fields, &rules.names.time_fields][part];
    let rank = |(at, name): (usize, &String)| {
        let alike = known.iter().enumerate().filter(|(_, known)| is_alike(known, name));
        alike
            .map(|(rank, known)| {
                (rules.version() < RulesVersion::V3 && known != name, rank, known != name, at)
            })
            .min()
    };
    let mut ranked: Vec<_> = names.iter().enumerate().filter_map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., at)| at).collect()
}

/// The names that the columns have in the events: the rules find a chosen column, and none that competes with it.
fn members(names: &[String], rules: &Rules, choice: &ColumnChoice) -> Result<Vec<String>, String> {
    let mut members = names.to_vec();
    let mut taken = Vec::new();
    for (part, wanted) in choice.names.iter().enumerate() {
        let Some(wanted) = wanted else { continue };
        let chosen = names.iter().position(|name| name == wanted);
        let chosen =
            chosen.or_else(|| names.iter().position(|name| !name.is_empty() && is_alike(name, wanted)));
        match chosen {
            None if wanted != NONE => {
                return Err(format!("the table has no column {wanted:?}, only {names:?}"));
            }
            Some(at) if taken.contains(&at) => return Err(format!("the column {wanted:?} is named twice")),
            _ => taken.extend(chosen),
        }
        let competing = candidates(&members, rules, part);
        // The time of day still completes a chosen date.
        let stays = |at: usize| part == TIME && chosen.is_some() && is_alike(&names[at], "time");
        for at in competing.iter().copied().filter(|at| Some(*at) != chosen && !stays(*at)) {
            members[at] += UNUSED;
        }
        if let Some(at) = chosen.filter(|at| competing.first() != Some(at)) {
            members[at] = PARTS[part].1.to_owned();
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::super::{RulesConfig, format_time};
    use super::*;

    /// Amount and time of each row, and then the columns.
    fn read(table: &str, amount: Option<&str>, time: Option<&str>) -> Result<String, String> {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let names = [None, None, amount, time].map(|name| name.map(str::to_owned));
        let choice = ColumnChoice { names, no_totals: false };
        let mut table = Columns::open(table.as_bytes(), &rules, &choice, Decimals::Unknown, None)?;
        let mut words = Vec::new();
        while let Some(text) = table.next_event()? {
            let event = rules.normalise(&text, 0).map_err(|why| why.to_string())?;
            words.push(format!("{} {}", event.amount, &format_time(event.time_ms)[..16]));
        }
        words.extend(table.used().into_iter().filter_map(|(_, name)| name));
        Ok(words.join("|"))
    }

    #[test]
    fn a_table_is_refused_if_a_default_or_another_column_would_replace_a_value() {
        for (table, says) in [
            ("Client,Amount (EUR)\na,1250.50", r#"line 2 has "1250.50" in "Amount (EUR)""#),
            ("Buchungstag;Betrag\n15.01.2024;1,50", "name the columns"),
            ("Opening balance,100\nDate,Amount\n2024-01-15,1", "remove the lines above the header"),
            ("Date,Amount\n01/15/24,1", r#"a year of two digits"#),
            ("Date,Amount\n01/15/24,1", r#"such as "%m/%d/%y""#),
            ("Date,Amount\n15.01.24,1", r#"such as "%d.%m.%y""#),
            ("Client,Amount\na,$1\nb,€2", "is not a number"),
            ("Client,Amount\na,(-1)", "is not a number"),
            ("Client;Umsatz\na;1.250,50 €", "not be read as the amount"),
            ("Quantity,netAmount\n2,80", "not be read as the amount"),
            ("Quantity,Total (EUR)\n2,80", "not be read as the amount"),
            ("Client,Net\na,12EUR", "not be read as the amount"),
            ("Client,Net\na,R$12.50", "not be read as the amount"),
            ("Client,Net\na,1200円", "not be read as the amount"),
            ("amount,Month\n1,Jan 2024", "not be read as the time"),
            ("amount,When\n1,2024-01-15 10:30 CET", "not be read as the time"),
            ("client,amount\nTotal,30\na,10\nb,20", "line 2 looks like a total"),
            ("client,amount\na,10\nb,20\nTotal(EUR),30", "line 4 looks like a total"),
            ("client,type,amount\nN,a,1.04\nN,b,2.04\nNorth Total,,3.1", "noTotals"),
            ("amount,Order Date\n1,45306", "not be read as the time"),
            ("amount,Datum\n1,15.01.2024", "not be read as the time"),
            ("amount,quantity\n1,2\n,3", r#"line 3 has no amount in "amount", and "quantity""#),
            ("amount,date\n1,2024-01-15\n2,", "line 3 has no time"),
            ("client,type,amount\nN,a,10\nN,a,20\nN,b,5\nNorth,,35", "line 5 looks like a total"),
            ("client,amount\nq,1\nr,2\nTotal,3", "line 4 looks like a total"),
            ("client,amount\nq,1.04\nr,2.04\nTotal,3.1", "line 4 looks like a total"),
            ("client;amount;date\nq;1,5;2024-01-15\nr;2;2024-01-15\nErgebnis 2024;3,5;2024-12-31", "a total"),
        ] {
            let error = read(table, None, None).expect_err(table);
            assert!(error.contains(says), "{table}: {error}");
        }
        for table in [
            "client,amount\na,1\nb,2\nc,3",
            "client,amount\na,1\nb,2\nTotal Energies,7",
            "client,amount\nTotal,7\na,1\nb,2",
            "Total,Tax Amount\n119,19",
            "type,seat\na,A12",
            "type,User ID\na,7",
            "client,note,amount\na,x,10\nb,y,10\nc,,20",
        ] {
            read(table, None, None).expect(table);
        }
    }

    #[test]
    fn doubtful_columns_get_a_warning_and_the_sender_can_rule_out_totals() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let choice = ColumnChoice { no_totals: true, ..ColumnChoice::default() };
        for (text, says) in [
            ("Date,Quantity,Total\n2024-01-15,2,80", r#"from "Quantity", not from "Total""#),
            ("client,amount\nShell,1\nBP,2\nTotal,3", "count again"),
        ] {
            let mut table = Columns::open(text.as_bytes(), &rules, &choice, Decimals::Unknown, None).unwrap();
            while table.next_event().unwrap().is_some() {}
            assert!(matches!(&table.warnings()[..], [only] if only.contains(says)), "{text}");
        }
    }

    #[test]
    fn the_rows_are_read_from_the_columns_that_are_named() {
        for (table, amount, time, expected) in [
            (
                "Date,Time,Amount,quantity\n2024-01-15,143000,7,2",
                None,
                None,
                "7 2024-01-15T14:30|Amount|Date|Time",
            ),
            (
                "Tag;Time;Netto;total\n2024-01-15;9:05;1,5;3",
                Some("netto"),
                Some("Tag"),
                "1.5 2024-01-15T09:05|Netto|Tag|Time",
            ),
            ("Net\n$12.00", Some("Net"), None, "12 1970-01-01T00:00|Net"),
            ("client,Net\na,\"($1,200.25)\"", Some("Net"), None, "-1200.25 1970-01-01T00:00|client|Net"),
            ("client;amount\na;1.200,25- €", None, None, "-1200.25 1970-01-01T00:00|client|amount"),
            ("amount\n\u{2212}12.25", None, None, "-12.25 1970-01-01T00:00|amount"),
            ("amount,quantity\n,3", Some("amount"), None, "0 1970-01-01T00:00|amount"),
            ("amount,quantity\n9,3", Some("quantity"), None, "3 1970-01-01T00:00|quantity"),
            ("type,zip,born\na,10115,1990-01-15", Some("none"), Some("none"), "0 1970-01-01T00:00|type"),
        ] {
            assert_eq!(read(table, amount, time).as_deref(), Ok(expected));
        }
        assert!(read("amount\n1", Some("net"), None).unwrap_err().contains("no column \"net\""));
    }
}
