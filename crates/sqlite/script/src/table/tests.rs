//! Tests with CSV and TSV files in the forms that common programs export.

use super::*;
use crate::text::tests::Slow;
use proptest::prelude::*;

fn read(bytes: &[u8]) -> Result<(Vec<String>, Vec<Row>), ScriptError> {
    read_with(bytes, TableOptions::default())
}

fn read_with(
    input: impl Read,
    options: TableOptions,
) -> Result<(Vec<String>, Vec<Row>), ScriptError> {
    let mut table = Table::with_options(input, options)?;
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
    for delimiter in [",", ";", "\t", "|"] {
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
        ("Report\n\na;b\n1;2\n", None, "could be ',' or ';'"),
        ("Report, 2024\na|b\n1|2\n", None, "could be ',' or '|'"),
        ("a,red;blue\nb,tan;gray\n", None, "could be ',' or ';'"),
        ("a\tb\n\"Slow\" Train\t1\n", Some(2), "text after its"),
        ("a\tb\n\"Slow\t1\nA 12\" disk\t2", Some(2), "text after its"),
        ("a,b\n\"1\n\",\"x\\\"y\"\n", Some(3), "text after its"),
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
fn a_delimiter_inside_values_is_not_ambiguous() {
    for (text, fields) in [
        ("id,colors\n1,red;blue\n", ["1", "red;blue"]),
        ("name;price, net\nTea;2\nRum;1,5\n", ["Tea", "2"]),
        ("\"a;b\",c\n\"1;2\",3\n", ["1;2", "3"]),
        ("a,\"b;c\"\n1,\"2;3\"\n", ["1", "2;3"]),
    ] {
        assert_eq!(rows(text)[0].fields, fields, "{text:?}");
    }
}

#[test]
fn any_delimiter_can_be_chosen() {
    for delimiter in [',', ':', ' ', '\x1f', '¦'] {
        let options = TableOptions {
            delimiter: Some(delimiter),
            ..TableOptions::default()
        };
        let text = format!("sep=;\na{delimiter}b;c\n1{delimiter}2;3\n");
        let (header, rows) = read_with(text.as_bytes(), options).unwrap();
        assert_eq!(header, ["a", "b;c"]);
        assert_eq!(rows, [row(3, &["1", "2;3"], 0)]);
    }
}

#[test]
fn quotes_can_be_ordinary_characters() {
    let options = TableOptions {
        no_quotes: true,
        ..TableOptions::default()
    };
    let (_, rows) = read_with(&b"a\tb\n\"Slow\t1\n\"A\" 12\"\t2"[..], options).unwrap();
    let expected = [row(2, &["\"Slow", "1"], 0), row(3, &["\"A\" 12\"", "2"], 0)];
    assert_eq!(rows, expected);
}

#[test]
fn skipped_lines_may_contain_anything() {
    let options = TableOptions {
        skip_lines: 1,
        ..TableOptions::default()
    };
    for title in ["\"Best\" songs, 2024", "\"Open", "x;\"two\nlines\""] {
        let text = format!("{title}\na;b\n1;2\n");
        let (header, rows) = read_with(text.as_bytes(), options).unwrap();
        assert_eq!(header, ["a", "b"], "{title}");
        assert_eq!(rows.len(), 1, "{title}");
    }
}

#[test]
fn a_single_column_keeps_its_empty_values() {
    let values = |table: Table<&[u8]>| -> Vec<String> {
        table.flat_map(|row| row.unwrap().fields).collect()
    };
    let text = &b"\r\nred\r\n\r\n \r\nblue\r\n\"\"\r\n\r\n"[..];
    assert_eq!(values(Table::new(text).unwrap()), ["", " ", "blue", "", ""]);
    let mut table = Table::new(text).unwrap();
    assert!(table.treat_header_as_data(1));
    assert_eq!(values(table), ["", "red", "", " ", "blue", "", ""]);
}

#[test]
fn a_last_column_with_values_needs_no_name() {
    let (header, rows) = read(b"a,,\n1,,\n2,x,\n").unwrap();
    assert_eq!(header, ["a", ""]);
    assert_eq!(rows, [row(2, &["1", ""], 0), row(3, &["2", "x"], 0)]);
}

#[test]
fn an_extra_empty_field_is_ignored_only_if_all_rows_have_it() {
    let expected = [row(2, &["1", "2"], 0), row(4, &["3", ""], 0)];
    assert_eq!(rows("a,b\n1,2,\n \n3,,\n,,,,\n"), expected);
    for text in [
        "id,name,note\n1,Bo,\n2,Smith, Ann,\n",
        "id,name,note\n1,Bo,,\n2,Smith, Ann,,\n",
        "greeting\nHello\nDear Ann,\n",
        "mark\n.\n,\n",
    ] {
        let error = read(text.as_bytes()).expect_err(text);
        assert!(
            matches!(error, ScriptError::Fields { line: 3, .. }),
            "{error}"
        );
    }
}

#[test]
fn rows_may_span_reads() {
    let text = format!("a,b\r\n{}", "\"é\"\"\r\n\",\"\"\r\n".repeat(25_000));
    for step in [7, 1 << 16] {
        let input = Slow(text.as_bytes(), step);
        let (_, rows) = read_with(input, TableOptions::default()).unwrap();
        let expected = (1..=25_000).map(|number| row(2 * number, &["é\"\r\n", ""], 0));
        assert!(rows.into_iter().eq(expected), "{step}");
    }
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
