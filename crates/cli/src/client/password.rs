//! Reads a password without echo. A password is never accepted as an argument, because other users
//! of the host can read command lines.

use std::io;
use std::io::{BufRead, IsTerminal};

/// Prompts for a password on a terminal, or otherwise reads one line from standard input.
pub(crate) fn read_password(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    read_first_line(io::stdin().lock())
}

fn read_first_line(mut input: impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    // In UTF-16, that byte can be part of a character.
    if std::str::from_utf8(&bytes).is_err() {
        input.read_to_end(&mut bytes)?;
    }
    let text = sqlrep_access::decode_text(&bytes);
    let text = text.map_err(|_| io::Error::other("the password isn't valid UTF-8"))?;
    let line = text.lines().next().unwrap_or_default();
    Ok(line.trim_end_matches('\r').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_decoded_like_a_file() {
        let marked = "\u{feff}上é\r\nrest";
        let wide = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in ["上é".as_bytes(), marked.as_bytes(), &wide] {
            assert_eq!(read_first_line(bytes).unwrap(), "上é");
        }
        assert!(read_first_line(&b"caf\xe9\n"[..]).is_err());
    }
}
