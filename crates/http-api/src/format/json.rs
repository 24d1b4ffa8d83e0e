//! Writes JSON directly into a byte buffer. The output is identical to that of Go's standard
//! library, so clients receive the same bytes as from rqlite.

pub(crate) use sqlrep_changes::json::{base64, bytes_as_text, float, integer, string};

/// Writes bytes as an array of numbers, such as `[1,2,3]`.
pub(crate) fn byte_array(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'[');
    for (at, byte) in bytes.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        integer(out, byte);
    }
    out.push(b']');
}

/// Pretty-prints compact JSON with four spaces per level. Empty arrays and objects stay on one
/// line.
pub(crate) fn indented(compact: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(compact.len() * 2);
    let mut depth = 0;
    let (mut quoted, mut escaped) = (false, false);
    for (at, &byte) in compact.iter().enumerate() {
        let before = at.checked_sub(1).map(|at| compact[at]);
        match byte {
            _ if quoted => {
                quoted = byte != b'"' || escaped;
                escaped = byte == b'\\' && !escaped;
                out.push(byte);
                continue;
            }
            b'}' | b']' => {
                depth -= 1;
                if before != Some(byte - 2) {
                    line(&mut out, depth);
                }
            }
            _ if matches!(before, Some(b'{' | b'[')) => line(&mut out, depth),
            _ => {}
        }
        out.push(byte);
        match byte {
            b'"' => quoted = true,
            b'{' | b'[' => depth += 1,
            b',' => line(&mut out, depth),
            b':' => out.push(b' '),
            _ => {}
        }
    }
    out
}

fn line(out: &mut Vec<u8>, depth: usize) {
    out.push(b'\n');
    out.resize(out.len() + 4 * depth, b' ');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blobs_can_be_written_as_numbers() {
        let mut out = Vec::new();
        byte_array(&mut out, &[222, 0]);
        assert_eq!(out, b"[222,0]");
    }

    #[test]
    fn pretty_printing_indents_by_four_spaces() {
        let compact = br#"{"results":[{"a":"x,{\"[:","b":[]},{}],"n":[1,2]}"#;
        let pretty = "{\n    \"results\": [\n        {\n            \"a\": \"x,{\\\"[:\",\n            \"b\": []\n        },\n        {}\n    ],\n    \"n\": [\n        1,\n        2\n    ]\n}";
        assert_eq!(String::from_utf8(indented(compact)).unwrap(), pretty);
    }
}
