//! Reads small text files in UTF-8, or in UTF-16 with a byte-order mark.

use crate::AccessError;
use std::io::Read;
use std::path::Path;

/// Size limit for certificate, key and users files, far above their normal size.
const BYTES_MAX: u64 = 16 << 20;

pub(crate) fn read(path: &Path) -> Result<String, AccessError> {
    read_text(path, BYTES_MAX)
}

/// Reads a text file of at most `bytes_max` bytes and removes its byte-order mark.
///
/// # Errors
///
/// Fails if the file can't be read, is too large, or is not valid UTF-8 or UTF-16.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String, AccessError> {
    let failed = |source| AccessError::File {
        path: path.to_owned(),
        source,
    };
    let file = std::fs::File::open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(bytes_max + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    let content = |what: String| AccessError::Content {
        path: path.to_owned(),
        what,
    };
    if bytes.len() as u64 > bytes_max {
        let mib = bytes_max >> 20;
        return Err(content(format!("the file is larger than {mib} MiB")));
    }
    decode_text(&bytes)
        .map_err(|_| content("the file is not valid UTF-8 or UTF-16 text".to_owned()))
}

/// Decodes a file without its byte-order mark. The error is the text with its invalid sequences
/// replaced. Internal to sqlrep.
pub fn decode_text(bytes: &[u8]) -> Result<String, String> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (text, _, true) => Err(text.into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16() {
        let wide = |mark: [u8; 2], unit: fn(u16) -> [u8; 2]| {
            let units = "é\r\n".encode_utf16().flat_map(unit);
            mark.into_iter().chain(units).collect::<Vec<u8>>()
        };
        for bytes in [
            "é\r\n".as_bytes().to_vec(),
            "\u{feff}é\r\n".as_bytes().to_vec(),
            wide([0xff, 0xfe], u16::to_le_bytes),
            wide([0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(decode_text(&bytes).as_deref(), Ok("é\r\n"));
        }
        assert_eq!(decode_text(&[0xff, 0xfe, 1]).unwrap_err(), "\u{fffd}");
        assert_eq!(decode_text(b"a\xc3").unwrap_err(), "a\u{fffd}");
    }
}
