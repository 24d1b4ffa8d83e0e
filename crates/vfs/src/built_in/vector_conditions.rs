//! Finds the conditions on metadata that SQLite would apply after a search has chosen its rows.
//!
//! SQLite passes only comparisons of a column with a value to a virtual table. It also flattens a
//! subquery, so not even the bytecode tells a filter of a search from a filter of its result. Only
//! the text does: a condition belongs to a search if it is in the same query as the MATCH, and
//! doesn't join the table with another one.
//!
//! The names of other tables' columns are unknown here. If a name is in doubt, the condition is
//! accepted.

use super::query_text::{Query, Reference, Span, Token, reference, split, starts_subquery, unwrap};
use super::vector_input::Role;
use std::collections::{BTreeMap, BTreeSet};

/// The operators that bind at most as tightly as a comparison.
const LOOSE_OPERATORS: &str =
    "= == != <> < <= > >= AND BETWEEN GLOB IN IS ISNULL LIKE MATCH NOT NOTNULL OR REGEXP";

/// Maximum length of a condition in a message.
const QUOTED_CHARS_MAX: usize = 100;

/// A `vec0` table. All names are in lower case.
#[derive(Clone, Copy)]
pub(super) struct Searched<'a> {
    pub(super) name: &'a str,
    pub(super) columns: &'a BTreeMap<String, Role>,
}

/// Rejects `sql`, which has the tokens `statement`, if a search on `table` has such a condition.
pub(super) fn check(table: Searched<'_>, sql: &str, statement: Span<'_>) -> Result<(), String> {
    for query in Query::all(statement) {
        let sources = query.sources.iter();
        let own = sources.filter(|source| source.table.as_deref() == Some(table.name));
        for alias in own.filter_map(|source| source.alias.as_deref()) {
            let scope = Scope::new(table, alias, &query);
            let mut groups = std::iter::once(&query.conditions).chain(&query.outer_joins);
            if let Some(condition) = groups.find_map(|group| scope.find_late(group)) {
                return Err(rejection(sql, condition));
            }
        }
    }
    Ok(())
}

fn rejection(sql: &str, condition: Span<'_>) -> String {
    let offset = |token: &Token<'_>| token.text.as_ptr().addr() - sql.as_ptr().addr();
    let start = condition.first().map_or(0, offset);
    let end = (condition.last()).map_or(0, |last| offset(last) + last.text.len());
    let text = &sql[start..end];
    format!(
        "a vec0 search can't apply `{text:.QUOTED_CHARS_MAX$}` before it chooses the nearest rows; \
         compare the column with a value, as in `flag = 1`, or select the rows with a subquery, as \
         in `AND id IN (SELECT id FROM embeddings WHERE ...)`. To filter the nearest rows instead, \
         make the search a subquery"
    )
}

/// Returns the columns of the enclosing queries that an expression certainly uses.
fn references(expression: Span<'_>) -> Vec<Reference> {
    let mut found = Vec::new();
    let mut rest = expression;
    while let Some(first) = rest.first() {
        if starts_subquery(rest) {
            let (subquery, after) = rest.split_at(first.len.min(rest.len()));
            found.extend(correlations(subquery));
            rest = after;
        } else if first.is("AS COLLATE IN") && rest.get(1).and_then(Token::name).is_some() {
            // This is the name of a type, a collation or a table.
            rest = &rest[2..];
        } else if let Some((name, after)) = reference(rest) {
            let is_function = after.first().is_some_and(|next| next.is("("));
            found.extend((!is_function).then_some(name));
            rest = after;
        } else {
            rest = &rest[1..];
        }
    }
    found
}

/// Returns the qualified columns of a subquery whose tables it doesn't name itself.
fn correlations(subquery: Span<'_>) -> Vec<Reference> {
    let mut all = Vec::new();
    let mut rest = subquery;
    while let [_, after @ ..] = rest {
        rest = reference(rest).map_or(after, |(name, after)| {
            all.push(name);
            after
        });
    }
    let named = BTreeSet::from_iter(all.iter().map(|name| name.column.clone()));
    all.retain(|name| (name.table.as_ref()).is_some_and(|table| !named.contains(table)));
    all
}

fn has_collation(expression: Span<'_>) -> bool {
    let mut rest = expression;
    while let [first, next, ..] = rest {
        if first.is("COLLATE") && next.name().as_deref() != Some("binary") {
            return true;
        }
        let skipped = if starts_subquery(rest) { first.len } else { 1 };
        rest = rest.get(skipped..).unwrap_or_default();
    }
    false
}

/// Returns the column that is the whole of `expression`.
fn column_of(expression: Span<'_>) -> Option<Reference> {
    let expression = match unwrap(expression) {
        [operand @ .., collate, _] if collate.is("COLLATE") => unwrap(operand),
        expression => expression,
    };
    let (name, rest) = reference(expression)?;
    rest.is_empty().then_some(name)
}

/// Resolves the names in one query for one use of the table.
struct Scope<'a> {
    table: Searched<'a>,
    alias: &'a str,
    query: &'a Query<'a>,
    /// The aliases of the results that use metadata, and whether each is a plain column.
    results: BTreeMap<String, bool>,
}

impl<'a> Scope<'a> {
    fn new(table: Searched<'a>, alias: &'a str, query: &'a Query<'a>) -> Self {
        let mut scope = Self {
            table,
            alias,
            query,
            results: BTreeMap::new(),
        };
        // A column of another table would take precedence over an alias.
        if query.sources.len() == 1 {
            let (results, _) = split(query.results, |token| token.is(","));
            let named = results.into_iter().filter_map(|it| scope.named_result(it));
            scope.results = named.collect();
        }
        scope
    }

    fn named_result(&self, result: Span<'_>) -> Option<(String, bool)> {
        let (expression, alias) = match result {
            [expression @ .., keyword, alias] if keyword.is("AS") => (expression, alias),
            [expression @ .., alias] => (expression, alias),
            [] => return None,
        };
        let alias = alias.name()?;
        let uses_metadata = references(expression).iter().any(|it| self.is_metadata(it));
        (uses_metadata && !self.table.columns.contains_key(&alias))
            .then(|| (alias, column_of(expression).is_some()))
    }

    /// Returns the role of a column, if it belongs to the table.
    fn role(&self, name: &Reference) -> Option<Role> {
        let column = self.table.columns.get(&name.column).copied();
        match &name.table {
            Some(table) => column.filter(|_| table == self.alias),
            None if self.results.contains_key(&name.column) => Some(Role::Metadata),
            None => column,
        }
    }

    fn is_metadata(&self, name: &Reference) -> bool {
        self.role(name) == Some(Role::Metadata)
    }

    /// Returns the first of `conditions` that filters too late, if they include a search.
    fn find_late<'s>(&self, conditions: &[Span<'s>]) -> Option<Span<'s>> {
        let vector = conditions.iter().find_map(|it| self.sought_vector(it))?;
        // The table that supplies the vector is constant during a search.
        let inputs = Vec::from_iter(references(vector).into_iter().filter_map(|it| it.table));
        conditions.iter().copied().find(|condition| {
            let names = references(condition);
            names.iter().any(|name| self.is_metadata(name))
                && !names.iter().any(|name| self.is_joined(name, &inputs))
                && !self.is_passed_to_table(condition)
        })
    }

    /// Returns the right operand if `condition` is the MATCH of a search.
    fn sought_vector<'s>(&self, condition: Span<'s>) -> Option<Span<'s>> {
        match reference(condition)? {
            (name, [operator, vector @ ..]) if operator.is("MATCH") => {
                (self.role(&name) == Some(Role::Vector)).then_some(vector)
            }
            _ => None,
        }
    }

    /// Whether `name` may be a column of another table of the query, other than `inputs`.
    fn is_joined(&self, name: &Reference, inputs: &[String]) -> bool {
        let sources = &self.query.sources;
        match &name.table {
            Some(table) if table == self.alias || inputs.contains(table) => false,
            Some(_) => sources.iter().any(|source| source.alias == name.table),
            None => sources.len() > 1 && self.role(name).is_none(),
        }
    }

    /// Returns the metadata column that is the whole of `expression`.
    fn metadata_column(&self, expression: Span<'_>) -> Option<Reference> {
        let is_computed = |name: &Reference| self.results.get(&name.column) == Some(&false);
        column_of(expression).filter(|name| self.is_metadata(name) && !is_computed(name))
    }

    fn compares(&self, column: Span<'_>, value: Span<'_>) -> bool {
        let is_constant = references(value).iter().all(|it| self.role(it).is_none());
        is_constant && self.metadata_column(column).is_some()
    }

    fn is_passed_to_table(&self, condition: Span<'_>) -> bool {
        // SQLite doesn't report the collation of `!=`.
        if has_collation(condition) {
            return false;
        }
        let (operands, operators) = split(condition, |token| token.is(LOOSE_OPERATORS));
        match (&operands[..], &operators[..]) {
            ([left, right], [operator]) if operator.is("= == != <> < <= > >=") => {
                self.compares(left, right) || self.compares(right, left)
            }
            ([column, list], [operator]) if operator.is("IN") => self.compares(column, list),
            ([column, low, high], [between, and]) if between.is("BETWEEN") && and.is("AND") => {
                self.compares(column, low) && self.compares(column, high)
            }
            _ => self.becomes_list(condition),
        }
    }

    /// Whether SQLite rewrites `condition` from the form `a = 1 OR a = 2` to an IN list.
    fn becomes_list(&self, condition: Span<'_>) -> bool {
        // A column or a CAST has an affinity, which prevents the rewrite.
        let is_literal = |value: Span<'_>| value.iter().all(|token| token.name().is_none());
        let compared = |alternative| {
            let (operands, operators) = split(unwrap(alternative), |it| it.is(LOOSE_OPERATORS));
            let column = match (&operands[..], &operators[..]) {
                ([column, value] | [value, column], [it]) if it.is("= ==") && is_literal(value) => {
                    column
                }
                _ => return None,
            };
            Some(self.metadata_column(column)?.column)
        };
        let (alternatives, _) = split(condition, |token| token.is("OR"));
        let columns = BTreeSet::from_iter(alternatives.into_iter().map(compared));
        columns.len() == 1 && !columns.contains(&None)
    }
}
