//! Plain tables with a header line and aligned columns, for people and for `awk`.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, ContentArrangement, Table};

/// A table of `rows` under `header`; columns of numbers are aligned to the right.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut cells = Vec::new();
    for row in rows {
        cells.push(Vec::from(row));
    }
    render(&header, &cells)
}

fn render(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| name.to_uppercase()));
    for row in rows {
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        let is_numeric = rows.iter().all(|row| row[at].parse::<f64>().is_ok() || row[at] == "-");
        if is_numeric && !rows.is_empty() {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let text = table.to_string();
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

/// Names and values, one pair a line, with aligned values.
pub fn facts<const N: usize>(facts: [(&str, String); N]) -> String {
    fact_list(&facts)
}

/// Like [`facts`], for a list whose length varies.
pub fn fact_list(facts: &[(&str, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    facts.iter().map(|(name, value)| format!("{name:width$}  {}\n", printable(value))).collect()
}

/// Escapes the characters with which a name that a client chose could add lines, control the terminal, or reverse the
/// rest of its line.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Items separated by commas, or `-` for none.
pub fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(",") }
}

/// The value, or `-`.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_adds_no_row_and_does_not_control_the_terminal() {
        let name = "é\nb\x1b[2J\u{202e}";
        let shown = r"é\nb\u{1b}[2J\u{202e}";
        assert_eq!(table(["group"], [[name.into()]]), format!("GROUP\n{shown}"));
        assert_eq!(facts([("id", name.into())]), format!("id  {shown}\n"));
    }

    #[test]
    fn columns_are_aligned_with_numbers_to_the_right() {
        let text = table(["name", "partitions"], [["a".into(), "3".into()], ["longer".into(), "12".into()]]);
        assert_eq!(text, "NAME    PARTITIONS\na                3\nlonger          12");
        assert_eq!(table(["name"], []), "NAME");
        assert_eq!(facts([("id", "1".into()), ("longer", "x".into())]), "id      1\nlonger  x\n");
        assert_eq!(
            (list([1, 2]), list(Vec::<i32>::new()), or_dash(None::<i32>)),
            ("1,2".into(), "-".into(), "-".into())
        );
    }
}
