//! Draws the result of EXPLAIN QUERY PLAN as a tree, as SQLite's shell does.

use super::format::Rows;
use crate::output::terminal::escape_control;
use rusqlite::types::Value;
use sqlrep_lexer::tokens;
use std::collections::BTreeMap;

/// Returns the tree, or `None` if `rows` are not the plan of a statement.
pub(super) fn tree(sql: &str, rows: &Rows) -> Option<String> {
    let mut words = tokens(sql);
    let mut is_next = |word: &str| words.next().is_some_and(|it| it.eq_ignore_ascii_case(word));
    if !is_next("EXPLAIN") || !is_next("QUERY") {
        return None;
    }
    let steps = rows.values.iter().map(|row| match &row[..] {
        [
            Value::Integer(id),
            Value::Integer(parent),
            _,
            Value::Text(detail),
        ] => Some((*id, *parent, detail)),
        _ => None,
    });
    let steps = steps.collect::<Option<Vec<_>>>()?;
    let last_children = BTreeMap::from_iter(steps.iter().map(|(id, parent, _)| (*parent, *id)));
    // SQLite lists each step after its parent.
    let (mut text, mut indents) = ("QUERY PLAN\n".to_owned(), BTreeMap::<i64, String>::new());
    for (id, parent, detail) in steps {
        let indent = indents.get(&parent).cloned().unwrap_or_default();
        let (branch, below) = match last_children[&parent] == id {
            true => ("`--", "   "),
            false => ("|--", "|  "),
        };
        text += &format!("{indent}{branch}{}\n", escape_control(detail));
        indents.insert(id, indent + below);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_drawn_below_their_parents() {
        let step = |(id, parent, detail): (i64, i64, &str)| {
            vec![id.into(), parent.into(), 0.into(), detail.to_owned().into()]
        };
        let steps = [
            (1, 0, "a"),
            (2, 1, "b"),
            (5, 2, "c"),
            (7, 1, "d"),
            (9, 0, "e"),
        ];
        let rows = Rows {
            columns: Vec::new(),
            values: steps.map(step).into(),
        };
        let expected = "QUERY PLAN\n|--a\n|  |--b\n|  |  `--c\n|  `--d\n`--e\n";
        assert_eq!(tree("explain query plan x", &rows).unwrap(), expected);
        assert_eq!(tree("SELECT 1", &rows), None);
    }
}
