//! Gives the columns of a new table distinct names, as `sqlite3` does.

use std::collections::{BTreeMap, BTreeSet};

/// Replaces an empty name with `?`, and appends the column's number to a repeated name.
pub(super) fn make_distinct(header: &[String]) -> Vec<String> {
    let names = Vec::from_iter(header.iter().map(|it| if it.is_empty() { "?" } else { it }));
    let mut counts = BTreeMap::<String, usize>::new();
    for name in &names {
        *counts.entry(name.to_ascii_lowercase()).or_default() += 1;
    }
    // Zeros precede the numbers if a numbered name would equal another column's name.
    let mut zeros = String::new();
    loop {
        let add_number = |(name, number): (&&str, usize)| match counts[&name.to_ascii_lowercase()] {
            1 => (*name).to_owned(),
            _ => format!("{name}_{zeros}{number}"),
        };
        let numbered = Vec::from_iter(names.iter().zip(1..).map(add_number));
        let distinct = BTreeSet::from_iter(numbered.iter().map(|it| it.to_ascii_lowercase()));
        if distinct.len() == numbered.len() {
            return numbered;
        }
        zeros.push('0');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_numbered_as_in_sqlite3() {
        for (header, expected) in [
            ("a,a,b", "a_1,a_2,b"),
            (",a", "?,a"),
            ("a,,b,", "a,?_2,b,?_4"),
            ("a,A,a_2", "a_01,A_02,a_2"),
            ("a,a,a_1,a_01", "a_001,a_002,a_1,a_01"),
        ] {
            let header = Vec::from_iter(header.split(',').map(str::to_owned));
            assert_eq!(make_distinct(&header).join(","), expected);
        }
    }
}
