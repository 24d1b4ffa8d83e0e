//! Decodes a script, so that the editor that saved it makes no difference to the database.

use super::down;
use super::gaps::{BREAKPOINT, offset};
use sqlrep_lexer::tokens;
use sqlrep_script::Lines;
use std::io::{self, Read};
use std::path::Path;

/// [`Lines`] marks a byte that isn't valid UTF-8 with this character.
const INVALID: char = '\0';

/// Maximum size of a script, which is the default limit for the request that runs it.
const SCRIPT_BYTES_MAX: usize = 128 << 20;

/// Reads a file, but no more of it than [`decode`] needs to reject it.
pub(super) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    if file.metadata()?.len() > SCRIPT_BYTES_MAX as u64 {
        return Err(io::Error::other(too_large(SCRIPT_BYTES_MAX)));
    }

    // A pipe or a device doesn't report its size.
    let mut bytes = Vec::new();
    file.take(SCRIPT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn too_large(bytes_max: usize) -> String {
    format!(
        "the script is larger than {bytes_max} bytes, which is too large for one request; split \
         it, or run it with `sqlrep load`"
    )
}

/// Joins the lines of a file with LF. The limit also applies after decompression.
fn join_lines(file: &[u8], bytes_max: usize) -> Result<String, String> {
    if file.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    let mut text = String::new();
    for line in Lines::new(file).with_line_limit(bytes_max) {
        text += &line.map_err(|error| error.to_string())?;
        if text.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        text.push('\n');
    }
    text.pop();
    Ok(text)
}

/// Returns the text with LF line endings, and with the same line numbers.
pub(super) fn decode(file: &[u8]) -> Result<String, String> {
    let text = join_lines(file, SCRIPT_BYTES_MAX)?;
    if let Some(marker) = down::find(&text) {
        let why = "this section may undo the migration; if it does, remove it from the script, \
                   and if it should run, reword this comment";
        return Err(locate(&text, marker, why));
    }
    reject_ambiguous_line_ending(file)?;
    let (mut clean, mut copied) = (String::new(), 0);
    for token in tokens(&text).chain([&text[text.len()..]]) {
        let start = offset(&text, token);
        let gap = &text[copied..start];
        let mut comments = gap.lines().filter_map(|line| line.split_once("--"));
        if let Some((_, comment)) = comments.find(|(_, comment)| comment.contains('\r')) {
            let why = "a CR doesn't end a comment; save the file with LF or CRLF line endings";
            return Err(locate(&text, comment, why));
        }
        check_token(token).map_err(|why| locate(&text, token, &why))?;
        clean += &gap.replace(BREAKPOINT, ";").replace(INVALID, "%");
        clean += token;
        copied = start + token.len();
    }
    Ok(clean)
}

fn locate(text: &str, part: &str, why: &str) -> String {
    let line = text[..offset(text, part)].matches('\n').count() + 1;
    format!("line {line}: {why}")
}

fn check_token(token: &str) -> Result<(), String> {
    if token.contains(INVALID) {
        return Err("the text isn't valid UTF-8; save the file as UTF-8".to_owned());
    }
    if token.starts_with(['\'', '"', '`', '[']) {
        return Ok(());
    }
    // SQLite would take these characters for part of a name, often without an error.
    let misleads = |it: &char| it.is_whitespace() || "\u{200b}\u{2060}\u{feff}‘’“”".contains(*it);
    token.chars().find(misleads).map_or(Ok(()), |found| {
        Err(format!(
            "U+{:04X} is a typographic space or quote; replace it with a plain one",
            u32::from(found)
        ))
    })
}

/// Unless all lines end with CRLF, a CR in a string may be either data or a line ending.
fn reject_ambiguous_line_ending(file: &[u8]) -> Result<(), String> {
    let Ok(text) = std::str::from_utf8(file) else {
        return Ok(());
    };
    let ambiguous = match text.matches('\n').count() {
        0 => "\r",
        all if all == text.matches("\r\n").count() => return Ok(()),
        _ => "\r\n",
    };
    let why = "this string contains a CR; save the file with only LF or only CRLF line endings, \
               and write char(13) for a CR that is data";
    let found = tokens(text).find(|token| token.contains(ambiguous));
    found.map_or(Ok(()), |token| Err(locate(text, token, why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_endings_make_no_difference() {
        let clean = "-- it’s fine\nINSERT INTO größe VALUES ('“a”\n\u{a0}b');";
        let windows = format!("\u{feff}{}\r\n", clean.replace('\n', "\r\n"));
        let wide = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for file in [clean.as_bytes(), windows.as_bytes(), &wide] {
            assert_eq!(decode(file).unwrap(), clean);
        }
        assert_eq!(decode(b"SELECT 1 -- \xe9").unwrap(), "SELECT 1 -- %E9");
    }

    #[cfg(unix)]
    #[test]
    fn a_large_file_is_rejected_before_it_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(SCRIPT_BYTES_MAX as u64 + 1).unwrap();
        let error = read_file(file.path()).map(drop).unwrap_err();
        assert!(error.to_string().contains("sqlrep load"), "{error}");
    }

    #[test]
    fn an_endless_file_is_rejected() {
        let file = read_file(Path::new("/dev/zero")).unwrap();
        assert!(decode(&file).unwrap_err().contains("sqlrep load"));
    }

    #[test]
    fn the_limit_applies_to_the_decoded_text() {
        let wide = Vec::from_iter("\u{feff}€€€\n€€€".encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(join_lines(&wide, 19).unwrap(), "€€€\n€€€");
        assert!(
            join_lines(&wide, 18)
                .unwrap_err()
                .contains("larger than 18")
        );
    }

    #[test]
    fn a_breakpoint_ends_a_statement() {
        let text = decode(format!("SELECT 1{BREAKPOINT}\nSELECT '{BREAKPOINT}'").as_bytes());
        assert_eq!(text.unwrap(), format!("SELECT 1;\nSELECT '{BREAKPOINT}'"));
    }

    #[test]
    fn text_that_sqlite_would_misread_is_rejected() {
        for (file, error) in [
            (&b"\nSELECT 'caf\xe9'"[..], "line 2: the text isn't"),
            (b"SELECT 1;\n-- a\rSELECT 2;\n", "line 2: a CR doesn't"),
            (b"\nSELECT 'a\r\nb'", "line 2: this string"),
            (b"SELECT 'a\rb';\r", "line 1: this string"),
            ("CREATE TABLE t (a\u{a0}TEXT)".as_bytes(), "U+00A0"),
            ("CREATE TABLE t (a DEFAULT ‘x’)".as_bytes(), "U+2018"),
            (
                b"SELECT 1;\r\n-- migrate:down\r\nEND",
                "line 2: this section",
            ),
            (b"SELECT 1;\n-- +goose Down\nEND", "line 2: this section"),
            (b"SELECT 1;\n-- Down\nEND", "line 2: this section"),
        ] {
            let why = decode(file).unwrap_err();
            assert!(why.contains(error), "{why}");
        }
    }
}
