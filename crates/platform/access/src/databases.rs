//! Patterns for the names of databases.

/// The database that every cluster has, and the only one for which credentials are valid unless
/// they name others.
pub(crate) const DEFAULT_DATABASE: &str = sqlrep_env::DatabaseId::DEFAULT_NAME;

/// Returns whether `name` matches one of `patterns`, in which `*` stands for any text.
#[must_use]
pub fn matches_any(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, others)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, end) = others.rsplit_once('*').unwrap_or(("", others));
    let rest = name
        .strip_prefix(start)
        .and_then(|rest| rest.strip_suffix(end));
    let skip = |rest: &'_ str, part: &str| rest.find(part).map(|at| at + part.len());
    let consume = |rest| {
        middle
            .split('*')
            .try_fold(rest, |rest: &str, part| Some(&rest[skip(rest, part)?..]))
    };
    rest.and_then(consume).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_asterisk_is_special() {
        for (pattern, name, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("a", "A", false),
            ("*", "é/x", true),
            ("t-*", "t-", true),
            ("t-*", "at-1", false),
            ("a*a", "a", false),
            ("*.db", "x.db", true),
            ("*.db", "xxdb", false),
            ("a*b*c*d", "a-b-c-d", true),
            ("a*b*c*d", "a-c-b-d", false),
            ("a?", "ab", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }
}
