//! Writes JSON directly into a byte buffer. The output is identical to that of Go's standard
//! library, so clients receive the same bytes as from rqlite.

pub(crate) use sqlrep_changes::json::{base64, bytes_as_text, float, integer, string};

/// The digits of each byte, followed by a comma, and the length of that text.
const ELEMENTS: [([u8; 4], u8); 256] = {
    let mut elements = [([0; 4], 0); 256];
    let mut byte = 0_u8;
    loop {
        let [hundreds, tens, ones] = [b'0' + byte / 100, b'0' + byte / 10 % 10, b'0' + byte % 10];
        elements[byte as usize] = match byte {
            0..10 => ([ones, b',', 0, 0], 2),
            10..100 => ([tens, ones, b',', 0], 3),
            100.. => ([hundreds, tens, ones, b','], 4),
        };
        if byte == u8::MAX {
            break elements;
        }
        byte += 1;
    }
};

/// Writes bytes as an array of numbers, such as `[1,2,3]`.
pub(crate) fn byte_array(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'[');
    for byte in bytes {
        // A copy of fixed size needs neither a call nor a branch.
        let (text, length) = ELEMENTS[usize::from(*byte)];
        let end = out.len() + usize::from(length);
        out.extend_from_slice(&text);
        out.truncate(end);
    }
    if !bytes.is_empty() {
        out.pop();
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
        for bytes in [vec![], vec![222, 0], (0..=255).collect()] {
            let mut out = Vec::new();
            byte_array(&mut out, &bytes);
            assert_eq!(out, serde_json::to_vec(&bytes).unwrap());
        }
    }

    #[test]
    fn pretty_printing_indents_by_four_spaces() {
        let compact = br#"{"results":[{"a":"x,{\"[:","b":[]},{}],"n":[1,2]}"#;
        let pretty = "{\n    \"results\": [\n        {\n            \"a\": \"x,{\\\"[:\",\n            \"b\": []\n        },\n        {}\n    ],\n    \"n\": [\n        1,\n        2\n    ]\n}";
        assert_eq!(String::from_utf8(indented(compact)).unwrap(), pretty);
    }
}
