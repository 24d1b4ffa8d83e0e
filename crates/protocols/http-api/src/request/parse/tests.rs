//! Tests of the parser for request bodies.

use super::*;
use Parameter::{Named, Positional};

fn parsed(body: &str) -> Vec<Statement> {
    statements(body.as_bytes(), 1000).unwrap()
}

fn values(body: &str) -> Vec<Value> {
    let of = |parameter| match parameter {
        Positional(value) | Named(_, value) => value,
    };
    parsed(body)
        .remove(0)
        .parameters
        .into_iter()
        .map(of)
        .collect()
}

fn error_message(body: &str) -> String {
    statements(body.as_bytes(), 1000).unwrap_err().to_string()
}

#[test]
fn scan_stops_at_the_first_special_byte_in_any_position() {
    let ends = |byte: &u8| matches!(byte, 0..0x20 | b'"' | b'\\');
    for around in [b' ', b'#', b']', 0x80, 0xff, b'"'] {
        for (byte, at) in (0..=255).flat_map(|byte| (0..19).map(move |at| (byte, at))) {
            let mut bytes = [around; 19];
            bytes[at] = byte;
            let expected = bytes.iter().position(ends).unwrap_or(bytes.len());
            assert_eq!(
                Reader::new(&bytes, 0).take_plain_bytes().len(),
                expected,
                "{bytes:?}"
            );
        }
    }
}

#[test]
fn statement_forms_can_be_mixed_and_trailing_bytes_are_ignored() {
    let found = parsed(" [ \"A\" , [\"B\", 1, {\"n\":2,\"m\":3}, \"x\"], [\"C\"] ] trailing");
    let parameters = vec![
        Positional(Value::Integer(1)),
        Named("m".into(), Value::Integer(3)),
        Named("n".into(), Value::Integer(2)),
        Positional(Value::Text("x".into())),
    ];
    let b = Statement {
        sql: "B".into(),
        parameters,
    };
    assert_eq!(found, [Statement::text("A"), b, Statement::text("C")]);
}

#[test]
fn values_keep_their_storage_class() {
    use Value::{Blob, Integer, Null, Real, Text};
    assert_eq!(
        values(
            r#"[["s",null,true,false,7,-9223372036854775808,9223372036854775808,1.0,1e3,-0,"X'0aFF'"," x'' ","x'0'","x'zz'",[],[0,255]]]"#
        ),
        [
            Null,
            Integer(1),
            Integer(0),
            Integer(7),
            Integer(i64::MIN),
            Real(9223372036854775808.0),
            Real(1.0),
            Real(1000.0),
            Integer(0),
            Blob(vec![10, 255]),
            Blob(vec![]),
            Text("x'0'".into()),
            Text("x'zz'".into()),
            Blob(vec![]),
            Blob(vec![0, 255]),
        ]
    );
}

#[test]
fn every_byte_is_read_from_an_array_and_from_hexadecimal_digits() {
    let bytes: Vec<u8> = (0..=255).chain([7]).collect();
    let array = serde_json::to_string(&bytes).unwrap();
    let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
    let digits = Vec::from_iter(digits).concat();
    for value in [
        array.replace(',', ", "),
        array.replace(',', " ,\n"),
        array,
        format!("\"x'{}'\"", digits.to_uppercase()),
        format!("\"x'{digits}'\""),
    ] {
        let found = values(&format!("[[\"s\",{value}]]"));
        assert_eq!(found, [Value::Blob(bytes.clone())], "{value}");
    }
}

#[test]
fn a_bad_element_is_rejected_anywhere_in_a_byte_array() {
    for element in ["256", "299", "300", "1000", "-1", "1.5"] {
        let message = error_message(&format!("[[\"s\",[1,{element},2]]]"));
        assert!(message.starts_with("unsupported type"), "{message}");
    }
    for array in ["[1,]", "[1,01,2]", "[1,,2]", "[1, "] {
        let body = format!("[[\"s\",{array}]]");
        assert_eq!(error_message(&body), "invalid JSON body", "{array}");
    }
}

#[test]
fn strings_are_decoded_as_go_does() {
    let text = |body: &[u8]| statements(body, 10).unwrap().remove(0).sql;
    assert_eq!(
        text(br#"["\"\\\/\b\f\n\r\t\u00e4"]"#),
        "\"\\/\u{8}\u{c}\n\r\t\u{e4}"
    );
    assert_eq!(text(br#"["\ud83d\ude00"]"#), "\u{1f600}");
    assert_eq!(
        text(br#"["\ud83dx\ude00\ud83d\u0041"]"#),
        "\u{fffd}x\u{fffd}\u{fffd}A"
    );
    assert_eq!(text(b"[\"a\xff\xe2\x82b\"]"), "a\u{fffd}\u{fffd}\u{fffd}b");
}

#[test]
fn errors_use_rqlite_messages() {
    for body in [
        "",
        " ",
        "[",
        "[\"a\"",
        "[\"a\",]",
        "{]",
        "nul",
        "[\"a\"}",
        "[5, ]",
        "[[\"a\", 01]]",
        "[[\"a\", +1]]",
        "[[\"a\", .5]]",
        "[[\"a\", 1.]]",
        "[\"\u{1}\"]",
        "[\"\\x\"]",
        "[{},",
        "[[\"s\",{\"a\":{}]]",
        "[[\"s\", tru]]",
    ] {
        assert_eq!(error_message(body), "invalid JSON body", "{body}");
    }
    for body in [
        "{}",
        "5",
        "null",
        "\"a\"",
        "[5]",
        "[null]",
        "[[]]",
        "[[5]]",
        "[{}]",
        "[[\"a\"],{\"b\":[1,{\"c\":null}]}]",
    ] {
        assert_eq!(error_message(body), "invalid request", "{body}");
    }
    assert_eq!(error_message("[]"), "no statements");
    assert_eq!(error_message("[[\"s\",1e400]]"), "invalid number 1e400");
    for body in [
        "[[\"s\",[256]]]",
        "[[\"s\",[-1]]]",
        "[[\"s\",[1.5]]]",
        "[[\"s\",[\"a\"]]]",
        "[[\"s\",{\"a\":{}}]]",
    ] {
        assert!(
            error_message(body).starts_with("unsupported type"),
            "{body}"
        );
    }
}

#[test]
fn items_and_depth_are_limited() {
    let many = format!("[{}\"x\"]", "\"x\",".repeat(1000));
    assert_eq!(
        error_message(&many),
        "the request has more than 1000 statements and parameters"
    );
    let parameters = format!("[[\"x\"{}]]", ",1".repeat(1000));
    assert_eq!(
        error_message(&parameters),
        "the request has more than 1000 statements and parameters"
    );
    let fits = format!("[{}]", "[".repeat(9_000) + &"]".repeat(9_000));
    assert_eq!(error_message(&fits), "invalid request");
    let deep = format!("[{}]", "[".repeat(100_000) + &"]".repeat(100_000));
    assert_eq!(error_message(&deep), "invalid JSON body");
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(body in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
        let _outcome = statements(&body, 50);
    }

    #[test]
    fn syntax_errors_agree_with_a_strict_parser(
        pieces in proptest::collection::vec(proptest::sample::select(vec![
            "[", "]", "{", "}", ",", ":", "\"a\"", "1", "-", ".5", "e3", "null", "true", " ", "\"\\u00e4\"", "[\"s\",",
        ]), 0..12)
    ) {
        let body = pieces.concat();
        let strict = serde_json::from_str::<serde_json::Value>(&body);
        match statements(body.as_bytes(), 50) {
            // This parser ignores trailing bytes, so the results are comparable only if the
            // strict parser succeeds.
            Err(api_error) if api_error.to_string() == "invalid JSON body" => proptest::prop_assert!(strict.is_err(), "{}", body),
            Ok(found) if strict.is_ok() => proptest::prop_assert_eq!(strict.unwrap().as_array().map(Vec::len), Some(found.len())),
            _ => {}
        }
    }
}
