use super::*;

fn events(text: &str) -> Result<Vec<String>, String> {
    let known = ["client", "amount", "date"];
    let mut rows = Rows::open(text.as_bytes(), |name| known.contains(&name.to_lowercase().as_str()))?;
    std::iter::from_fn(|| rows.next_event().transpose()).collect()
}

#[test]
fn separators_and_surrounding_rows_do_not_change_the_events() {
    let expected =
        [r#"{"client":"a, b","amount":"1"}"#, r#"{"client":"c","amount":"2","date":"2024-01-15"}"#];
    for text in [
        "client,amount,date\n\"a, b\",1,\nc,2,2024-01-15\n",
        "client;amount;date\r\na, b;1;\r\nc;2;2024-01-15",
        "client\tamount\tdate\na, b\t1\t\nc\t2\t2024-01-15\n",
        // A title, empty rows, separators after the last column, and an index without a name.
        "\nSales of January\n\n;client;amount;date;;\n0;a, b;1;;;\n;;;;;\n1;c;2;2024-01-15;;\n;;;;;\n",
        "sep=;\nclient;amount;date\na, b;1;\nc;2;2024-01-15\n",
        "\"sep=|\"\r\nclient|amount|date\r\na, b|1|\r\nc|2|2024-01-15\r\n",
    ] {
        assert_eq!(events(text).as_deref(), Ok(&expected.map(str::to_owned)[..]), "{text}");
    }
    assert_eq!(events("client,amount\rx,1\r"), Ok(vec![r#"{"client":"x","amount":"1"}"#.to_owned()]));
    assert_eq!(events("Client\nx\n"), Ok(vec![r#"{"Client":"x"}"#.to_owned()]));
    assert_eq!(events("client,amount\n"), Ok(vec![]));
}

#[test]
fn a_value_in_a_column_without_a_name_is_refused_unless_it_numbers_the_rows() {
    for (text, why) in [
        ("client,type,,date\nU1,buy,12.50,2024-08-01\n", "line 2 has the value \"12.50\" in column 3"),
        (",type,amount\nU1,buy,1\n", "line 2 has the value \"U1\" in column 1"),
        (",client\n1001,a\n", "\"1001\" in column 1"),
        (",client\n0,a\n1,b\n1,c\n", "line 4 has the value \"1\" in column 1"),
    ] {
        let found = events(text).expect_err(text);
        assert!(found.contains(why), "{text}: {found}");
    }
    assert_eq!(events(",client\n0,a\n1,b\n5,c\n").unwrap().len(), 3);
    let sorted = |text: &'static str| {
        let rows = Rows::open(text.as_bytes(), |_| true).unwrap();
        rows.with_amounts(|name| name == "amount", Decimals::Known(None)).decimal_sign()
    };
    assert_eq!(sorted(",client,amount\n7,a,1\n3,b,2\n"), Ok(None));
    assert!(sorted(",client,date\n7,a,1\n3,b,2\n").is_err(), "they may be the amounts");
    assert!(sorted(",client,amount\nx,a,1\n").is_err());
    // Any name is known, so that a title with separators looks like a header.
    let title = "Sales of January,,\nclient,type,amount\nAnn,buy,12.50\n";
    let mut rows = Rows::open(title.as_bytes(), |_| true).unwrap();
    let found = rows.next_event().unwrap_err();
    assert!(found.contains("line 2") && found.contains("the lines above the header"), "{found}");
}

#[test]
fn amounts_have_the_decimal_sign_that_the_table_shows() {
    let open = |text: &'static str, decimals| {
        Rows::open(text.as_bytes(), |name| name == "amount")
            .unwrap()
            .with_amounts(|name| name == "amount", decimals)
    };
    let all = |mut rows: Rows<&'static [u8]>| -> Result<Vec<String>, String> {
        std::iter::from_fn(|| rows.next_event().transpose()).collect()
    };
    let twice = |text| all(open(text, Decimals::Known(open(text, Decimals::Known(None)).decimal_sign()?)));
    assert_eq!(
        twice("amount;note\n1.200;1,5\n12,50;\n3;\n").unwrap(),
        [r#"{"amount":1200,"note":"1,5"}"#, r#"{"amount":12.5}"#, r#"{"amount":3}"#]
    );
    assert_eq!(twice("amount\n1.200\n12.50\n").unwrap(), [r#"{"amount":"1.200"}"#, r#"{"amount":"12.50"}"#]);
    let mixed = twice("amount;note\n12,50;\n12.50;\n").unwrap_err();
    assert!(
        mixed.contains("line 3: 12.50 has a decimal point, but 12,50 in line 2 has a decimal comma"),
        "{mixed}"
    );
    let configured = |text| all(open(text, Decimals::Configured));
    assert_eq!(configured("amount;note\n1.200;\n12,50;\n").unwrap().len(), 2);
    let points = configured("amount;note\n1.200;\n12.50;\n").unwrap_err();
    assert!(points.contains("line 3: 12.50 has a decimal point, but 1.200 in line 2"), "{points}");
    let once = |text| all(open(text, Decimals::Unknown));
    assert_eq!(once("amount;note\n12,50;\n1.200;\n").unwrap(), [r#"{"amount":12.5}"#, r#"{"amount":1200}"#]);
    let late = once("amount;note\n1.200;\n12,50;\n").unwrap_err();
    assert!(late.contains("line 3") && late.contains("1.200 in line 2"), "{late}");
}

#[test]
fn the_separator_follows_from_the_whole_header() {
    // Any name is known, as in a body that is declared as CSV.
    let first = |text: &str| {
        Rows::open(text.as_bytes(), |_| true).and_then(|mut rows| Ok(rows.next_event()?.unwrap_or_default()))
    };
    for (text, event) in [
        ("\"Client\nID\";type;amount\na;b;1\n", r#"{"Client\nID":"a","type":"b","amount":"1"}"#),
        ("type;\"Client\n\nID\"\nb;a\n", r#"{"type":"b","Client\n\nID":"a"}"#),
        ("client;id\na;1\n", r#"{"client":"a","id":"1"}"#),
        ("name,\"a;b;c\"\nx,1\n", r#"{"name":"x","a;b;c":"1"}"#),
        ("sep=,\nname,a;b\nx,1\n", r#"{"name":"x","a;b":"1"}"#),
        ("size 15\";n\nx;1\n", r#"{"size 15\"":"x","n":"1"}"#),
    ] {
        assert_eq!(first(text).as_deref(), Ok(event), "{text}");
    }
    for (text, why) in [
        ("name,a;b\nx,1\n", "can be divided in several ways"),
        ("name,\"a\nx,1\n", "a quote in the header is not closed"),
    ] {
        let found = first(text).expect_err(text);
        assert!(found.contains(why), "{text}: {found}");
    }
    // A name that only looks known if two columns are taken for one.
    let is_field = |name: &str| name.replace(';', "") == "clientid" || name == "client";
    assert_eq!(Rows::open("client;id\n".as_bytes(), is_field).unwrap().names(), ["client", "id"]);
}

#[test]
fn a_total_without_a_mark_is_refused_and_an_incomplete_event_is_not() {
    for (rows, is_total) in [
        ("a;12,50;1\nb;3;1\n;15,50;2\n", true),
        ("a;1.5;\nb;2;\n;3.5;\n", true),
        ("a;1;\nb;2;\n;4;\n", false),
        ("a;1;\n;1;\n", false),
        ("a;0;\nb;0;\n;0;\n", false),
        ("a;1;x\nb;2;\nc;3;\n", false),
        (";1;\n;2;\n;3;\n", false),
    ] {
        let found = events(&format!("client;amount;date\n{rows}"));
        match is_total {
            true => assert!(found.unwrap_err().contains("line 4 looks like a total"), "{rows}"),
            false => assert!(found.is_ok(), "{rows}: {found:?}"),
        }
    }
}

#[test]
fn rows_that_do_not_match_the_header_are_refused_with_their_line() {
    for (text, why) in [
        ("client,amount,date\n\na,1,50,2024-01-15\n", "line 3 has 4 cells, but the header has 3"),
        ("client,amount,date\na,1,2024-01-15\nb,1", "line 3 has 2 cells"),
        ("client,amount,date\r\n\r\na,1,2024-01-15\r\nb,1\r\n", "line 4 has 2 cells"),
        ("Sales\n\nclient,\"amount\n(EUR)\",date\na,1\n", "line 5 has 2 cells"),
        ("client,amount,client\na,1,b\n", "two columns are named \"client\""),
        ("a,1,2024-01-15\nb,2,2024-01-16\n", "\"a,1,2024-01-15\" contains no known field"),
        ("client,1,2024-01-15\n", "no known field"),
        ("hello\n", "or CSV with a header"),
        ("client,amount,date\na,1,2024-01-15\nTotal:,1,\n", "line 3 looks like a total"),
        ("client,amount,date\na,1,\"2024-01-15\nb,2,2024-01-16\n", "a quote that opens in line 2"),
    ] {
        let found = events(text).expect_err(text);
        assert!(found.contains(why), "{text}: {found}");
    }
    let long = format!("client,{}\na,b\n", "x".repeat(300));
    assert!(events(&long).unwrap_err().contains("column 2 is longer"));
    assert!(events(&"x".repeat(100_000)).unwrap_err().contains("or CSV with a header"));
    let names: Vec<String> = (0..100).map(|at| format!("{at:x>200}")).collect();
    let table =
        format!("client,{}\n{}", names.join(","), format!("{}\n", ["a"; 101].join(",")).repeat(1_000));
    let mut rows = Rows::open(table.as_bytes(), |name| name == "client").unwrap().bounded(table.len());
    let refused = std::iter::from_fn(|| rows.next_event().transpose()).find_map(Result::err);
    assert!(refused.is_some_and(|why| why.contains("send fewer at once")));
}

#[test]
fn a_table_may_be_as_wide_as_a_spreadsheet() {
    let header =
        |columns: usize| (1..columns).fold("client".to_owned(), |text, at| text + &format!(",c{at}"));
    assert_eq!(events(&header(MAX_COLUMNS)), Ok(vec![]));
    assert!(events(&header(MAX_COLUMNS + 1)).unwrap_err().contains("16385 columns"));
}
