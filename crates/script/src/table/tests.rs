//! Tests with CSV and TSV files in the forms that common programs export.

use super::*;
use proptest::prelude::*;

fn read(bytes: &[u8]) -> Result<(Vec<String>, Vec<Row>), ScriptError> {
    let mut table = Table::new(bytes)?;
    let rows = table.by_ref().collect::<Result<_, _>>()?;
    Ok((table.header().to_vec(), rows))
}

fn rows(text: &str) -> Vec<Row> {
    read(text.as_bytes()).unwrap().1
}

fn row(line: u64, fields: &[&str], missing: usize) -> Row {
    let fields = fields.iter().map(|field| (*field).to_owned()).collect();
    Row {
        line,
        fields,
        missing,
    }
}

#[test]
fn every_dialect_gives_the_same_table() {
    let expected = [
        row(2, &["1", "Anna", "a,;\t\"b\""], 0),
        row(3, &["2", "Bo", ""], 0),
    ];
    for delimiter in [",", ";", "\t"] {
        let clean = "id|name|note\n1|Anna|\"a,;\t\"\"b\"\"\"\n2|Bo|\n".replace('|', delimiter);
        let blank = format!(
            "{clean}{}\n\n{}\n",
            delimiter.repeat(2),
            delimiter.repeat(2)
        );
        let marked = format!("\u{feff}{clean}");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            clean.trim_end_matches('\n').as_bytes().to_vec(),
            clean.replace('\n', "\r\n").into_bytes(),
            clean.replace('\n', "\r").into_bytes(),
            marked.into_bytes(),
            utf16,
            blank.replace('\n', "\r\n").into_bytes(),
            blank.into_bytes(),
            clean.into_bytes(),
        ] {
            let (header, rows) = read(&bytes).unwrap();
            let shown = String::from_utf8_lossy(&bytes);
            assert_eq!(header, ["id", "name", "note"], "{shown:?}");
            assert_eq!(rows, expected, "{shown:?}");
        }
    }
}

#[test]
fn decimal_comma_is_not_a_delimiter() {
    let mut table = Table::new("a;b\n1,5;2,5\n1,25;3,125\n".as_bytes()).unwrap();
    assert_eq!(table.delimiter(), ';');
    assert_eq!(table.next().unwrap().unwrap().fields, ["1,5", "2,5"]);
    assert_eq!(
        rows("text\n\"a, b\"\nc\n"),
        [row(2, &["a, b"], 0), row(3, &["c"], 0)]
    );
}

#[test]
fn excel_sep_line_is_not_a_row() {
    for first in ["sep=|", "SEP=|", "\"sep=|\""] {
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("{first}{end}a|b{end}1,2|3;4{end}");
            let (header, rows) = read(text.as_bytes()).unwrap();
            assert_eq!(header, ["a", "b"], "{text:?}");
            assert_eq!(rows, [row(3, &["1,2", "3;4"], 0)]);
        }
    }
    assert_eq!(read(b"sep=,x\n1,2\n").unwrap().0, ["sep=", "x"]);
}

#[test]
fn rows_report_their_line_and_missing_fields() {
    let text = "a, b ,c,,\r\n\r\n1,\"x\r\ny\",3,,\r\n2\r\n,,\r\n  \r\n\r\n3,4,5\r\n,,\r\n";
    let expected = [
        row(3, &["1", "x\r\ny", "3"], 0),
        row(5, &["2"], 2),
        row(6, &["", "", ""], 0),
        row(9, &["3", "4", "5"], 0),
    ];
    assert_eq!(rows(text), expected);
    let many = format!("a,b\n{}1,2\n", ",\n".repeat(70_000));
    assert_eq!(rows(&many).len(), 70_001);
    let uneven = format!("a,b,c\n{}", ",\n,,\n".repeat(5_000));
    assert!(rows(&uneven).len() < 10_000);
}

#[test]
fn invalid_table_is_reported_with_its_line() {
    let wide = ",x".repeat(COLUMNS_MAX + 1);
    for (text, line, words) in [
        ("", None, "the file is empty"),
        ("\n,,\n\n", None, "the file is empty"),
        (
            "a,b\n1,2\n1,2,3\n",
            Some(3),
            "3 fields, but the first row names 2",
        ),
        (
            "Report\n\na;b\n1;2\n",
            Some(3),
            "2 fields, but the first row names 1",
        ),
        ("a,b\n1,2\n1,\"2\n3,4\n", Some(3), "a \" is missing"),
        ("a,b\n\"1,2\n3,4\n", Some(2), "a \" is missing"),
        ("a,b\n1,\0\n", Some(2), "NUL"),
        (&wide, Some(1), "columns"),
    ] {
        let error = read(text.as_bytes()).unwrap_err();
        assert_eq!(error.line(), line, "{error}");
        assert!(
            error.to_string().contains(words) && error.is_input(),
            "{error}"
        );
    }
    let endless = format!("a,b\n1,\"{}", "x\n".repeat(ROW_BYTES_MAX / 2));
    let error = read(endless.as_bytes()).unwrap_err();
    assert!(
        matches!(error, ScriptError::TooLong { line: 2, .. }),
        "{error}"
    );
}

#[test]
fn windows_1252_is_detected() {
    let mut table = Table::new(&b"Name;Stra\xdfe\nJ\xf6rg;\x80\n"[..]).unwrap();
    assert_eq!(table.header(), ["Name", "Straße"]);
    assert_eq!(table.next().unwrap().unwrap().fields, ["Jörg", "€"]);
    assert_eq!(table.encoding(), "Windows-1252");
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), text in "[a,;\t\"\r\n=\0é ]{0,60}") {
        for bytes in [&bytes[..], text.as_bytes()] {
            if let Ok(table) = Table::new(bytes) {
                let width = table.header().len();
                for row in table.flatten() {
                    prop_assert_eq!(row.fields.len() + row.missing, width);
                }
            }
        }
    }
}
