//! Formats values as SQL literals that read back exactly, also in older SQLite versions and in the
//! SQLite shell.
//!
//! Three problems need workarounds:
//!
//! - The shell reads line by line. It drops a CR before a line feed and stops at a NUL, and editors
//!   and mail programs change line endings too. These three characters are therefore written as
//!   placeholders, which `replace` converts back.
//! - A text value may contain invalid bytes. Such a value is written as a BLOB with a CAST.
//! - Older SQLite versions parse some decimals as a neighbor of the nearest double. In 3.40 this
//!   affects one value in 5000, and more than one in ten near zero. Decimals with 17 digits are
//!   parsed correctly, and so are shorter ones that are not close to halfway between two doubles.

use super::out::Out;
use crate::ScriptError;
use std::io::Write;

/// Below this magnitude, even 17 digits are not always parsed correctly.
const SMALL: f64 = 1e-290;

/// 2^512. Dividing by it is exact.
const SCALE: f64 = 1.340_780_792_994_259_7e154;

/// The largest power of ten that a double represents exactly.
const EXACT_POWER: u64 = 22;

/// All integers up to this value are exactly representable as doubles.
const EXACT_INTEGER: u64 = 1 << 53;

/// Characters that must not appear in a literal, each with its placeholder letter and its code
/// point.
const ESCAPED: [(char, char, u8); 3] = [('\n', 'n', 10), ('\r', 'r', 13), ('\0', '0', 0)];

impl<W: Write> Out<W> {
    pub(super) fn integer(&mut self, value: i64) -> Result<(), ScriptError> {
        self.put(value.to_string().as_bytes())
    }

    pub(super) fn real(&mut self, value: f64) -> Result<(), ScriptError> {
        self.put(real(value).as_bytes())
    }

    pub(super) fn blob(&mut self, bytes: &[u8]) -> Result<(), ScriptError> {
        const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
        self.put(b"X'")?;
        let mut digits = [0; 1024];
        for part in bytes.chunks(digits.len() / 2) {
            for (two, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(part) {
                two[0] = DIGITS[usize::from(byte >> 4)];
                two[1] = DIGITS[usize::from(byte & 15)];
            }
            self.put(&digits[..2 * part.len()])?;
        }
        self.put(b"'")
    }

    /// Writes a text value from a UTF-8 database.
    pub(super) fn text(&mut self, bytes: &[u8]) -> Result<(), ScriptError> {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.characters(text),
            Err(_) => self.cast(bytes),
        }
    }

    /// Writes a text value from a UTF-16 database.
    pub(super) fn wide_text(&mut self, bytes: &[u8], order: ByteOrder) -> Result<(), ScriptError> {
        let units = bytes.as_chunks().0.iter().map(|&two| match order {
            ByteOrder::Little => u16::from_le_bytes(two),
            ByteOrder::Big => u16::from_be_bytes(two),
        });
        match char::decode_utf16(units).collect::<Result<String, _>>() {
            Ok(text) => self.characters(&text),
            Err(_) => self.cast(bytes),
        }
    }

    /// Writes invalid text as a CAST. It reads back correctly only in a database with the same
    /// encoding, and no other database could hold it.
    fn cast(&mut self, bytes: &[u8]) -> Result<(), ScriptError> {
        self.put(b"CAST(")?;
        self.blob(bytes)?;
        self.put(b" AS TEXT)")
    }

    fn characters(&mut self, text: &str) -> Result<(), ScriptError> {
        let needs_escape = |byte: &u8| matches!(byte, 0 | b'\n' | b'\r');
        if !text.as_bytes().iter().any(needs_escape) {
            return self.quoted(text);
        }
        let escaped = ESCAPED.iter().filter(|(letter, ..)| text.contains(*letter));
        let placeholders: Vec<_> = escaped
            .map(|(letter, short, code)| (letter, placeholder(text, *short), code))
            .collect();
        let mut shown = text.to_owned();
        for (letter, placeholder, _) in &placeholders {
            shown = shown.replace(**letter, placeholder);
        }
        placeholders
            .iter()
            .try_for_each(|_| self.put(b"replace("))?;
        self.quoted(&shown)?;
        for (_, placeholder, code) in &placeholders {
            self.put(format!(",'{placeholder}',char({code}))").as_bytes())?;
        }
        Ok(())
    }

    /// Writes a string literal. `text` must not contain CR, LF or NUL.
    pub(super) fn quoted(&mut self, text: &str) -> Result<(), ScriptError> {
        self.put(b"'")?;
        for part in text.split_inclusive('\'') {
            self.put(part.as_bytes())?;
            if part.ends_with('\'') {
                self.put(b"'")?;
            }
        }
        self.put(b"'")
    }
}

/// The byte order of UTF-16 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ByteOrder {
    Little,
    Big,
}

/// Returns a placeholder for an escaped character, chosen so that the placeholder does not already
/// occur in `text`.
fn placeholder(text: &str, short: char) -> String {
    let plain = format!("\\{short}");
    let mut numbered = (1..).map(|number| format!("{plain}{number}_"));
    match text.contains(&plain) {
        false => plain,
        true => numbered
            .find(|placeholder| !text.contains(placeholder))
            .unwrap_or_default(),
    }
}

fn real(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "9e999" } else { "-9e999" }.to_owned();
    }
    let short = format!("{value:?}");
    if is_safe(value, &short) {
        short
    } else if value.abs() < SMALL {
        format!("{:.16e}/{SCALE:.16e}", value * SCALE)
    } else {
        format!("{value:.16e}")
    }
}

/// Whether `decimal` is far enough from the midpoint between `value` and the adjacent double that a
/// parser's rounding error cannot change the result.
fn is_safe(value: f64, decimal: &str) -> bool {
    if value.fract() == 0.0 && value.abs() < 1e15 {
        return true;
    }
    let (mantissa, power) = decimal.split_once('e').unwrap_or((decimal, "0"));
    let (_, decimals) = mantissa.split_once('.').unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit);
    let digits = digits.fold(0_u64, |all, digit| {
        all.saturating_mul(10)
            .saturating_add(u64::from(digit - b'0'))
    });
    let power = power
        .parse::<i64>()
        .unwrap_or(i64::MAX)
        .saturating_sub_unsigned(decimals.len() as u64);
    if power.unsigned_abs() > EXACT_POWER || digits > EXACT_INTEGER {
        return false;
    }
    let scale = (0..power.unsigned_abs()).fold(1.0, |scale, _| scale * 10.0);
    let (value, digits) = (value.abs(), digits as f64);
    let half = (value - value.next_down()) / 2.0;
    match power < 0 {
        true => value.mul_add(scale, -digits).abs() < 0.99 * half * scale,
        false => digits.mul_add(scale, -value).abs() < 0.99 * half,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rusqlite::types::Value;

    fn written(write: impl FnOnce(&mut Out<&mut Vec<u8>>) -> Result<(), ScriptError>) -> String {
        let mut bytes = Vec::new();
        let mut out = Out::new(&mut bytes);
        write(&mut out).unwrap();
        out.finish().unwrap();
        String::from_utf8(bytes).unwrap()
    }

    fn read(sqlite: &rusqlite::Connection, literal: &str) -> Value {
        let sql = format!("SELECT {literal}");
        sqlite.query_row(&sql, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn common_values_are_formatted_naturally() {
        for (value, expected) in [
            (0.0, "0.0"),
            (-1.5, "-1.5"),
            (19.99, "19.99"),
            (-0.0, "-0.0"),
            (123_456_789_012_345.0, "123456789012345.0"),
            (1e20, "1e20"),
            (1.5e-7, "1.5e-7"),
            (f64::INFINITY, "9e999"),
            (f64::NEG_INFINITY, "-9e999"),
            (0.1 + 0.2, "3.0000000000000004e-1"),
            // SQLite 3.40 reads 0.765847 as the next double.
            (0.765847, "7.6584700000000006e-1"),
        ] {
            assert_eq!(real(value), expected);
        }
        let text = |text: &str| written(|out| out.text(text.as_bytes()));
        assert_eq!(text("it's"), "'it''s'");
        assert_eq!(text("a\nb"), r"replace('a\nb','\n',char(10))");
        assert_eq!(text("\\n\n"), r"replace('\n\n1_','\n1_',char(10))");
        assert_eq!(written(|out| out.text(b"\xff")), "CAST(X'FF' AS TEXT)");
        assert_eq!(written(|out| out.blob(b"\x01\xab")), "X'01AB'");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn every_double_round_trips(bits in any::<u64>(), digits in 0_u32..1_000_000_000, decimals in 0..12) {
            let sqlite = rusqlite::Connection::open_in_memory().unwrap();
            let small = f64::from_bits(bits & 0x801f_ffff_ffff_ffff);
            let short = f64::from(digits) / 10_f64.powi(decimals);
            for value in [f64::from_bits(bits), small, short] {
                if !value.is_nan() {
                    let Value::Real(back) = read(&sqlite, &real(value)) else { panic!("{value}") };
                    prop_assert_eq!(back.to_bits(), value.to_bits(), "{}", real(value));
                }
            }
        }

        #[test]
        fn every_text_round_trips(text in "[\\\\nr0'1_\n\r\0é]{0,12}") {
            let sqlite = rusqlite::Connection::open_in_memory().unwrap();
            let literal = written(|out| out.text(text.as_bytes()));
            prop_assert!(!literal.contains(['\n', '\r', '\0']));
            prop_assert_eq!(read(&sqlite, &literal), Value::Text(text));
        }
    }
}
