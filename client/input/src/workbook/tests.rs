use super::*;
use crate::{Decimals, Rows};
use std::io::{Cursor, Write};
use zip::write::SimpleFileOptions;

const MOST: usize = 1 << 20;
const RELATIONSHIP: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
/// Style 1 is a date, and style 2 a number with two decimals.
const STYLES: &str =
    r#"<styleSheet><cellXfs><xf numFmtId="0"/><xf numFmtId="14"/><xf numFmtId="2"/></cellXfs></styleSheet>"#;
const HEADER: &str =
    r#"<row r="3"><c r="B3" t="s"><v>0</v></c><c t="s"><v>1</v></c><c t="s"><v>2</v></c></row>"#;

fn archive(parts: &[(String, String)]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in parts {
        zip.start_file(name, SimpleFileOptions::default()).unwrap();
        zip.write_all(text.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

/// The parts of a workbook. Each sheet has its attributes and its rows.
fn parts(properties: &str, sheets: &[(&str, &str)]) -> Vec<(String, String)> {
    let link = |id: &str, kind: &str, to: &str| {
        format!(r#"<Relationship Id="{id}" Type="{RELATIONSHIP}/{kind}" Target="{to}"/>"#)
    };
    let mut listed = String::new();
    let mut links = String::new();
    let mut parts = Vec::new();
    for (at, (attributes, rows)) in sheets.iter().enumerate() {
        listed += &format!(r#"<sheet {attributes} r:id="s{at}"/>"#);
        links += &link(&format!("s{at}"), "worksheet", &format!("{at}.xml"));
        parts.push((format!("xl/{at}.xml"), format!("<worksheet><sheetData>{rows}</sheetData></worksheet>")));
    }
    let main = link("w", "officeDocument", "xl/workbook.xml");
    let strings = ["client", "amount", "date"].map(|text| format!("<si><t>{text}</t></si>")).concat();
    let others = [
        ("_rels/.rels", format!("<Relationships>{main}</Relationships>")),
        ("xl/_rels/workbook.xml.rels", format!("<Relationships>{links}</Relationships>")),
        ("xl/workbook.xml", format!("<workbook>{properties}<sheets>{listed}</sheets></workbook>")),
        ("xl/sharedStrings.xml", format!("<sst>{strings}</sst>")),
        ("xl/styles.xml", STYLES.to_owned()),
    ];
    parts.extend(others.map(|(name, text)| (name.to_owned(), text)));
    parts
}

fn of_rows(rows: &str) -> Vec<u8> {
    archive(&parts("", &[(r#"name="Sales""#, &format!("{HEADER}{rows}"))]))
}

fn events_with(file: &[u8], sheet: Option<&str>, decimals: Decimals) -> Result<Vec<String>, String> {
    let text = table(file, sheet, MOST, MOST).map_err(|why| why.to_string())?;
    let rows = Rows::open(&text[..], |name| ["client", "amount", "date"].contains(&name))?;
    let mut rows = rows.with_amounts(|name| name == "amount", decimals);
    std::iter::from_fn(|| rows.next_event().transpose()).collect()
}

fn events(file: &[u8]) -> Result<Vec<String>, String> {
    events_with(file, None, Decimals::Known(None))
}

#[test]
fn a_sheet_has_the_events_of_its_csv() {
    for (properties, day) in [("", 45_306), (r#"<workbookPr date1904="1"/>"#, 43_844)] {
        let rows = format!(
            r#"<row r="1"><c r="A1" t="inlineStr"><is><t>Sales; January</t></is></c></row>{HEADER}
            <row r="4"><c r="B4" t="str"><f>A1</f><v>a, "b"</v></c><c s="2"><f>X</f><v>12.499999999999998</v></c>
            <c s="1"><v>{day}</v></c><c r="XFD4" s="1"/></row>
            <row r="900"><c r="B900"><v>1.705314600123E+12</v></c><c t="str"><f>""</f><v></v></c></row>"#
        );
        assert_eq!(
            events(&archive(&parts(properties, &[(r#"name="Sales""#, &rows)]))).unwrap(),
            [
                r#"{"client":"a, \"b\"","amount":"12.50","date":"2024-01-15"}"#,
                r#"{"client":"1705314600123"}"#
            ]
        );
    }
}

#[test]
fn a_number_keeps_its_value_among_decimal_commas() {
    let file = of_rows(
        r#"<row r="4"><c r="C4"><v>1.234</v></c></row><row r="5"><c r="C5" t="str"><v>12,50</v></c></row>"#,
    );
    let comma = Decimals::Known(Some(crate::DecimalSign::Comma));
    assert_eq!(events_with(&file, None, comma).unwrap(), [r#"{"amount":1.234}"#, r#"{"amount":12.5}"#]);
    let configured = events_with(&file, None, Decimals::Configured).unwrap();
    assert_eq!(configured, [r#"{"amount":1.234}"#, r#"{"amount":"12,50"}"#]);
}

#[test]
fn one_of_several_sheets_must_be_named() {
    let rows = format!(r#"{HEADER}<row r="4"><c r="C4"><v>7</v></c></row>"#);
    let mut sheets = vec![
        (r#"name="Empty""#, r#"<row><c s="1"/></row>"#),
        (r#"name="Lists" state="hidden""#, HEADER),
        (r#"name="Sales""#, rows.as_str()),
    ];
    assert_eq!(events(&archive(&parts("", &sheets))).unwrap(), [r#"{"amount":"7"}"#]);
    sheets.push((r#"name="Notes""#, HEADER));
    let file = archive(&parts("", &sheets));
    assert!(events(&file).unwrap_err().ends_with(r#"several sheets with cells: "Sales", "Notes""#));
    let named = |name| events_with(&file, Some(name), Decimals::Unknown);
    assert_eq!(named("sales").unwrap().len(), 1);
    assert_eq!(named("Lists").unwrap().len(), 0);
    assert!(named("Empty").unwrap_err().contains("is empty"));
    assert!(named("May").unwrap_err().contains(r#"no sheet "May", only "Empty", "Lists""#));
}

#[test]
fn a_cell_without_a_usable_value_is_refused_with_its_place() {
    for (cells, why) in [
        (
            r#"<c r="C4" t="e"><f>1/0</f><v>#DIV/0!</v></c>"#,
            r#"cell C4 of sheet "Sales" has the error #DIV/0!"#,
        ),
        (r#"<c r="AA4"><f>1+1</f><v/></c>"#, r#"cell AA4 of sheet "Sales" has a formula that was never"#),
        (r#"<c r="XFD1048576"><v>1</v></c>"#, "cell XFD1048576 of sheet \"Sales\" is outside of the 1024"),
        (r#"<c r="C4"><v>1</v></c><c r="B4"><v>1</v></c>"#, "B4 of sheet \"Sales\" is out of order"),
        (r#"<c r="B4"><v>1</v></c><c r="F4"><v>1</v></c>"#, "line 4 has the value \"1\" in column 6"),
        (r#"<c r="B4" t="s"><v>99</v></c>"#, "the workbook is damaged"),
    ] {
        let found = events(&of_rows(&format!(r#"<row r="4">{cells}</row>"#))).unwrap_err();
        assert!(found.contains(why), "{found}");
    }
}

#[test]
fn the_zero_of_a_formula_counts_only_if_it_was_calculated() {
    let rows = format!(r#"{HEADER}<row r="4"><c r="C4"><f>1+1</f><v>0</v></c></row>"#);
    let with = |properties| events(&archive(&parts(properties, &[(r#"name="Sales""#, &rows)])));
    assert_eq!(with("").unwrap(), [r#"{"amount":"0"}"#]);
    assert!(with(r#"<calcPr fullCalcOnLoad="1"/>"#).unwrap_err().contains("never calculated"));
}

#[test]
fn other_archives_are_named() {
    for (name, why) in [
        ("META-INF/manifest.xml", ".ods"),
        ("xl/workbook.bin", ".xlsb"),
        ("word/document.xml", "not a workbook"),
        ("sales.csv", "extract the file"),
    ] {
        assert!(events(&archive(&[(name.into(), String::new())])).unwrap_err().contains(why), "{name}");
    }
}

#[test]
fn a_small_file_cannot_ask_for_much_memory_or_time() {
    let with = |name: &str, text: String, rows: &str| {
        let mut parts = parts("", &[(r#"name="Sales""#, rows)]);
        parts.retain(|(other, _)| other != name);
        parts.push((name.into(), text));
        archive(&parts)
    };
    let long = "0".repeat(100_000);
    let formats = format!(r#"<numFmts><numFmt numFmtId="9" formatCode = '{long}'/></numFmts>"#);
    let copies = format!(
        "<styleSheet>{formats}<cellXfs>{}</cellXfs></styleSheet>",
        r#"<xf numFmtId="9"/>"#.repeat(99)
    );
    let references = format!("<row>{}</row>", r#"<c t="s"><v>0</v></c>"#.repeat(99));
    let spaces = with("xl/0.xml", " ".repeat(2 * MOST), "");
    for file in [
        spaces.clone(),
        with("xl/styles.xml", copies, HEADER),
        with("xl/sharedStrings.xml", format!("<sst>{}</sst>", "<si/>".repeat(100_000)), HEADER),
        with("xl/sharedStrings.xml", format!("<sst><si><t>{long}</t></si></sst>"), &references),
    ] {
        assert!(file.len() < 10_000);
        assert!(matches!(table(&file, None, MOST, MOST), Err(TooLarge(_))));
    }
    let mut lying = spaces;
    let size = (2 * MOST as u32).to_le_bytes();
    while let Some(at) = lying.windows(4).position(|bytes| bytes == size) {
        lying[at..at + 4].copy_from_slice(&9_u32.to_le_bytes());
    }
    assert!(table(&lying, None, MOST, MOST).is_err());
    let sheets = format!("<workbook>{}</workbook>", r#"<sheet name="a" r:id="s0"/>"#.repeat(500));
    let repeated = events(&with("xl/workbook.xml", sheets, &" ".repeat(500_000))).unwrap_err();
    assert!(repeated.contains("many sheets have the same content"), "{repeated}");
}

#[test]
fn a_damaged_file_is_refused_or_has_the_same_events() {
    let file = of_rows(r#"<row r="4"><c r="C4"><v>7</v></c></row>"#);
    for at in (4..file.len()).step_by(3) {
        assert!(events(&file[..at]).is_err(), "{at}");
        let mut changed = file.clone();
        changed[at] ^= 0x55;
        assert!(events(&changed).is_err() || events(&changed) == events(&file), "{at}");
    }
}
