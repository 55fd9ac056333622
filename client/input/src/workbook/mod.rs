//! Converts a sheet of an Excel workbook (.xlsx) to CSV, so that [`Rows`](super::Rows) treats both alike.
//!
//! ```text
//!  ZIP ─► package (unpacked within limits) ─► sheet chosen ─► checked, measured ─► cells as text ─► CSV
//! ```
//!
//! Cells are read one by one, so memory does not depend on where they are. Row n of the sheet is line n of the
//! text, unless cells above it have line breaks.

mod cell;
mod package;

use super::packed::UnpackError::{self, Invalid, TooLarge};
use calamine::{DataRef, Reader, SheetType, SheetVisible, Xlsx, XlsxError};
use cell::Format;
pub(super) use cell::NUMBER_MARK;
use package::Package;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Most columns of a table. Each of its rows is filled up to the last one.
const MAX_COLUMNS: u32 = 1_024;
/// Most rows of a sheet, as in Excel.
const MAX_ROWS: u32 = 1 << 20;
/// Most sheets that a message names.
const NAMED_SHEETS: usize = 20;

type Workbook = Xlsx<Package>;

/// Converts the sheet with this name, or the only one that has cells. The workbook may have `max_xml` bytes when
/// it is unpacked, and the result `max_text`.
pub(super) fn table(
    file: &[u8],
    sheet: Option<&str>,
    max_xml: usize,
    max_text: usize,
) -> Result<Vec<u8>, UnpackError> {
    // The libraries do not promise to survive every damaged file.
    let converted = catch_unwind(AssertUnwindSafe(|| {
        let package = Package::unpack(file, max_xml)?;
        let is_uncalculated = package.is_uncalculated;
        let mut workbook = Workbook::new(package)?;
        let sheet = choose(&mut workbook, sheet)?;
        let width = measure(&mut workbook, &sheet, is_uncalculated)?;
        write(&mut workbook, &sheet, width, max_text)
    }));
    converted.unwrap_or_else(|_| Err(damaged("it cannot be read")))
}

fn damaged(cause: impl std::fmt::Display) -> UnpackError {
    let cause: String = cause.to_string().chars().take(200).collect();
    Invalid(format!("the workbook is damaged or incomplete ({cause}); open it and save it again"))
}

impl From<XlsxError> for UnpackError {
    fn from(error: XlsxError) -> Self {
        damaged(error)
    }
}

/// Selects the sheet. Hidden sheets count only by their name.
fn choose(workbook: &mut Workbook, wanted: Option<&str>) -> Result<String, UnpackError> {
    let mut sheets = workbook.sheets_metadata().to_vec();
    sheets.retain(|sheet| sheet.typ == SheetType::WorkSheet);
    if let Some(wanted) = wanted {
        let names: Vec<String> = sheets.into_iter().map(|sheet| sheet.name).collect();
        // Excel does not tell names apart by their letter case.
        let lower = wanted.to_lowercase();
        let found = names.iter().find(|name| *name == wanted);
        let found = found.or_else(|| names.iter().find(|name| name.to_lowercase() == lower));
        return found.cloned().ok_or_else(|| {
            UnpackError::Sheet(format!("the workbook has no sheet {wanted:?}, only {}", listed(&names)))
        });
    }
    let mut filled = Vec::new();
    for sheet in sheets.into_iter().filter(|sheet| sheet.visible == SheetVisible::Visible) {
        let mut cells = workbook.worksheet_cells_reader(&sheet.name)?;
        while let Some(cell) = cells.next_cell_with_formula_metadata()? {
            if cell.formula.is_some() || !is_empty(&cell.value) {
                filled.push(sheet.name);
                break;
            }
        }
    }
    match filled.len() {
        0 => Err(Invalid("the visible sheets of the workbook are empty".into())),
        1 => Ok(filled.remove(0)),
        _ => Err(UnpackError::Sheet(format!(
            "the workbook has several sheets with cells: {}",
            listed(&filled)
        ))),
    }
}

fn listed(names: &[String]) -> String {
    let shown: Vec<String> = names.iter().take(NAMED_SHEETS).map(|name| quoted(name)).collect();
    shown.join(", ") + if names.len() > NAMED_SHEETS { " and more" } else { "" }
}

fn quoted(name: &str) -> String {
    format!("{:?}", super::header::excerpt(name.as_bytes()))
}

fn is_empty(value: &DataRef<'_>) -> bool {
    match value {
        DataRef::Empty => true,
        DataRef::String(text) => text.is_empty(),
        DataRef::SharedString(text) => text.is_empty(),
        _ => false,
    }
}

fn is_zero(value: &DataRef<'_>) -> bool {
    match value {
        DataRef::Float(number) => *number == 0.0,
        DataRef::DateTime(moment) => moment.as_f64() == 0.0,
        _ => false,
    }
}

/// Names a cell as a spreadsheet does.
fn place(sheet: &str, (row, column): (u32, u32)) -> String {
    let mut letters = String::new();
    let mut rest = u64::from(column) + 1;
    while rest > 0 {
        letters.insert(0, char::from(b'A' + ((rest - 1) % 26) as u8));
        rest = (rest - 1) / 26;
    }
    format!("cell {letters}{} of sheet {}", u64::from(row) + 1, quoted(sheet))
}

/// Returns the number of columns, and checks that the cells are in order and that formulas have their values.
fn measure(workbook: &mut Workbook, sheet: &str, is_uncalculated: bool) -> Result<u32, UnpackError> {
    let mut cells = workbook.worksheet_cells_reader(sheet)?;
    // With a separator in each line, no table looks like JSON.
    let mut width = 2;
    let mut last = None;
    while let Some(cell) = cells.next_cell_with_formula_metadata()? {
        let place = || place(sheet, cell.pos);
        // XlsxWriter and other libraries save 0 in place of a value that they cannot calculate.
        let is_placeholder = is_uncalculated && is_zero(&cell.value);
        if cell.formula.is_some() && (cell.value == DataRef::Empty || is_placeholder) {
            return Err(Invalid(format!(
                "{} has a formula that was never calculated; open the workbook in a spreadsheet program and save it",
                place()
            )));
        }
        if is_empty(&cell.value) {
            continue;
        }
        if last.replace(cell.pos).is_some_and(|last| last >= cell.pos) {
            return Err(damaged(format_args!("{} is out of order", place())));
        }
        if cell.pos.0 >= MAX_ROWS || cell.pos.1 >= MAX_COLUMNS {
            return Err(Invalid(format!(
                "{} is outside of the {MAX_COLUMNS} columns and {MAX_ROWS} rows that a table may have; clear it",
                place()
            )));
        }
        width = width.max(cell.pos.1 + 1);
    }
    Ok(width)
}

/// Writes the cells, which [`measure`] has checked. Each is quoted, so that only the comma can be the separator.
fn write(workbook: &mut Workbook, sheet: &str, width: u32, most: usize) -> Result<Vec<u8>, UnpackError> {
    let mut cells = workbook.worksheet_cells_reader(sheet)?;
    let codes = cells.styles().iter().map(|style| style.number_format.as_ref());
    let formats: Vec<Format> =
        codes.map(|code| code.map(|code| Format::of(&code.format_code)).unwrap_or_default()).collect();
    let mut text = Vec::new();
    let repeat = |text: &mut Vec<u8>, byte, count: u32| text.resize(text.len() + count as usize, byte);
    let mut last: Option<(u32, u32)> = None;
    while let Some((cell, style)) = cells.next_cell_with_style_id()? {
        if is_empty(cell.get_value()) {
            continue;
        }
        let (row, column) = cell.get_position();
        let shown = cell::text(cell.get_value(), formats.get(style).copied().unwrap_or_default())
            .map_err(|what| Invalid(format!("{} {what}", place(sheet, (row, column)))))?;
        match last.replace((row, column)) {
            Some((last_row, last_column)) if last_row == row => {
                repeat(&mut text, b',', column.saturating_sub(last_column));
            }
            above => {
                repeat(&mut text, b',', above.map_or(0, |(_, column)| width.saturating_sub(column + 1)));
                repeat(&mut text, b'\n', row.saturating_sub(above.map_or(0, |(row, _)| row)));
                repeat(&mut text, b',', column);
            }
        }
        if text.len() + shown.len() > most {
            return Err(TooLarge(format!("sheet {} has more than {most} bytes as text", quoted(sheet))));
        }
        text.push(b'"');
        text.extend_from_slice(shown.replace('"', "\"\"").as_bytes());
        text.push(b'"');
    }
    let (_, column) = last.ok_or_else(|| UnpackError::Sheet(format!("sheet {} is empty", quoted(sheet))))?;
    repeat(&mut text, b',', width.saturating_sub(column + 1));
    text.push(b'\n');
    Ok(text)
}

#[cfg(test)]
mod tests;
