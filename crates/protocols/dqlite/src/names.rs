//! Database names, and how they are written in the setting `default_aliases`.

/// Maximum length of a database name.
pub(crate) const BYTES_MAX: usize = 512;

/// Returns the entry that stands for `name` in the list of aliases. A name that the list can't hold
/// is quoted, and no two names have the same entry.
pub(crate) fn alias_of(name: &str) -> String {
    let is_special = |character: char| character == ',' || character.is_control();
    if !name.is_empty()
        && name.trim() == name
        && !name.starts_with('"')
        && !name.contains(is_special)
    {
        return name.to_owned();
    }
    let escaped = name.escape_default().to_string();
    format!("\"{}\"", escaped.replace(',', "\\x2c"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_the_list_cannot_hold_is_quoted() {
        for (name, alias) in [
            ("/var/my é.db", "/var/my é.db"),
            ("", r#""""#),
            (r#""""#, r#""\"\"""#),
            (" a", r#"" a""#),
            ("a,b\n", r#""a\x2cb\n""#),
        ] {
            assert_eq!(alias_of(name), alias);
        }
    }
}
