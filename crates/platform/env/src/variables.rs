//! Expansion of environment variables in configuration files.

/// Replaces each `$NAME` and `${NAME}` in `text` with the value that `lookup` returns.
///
/// An unset variable expands to the empty string. A `$` that isn't followed by a name is kept.
pub fn expand_variables(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        let braced = after
            .strip_prefix('{')
            .and_then(|text| text.split_once('}'));
        let (name, after) = braced.unwrap_or_else(|| {
            after.split_at(after.find(|c| !is_name_char(c)).unwrap_or(after.len()))
        });
        match name {
            "" => expanded.push('$'),
            name => expanded.push_str(&lookup(name).unwrap_or_default()),
        }
        rest = after;
    }
    expanded + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_braced_variables_are_expanded() {
        let lookup = |name: &str| (name == "KEY_1").then(|| "x".to_owned());
        for (text, expected) in [
            ("a $KEY_1/b ${KEY_1}c", "a x/b xc"),
            ("$NONE, $ and 5$", ", $ and 5$"),
            ("${KEY_1", "${KEY_1"),
        ] {
            assert_eq!(expand_variables(text, lookup), expected, "{text}");
        }
    }
}
