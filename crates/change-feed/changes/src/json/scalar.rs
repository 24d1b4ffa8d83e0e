//! Writes JSON strings and numbers directly into a byte buffer. The output is identical to that of
//! Go's standard library, so clients receive the same bytes as from rqlite.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use std::io::Write;

/// Writes a quoted string. Like Go, it escapes `<`, `>`, `&`, U+2028 and U+2029 for HTML safety.
pub fn string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    escaped(out, text);
    out.push(b'"');
}

/// Writes bytes as a string, replacing each byte of invalid UTF-8 with U+FFFD.
pub fn bytes_as_text(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    unquoted_text(out, bytes);
    out.push(b'"');
}

pub(crate) fn unquoted_text(out: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        escaped(out, chunk.valid());
        for _ in chunk.invalid() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
}

fn escaped(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    let mut from = 0;
    let mut at = 0;
    while at < bytes.len() {
        let length = special(&bytes[at..]);
        if length == 0 {
            at += 1;
            continue;
        }
        out.extend_from_slice(&bytes[from..at]);
        escape(out, &bytes[at..at + length]);
        at += length;
        from = at;
    }
    out.extend_from_slice(&bytes[from..]);
}

/// Returns the length in bytes of the first character if it must be escaped, or else 0.
fn special(bytes: &[u8]) -> usize {
    match bytes[0] {
        0..=0x1f | b'"' | b'\\' | b'<' | b'>' | b'&' => 1,
        0xe2 if matches!(bytes, [0xe2, 0x80, 0xa8 | 0xa9, ..]) => 3,
        _ => 0,
    }
}

fn escape(out: &mut Vec<u8>, character: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    match *character {
        [quoted @ (b'"' | b'\\')] => out.extend_from_slice(&[b'\\', quoted]),
        [b'\n'] => out.extend_from_slice(b"\\n"),
        [b'\r'] => out.extend_from_slice(b"\\r"),
        [b'\t'] => out.extend_from_slice(b"\\t"),
        [8] => out.extend_from_slice(b"\\b"),
        [12] => out.extend_from_slice(b"\\f"),
        [byte] => {
            out.extend_from_slice(b"\\u00");
            out.extend_from_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
        }
        _ => {
            out.extend_from_slice(b"\\u202");
            out.push(HEX[usize::from(character[2] & 15)]);
        }
    }
}

/// Writes an integer.
pub fn integer(out: &mut Vec<u8>, number: impl std::fmt::Display) {
    write!(out, "{number}").expect("writing to a Vec can't fail");
}

/// Writes the shortest representation that parses back to the same number, with an exponent for
/// magnitudes below 1e-6 or at least 1e21.
///
/// JSON has no infinity, so it is written as SQLite writes it: as a literal that overflows to
/// infinity when it is parsed.
pub fn float(out: &mut Vec<u8>, number: f64) {
    let size = number.abs();
    let plain = size == 0.0 || (1e-6..1e21).contains(&size);
    match () {
        () if number.is_infinite() && number > 0.0 => out.extend_from_slice(b"9.0e+999"),
        () if number.is_infinite() => out.extend_from_slice(b"-9.0e+999"),
        () if number.is_nan() => out.extend_from_slice(b"null"),
        () if plain => integer(out, number),
        () if size >= 1.0 => {
            let from = out.len();
            write!(out, "{number:e}").expect("writing to a Vec can't fail");
            if let Some(at) = out[from..].iter().position(|&byte| byte == b'e') {
                out.insert(from + at + 1, b'+');
            }
        }
        () => write!(out, "{number:e}").expect("writing to a Vec can't fail"),
    }
}

/// Writes bytes as a quoted string in standard base64 with padding.
pub fn base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    unquoted_base64(out, bytes);
    out.push(b'"');
}

pub(crate) fn unquoted_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    write!(out, "{}", Base64Display::new(bytes, &STANDARD)).expect("writing to a Vec can't fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn floats_are_formatted_as_in_go() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (17.1, "17.1"),
            (-2.5, "-2.5"),
            (1e20, "100000000000000000000"),
            (1e21, "1e+21"),
            (-1e21, "-1e+21"),
            (1.5e300, "1.5e+300"),
            (0.000001, "0.000001"),
            (0.0000001, "1e-7"),
            (1.5e-9, "1.5e-9"),
            (5e-324, "5e-324"),
            (1.797_693_134_862_315_7e308, "1.7976931348623157e+308"),
            (0.1 + 0.2, "0.30000000000000004"),
            (9007199254740993.0, "9007199254740992"),
            (f64::INFINITY, "9.0e+999"),
            (f64::NEG_INFINITY, "-9.0e+999"),
        ] {
            assert_eq!(written(|out| float(out, number)), text);
        }
    }

    #[test]
    fn strings_are_escaped_as_in_go() {
        let text = "a\"b\\c\n\r\t\u{8}\u{c}\u{1}\u{7f}<>&\u{2028}\u{2029}\u{202a}\u{e4}";
        assert_eq!(
            written(|out| string(out, text)),
            "\"a\\\"b\\\\c\\n\\r\\t\\b\\f\\u0001\u{7f}\\u003c\\u003e\\u0026\\u2028\\u2029\u{202a}\u{e4}\""
        );
        assert_eq!(
            written(|out| bytes_as_text(out, b"a\xff\xe2\x82b")),
            "\"a\\ufffd\\ufffd\\ufffdb\""
        );
    }

    #[test]
    fn blobs_are_base64() {
        for (bytes, text) in [
            (&b""[..], "\"\""),
            (b"f", "\"Zg==\""),
            (b"fo", "\"Zm8=\""),
            (b"foo", "\"Zm9v\""),
            (b"\xde\xad\xbe\xef", "\"3q2+7w==\""),
            (b"\xff\xff\xff", "\"////\""),
        ] {
            assert_eq!(written(|out| base64(out, bytes)), text);
        }
    }

    proptest::proptest! {
        #[test]
        fn strings_and_floats_round_trip(text in ".*", bits in proptest::num::u64::ANY) {
            let line = written(|out| string(out, &text));
            proptest::prop_assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
            let number = f64::from_bits(bits);
            if number.is_finite() {
                let line = written(|out| float(out, number));
                proptest::prop_assert_eq!(line.parse::<f64>().unwrap().to_bits(), bits);
            }
        }
    }
}
