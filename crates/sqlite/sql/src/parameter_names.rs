//! Finds a statement's parameters, numbered as in SQLite
//! (<https://sqlite.org/lang_expr.html#varparam>).

use sqlrep_lexer::tokens;
use std::collections::BTreeSet;

/// Largest parameter number that SQLite allows (`SQLITE_MAX_VARIABLE_NUMBER`).
const NUMBER_MAX: usize = 32_766;

/// Returns the name of each parameter including its prefix, or `None` for an unnamed parameter.
#[must_use]
pub fn parameter_names(sql: &str) -> Vec<Option<String>> {
    let mut names: Vec<Option<String>> = Vec::new();
    let mut known = BTreeSet::new();
    let mut tokens = tokens(sql).peekable();
    while let Some(token) = tokens.next() {
        let name = match token {
            "?" => {
                let number =
                    tokens.next_if(|next| next.starts_with(|first: char| first.is_ascii_digit()));
                let Some(number) = number.and_then(|digits| digits.parse::<usize>().ok()) else {
                    names.push(None);
                    continue;
                };
                if (1..=NUMBER_MAX).contains(&number) {
                    names.resize(names.len().max(number), None);
                    names[number - 1].get_or_insert_with(|| format!("?{number}"));
                }
                continue;
            }
            ":" | "@" => format!("{token}{}", tokens.next().unwrap_or_default()),
            token if token.starts_with('$') => token.to_owned(),
            _ => continue,
        };
        if known.insert(name.clone()) {
            names.push(Some(name));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn named(sql: &str) -> Vec<String> {
        let names = parameter_names(sql).into_iter();
        names
            .map(|name| name.unwrap_or_else(|| "-".to_owned()))
            .collect()
    }

    #[test]
    fn parameters_are_numbered_as_in_sqlite() {
        for (sql, expected) in [
            ("SELECT ?, ?", vec!["-", "-"]),
            ("SELECT ?2, :a", vec!["-", "?2", ":a"]),
            ("SELECT ?3, ?", vec!["-", "-", "?3", "-"]),
            ("SELECT :b, :a, :b, @a, $a", vec![":b", ":a", "@a", "$a"]),
            ("SELECT '?', \":a\" -- ?\n/* :b */", vec![]),
        ] {
            assert_eq!(named(sql), expected, "{sql}");
        }
        assert!(parameter_names("SELECT ?99999999999999999999999, ?4000000000").len() < 2);
    }

    /// Comparing each name with all earlier ones would not finish.
    #[test]
    fn a_huge_number_of_names_is_counted() {
        let sql = String::from_iter((0..300_000).map(|number| format!(":p{number},")));
        assert_eq!(parameter_names(&sql).len(), 300_000);
    }

    proptest! {
        #[test]
        fn parameter_count_is_bounded_for_arbitrary_sql(sql in "(\\?|[0-9]{1,6}|:|@|\\$|a| |,|'|\\PC){0,16}") {
            prop_assert!(parameter_names(&sql).len() <= NUMBER_MAX + sql.len());
        }
    }
}
