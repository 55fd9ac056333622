//! A report as CSV (RFC 4180) for spreadsheets: with a byte order mark, local times that they read as times, and no
//! cell that they execute.

use super::report::{Comparison, Figures, Group, percentile_name};
use super::{Report, ReportRequest};
use crate::normalise::Amount;
use unicode_normalization::UnicodeNormalization;

/// The conventions of the spreadsheet's language.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// `a,1.5`
    DecimalPoint,
    /// `a;1,5`
    DecimalComma,
}

impl Dialect {
    fn separator(self) -> char {
        if self == Dialect::DecimalComma { ';' } else { ',' }
    }

    fn number(self, number: Option<impl ToString>) -> String {
        let text = number.map_or_else(String::new, |number| number.to_string());
        if self == Dialect::DecimalComma { text.replace('.', ",") } else { text }
    }

    /// Quotes a name, with an apostrophe wherever a formula could begin. That is also behind the separator of the
    /// other dialect: a spreadsheet that expects it splits the line there, whatever the quotes say.
    fn text(self, name: &str) -> String {
        let mut cell = String::from('"');
        let mut begins_cell = true;
        for c in name.chars() {
            // Compatibility forms include the full-width and the small ones.
            let plain = c.nfkc().next().unwrap_or(c);
            if begins_cell && matches!(plain, '=' | '+' | '-' | '@' | '\t' | '\r' | '\n') {
                cell.push('\'');
            }
            cell.push(c);
            if c == '"' {
                cell.push('"');
            }
            let is_skipped =
                c == '"' || c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{feff}');
            let separates = matches!(c, ',' | ';' | '\t' | '\r' | '\n') && c != self.separator();
            begins_cell = separates || (begins_cell && is_skipped);
        }
        cell + "\""
    }
}

impl Report {
    /// One row for each group and interval. The period before has columns of its own.
    pub(crate) fn to_csv(&self, request: &ReportRequest, dialect: Dialect) -> String {
        let table = Table { request, dialect };
        let mut text = String::from('\u{feff}');
        let mut add = |cells: Vec<String>| {
            text.push_str(&cells.join(dialect.separator().encode_utf8(&mut [0; 4])));
            text.push_str("\r\n");
        };
        add(table.header());
        for group in &self.aggregations {
            let rows = group.points.as_deref().unwrap_or(std::slice::from_ref(&group.total));
            rows.iter().for_each(|row| add(table.row(group, row)));
        }
        text
    }
}

struct Table<'a> {
    request: &'a ReportRequest,
    dialect: Dialect,
}

impl Table<'_> {
    fn header(&self) -> Vec<String> {
        let ReportRequest { query, spacing, percentiles, compare, .. } = self.request;
        let chosen = |names: &[(&str, bool)]| -> Vec<String> {
            names.iter().filter(|(_, is_chosen)| *is_chosen).map(|(name, _)| (*name).to_owned()).collect()
        };
        let mut figures = chosen(&[("start", spacing.is_some()), ("offset", spacing.is_some())]);
        figures.extend(["count", "sum", "mean", "min", "max"].map(str::to_owned));
        figures.extend(chosen(&[("distinctClients", query.distinct_clients)]));
        figures.extend(percentiles.iter().copied().map(percentile_name));
        let previous = |name: &String| format!("previous{}{}", name[..1].to_uppercase(), &name[1..]);
        let previous = figures.iter().filter(|_| *compare).map(previous).collect();
        [chosen(&[("clientId", query.by_client), ("metric", query.by_metric)]), figures, previous].concat()
    }

    fn row(&self, group: &Group, row: &Comparison) -> Vec<String> {
        let names = group.client_id.iter().chain(&group.metric).map(|name| self.dialect.text(name));
        let periods = std::iter::once(&row.figures).chain(&row.previous);
        names.chain(periods.flat_map(|figures| self.cells(figures))).collect()
    }

    fn cells(&self, figures: &Figures) -> Vec<String> {
        let zone = &self.request.zone;
        let mut cells = Vec::new();
        if let Some(ms) = figures.start_ms {
            // The offset tells the two hours apart that have the same time when the clocks go back.
            cells.push(zone.local(ms).strftime("%Y-%m-%d %H:%M:%S").to_string());
            cells.push(format!("UTC{}", zone.offset_text(ms)));
        }
        cells.push(figures.count.to_string());
        let amounts: [Option<&Amount>; 4] =
            [Some(&figures.sum), figures.mean.as_ref(), figures.min.as_ref(), figures.max.as_ref()];
        cells.extend(amounts.map(|amount| self.dialect.number(amount)));
        cells.extend(figures.distinct_clients.map(|clients| clients.to_string()));
        let percentile = |percent: &f64| *figures.percentiles.as_ref()?.get(&percentile_name(*percent))?;
        cells.extend(self.request.percentiles.iter().map(|percent| self.dialect.number(percentile(percent))));
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_becomes_a_formula() {
        for (name, cell) in [
            ("shop-1, \"é\"", "shop-1, \"\"é\"\""),
            ("=1+1", "'=1+1"),
            ("+1", "'+1"),
            ("-1", "'-1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("\tx", "'\tx"),
            ("\rx", "'\rx"),
            ("＝1", "'＝1"),
            ("＋1", "'＋1"),
            ("－1", "'－1"),
            ("＠x", "'＠x"),
            ("\u{feff} =1", "\u{feff} '=1"),
            ("a;=1;\"=2", "a;'=1;\"\"'=2"),
            ("a,-1", "a,-1"),
        ] {
            assert_eq!(Dialect::DecimalPoint.text(name), format!("\"{cell}\""));
        }
        assert_eq!(Dialect::DecimalComma.text("a,=1;-2"), "\"a,'=1;-2\"");
    }
}
