//! Finds the tables and the conditions of each query in the text of a statement.
//!
//! SQLite has compiled the text, so nothing here checks syntax. Nothing recurses either, because
//! the text may be nested deeply.

use sqlrep_lexer::{tokens, unquote};

/// The operators that the lexer returns as several tokens.
const LONG_OPERATORS: [&str; 9] = ["<=", ">=", "<>", "!=", "==", "<<", ">>", "->", "->>"];

/// The words of an expression that aren't the names of columns.
const EXPRESSION_WORDS: &str = "AND AS BETWEEN CASE COLLATE CURRENT_DATE CURRENT_TIME \
    CURRENT_TIMESTAMP DISTINCT ELSE END ESCAPE EXISTS FALSE FROM GLOB IN IS ISNULL LIKE MATCH NOT \
    NOTNULL NULL OR REGEXP THEN TRUE WHEN";

/// The words that end the clauses of a [`Query`].
const LATER_CLAUSES: &str =
    "EXCEPT GROUP HAVING INTERSECT LIMIT ON ORDER RETURNING SET UNION WINDOW";

pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    /// The number of tokens up to the matching `)` or END, inclusive. It is 1 for other tokens.
    pub(super) len: usize,
}

/// Consecutive tokens, such as an expression.
pub(super) type Span<'a> = &'a [Token<'a>];

impl Token<'_> {
    /// Whether the token is one of `words`, which are separated by spaces.
    pub(super) fn is(&self, words: &str) -> bool {
        (words.split(' ')).any(|word| word.eq_ignore_ascii_case(self.text))
    }

    /// Returns the identifier in lower case, unless the token is a literal or an operator.
    pub(super) fn name(&self) -> Option<String> {
        let is_start =
            |it: char| it.is_ascii_alphabetic() || !it.is_ascii() || "_\"`[".contains(it);
        let is_name = self.text.starts_with(is_start)
            && !self.text.ends_with('\'')
            && !self.is(EXPRESSION_WORDS);
        is_name.then(|| unquote(self.text).to_ascii_lowercase())
    }
}

pub(super) fn tokenize(sql: &str) -> Vec<Token<'_>> {
    let offset = |text: &str| text.as_ptr().addr() - sql.as_ptr().addr();
    let mut all: Vec<Token<'_>> = Vec::new();
    let mut open: Vec<usize> = Vec::new();
    for text in tokens(sql) {
        if let Some(last) = all.last_mut() {
            let joined = &sql[offset(last.text)..offset(text) + text.len()];
            let is_adjacent = joined.len() == last.text.len() + text.len();
            let is_blob = last.is("x") && text.starts_with('\'');
            if is_adjacent && (is_blob || last.is(": @ #") || LONG_OPERATORS.contains(&joined)) {
                last.text = joined;
                continue;
            }
        }
        let token = Token { text, len: 1 };
        if token.is("( CASE") {
            open.push(all.len());
        } else if let Some(start) =
            open.pop_if(|start| token.is(if all[*start].is("(") { ")" } else { "END" }))
        {
            all[start].len = all.len() + 1 - start;
        }
        all.push(token);
    }
    all
}

/// Returns the positions of the tokens that aren't enclosed in parentheses or in a CASE.
fn outermost(span: Span<'_>) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(0), |at| Some(at + span.get(*at)?.len)).filter(|at| *at < span.len())
}

/// Splits at the outermost tokens that satisfy `is_separator`, and also returns those tokens.
pub(super) fn split<'a>(
    span: Span<'a>,
    mut is_separator: impl FnMut(&Token<'_>) -> bool,
) -> (Vec<Span<'a>>, Vec<&'a Token<'a>>) {
    let mut parts = Vec::new();
    let mut separators = Vec::new();
    let mut start = 0;
    for at in outermost(span).filter(|at| is_separator(&span[*at])) {
        parts.push(&span[start..at]);
        separators.push(&span[at]);
        start = at + 1;
    }
    parts.push(&span[start..]);
    (parts, separators)
}

/// Whether `span` begins with a subquery in parentheses.
pub(super) fn starts_subquery(span: Span<'_>) -> bool {
    matches!(span, [open, first, ..] if open.is("(") && first.is("SELECT WITH VALUES"))
}

/// Removes the parentheses around an expression.
pub(super) fn unwrap(mut span: Span<'_>) -> Span<'_> {
    while let [open, inside @ .., _] = span
        && open.is("(")
        && open.len == span.len()
        && !starts_subquery(span)
    {
        span = inside;
    }
    span
}

/// Returns the conditions that AND combines.
pub(super) fn conjuncts(condition: Span<'_>) -> Vec<Span<'_>> {
    let mut found = Vec::new();
    let mut pending = vec![condition];
    while let Some(span) = pending.pop().map(unwrap) {
        let mut open_ranges = 0;
        let (parts, _) = split(span, |token| {
            open_ranges += usize::from(token.is("BETWEEN"));
            let ends_range = token.is("AND") && open_ranges > 0;
            open_ranges -= usize::from(ends_range);
            token.is("AND") && !ends_range
        });
        match parts.len() == 1 || outermost(span).any(|at| span[at].is("OR")) {
            true => found.push(span),
            false => pending.extend(parts.into_iter().rev()),
        }
    }
    found
}

/// The name of a column.
#[derive(PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) table: Option<String>,
    pub(super) column: String,
}

/// Parses the possibly qualified name at the start of `span`, and returns the remaining tokens.
pub(super) fn reference(span: Span<'_>) -> Option<(Reference, Span<'_>)> {
    let (first, mut rest) = span.split_first()?;
    let mut table = None;
    let mut column = first.name()?;
    while let [dot, next, more @ ..] = rest
        && dot.is(".")
    {
        let next = unquote(next.text).to_ascii_lowercase();
        table = Some(std::mem::replace(&mut column, next));
        rest = more;
    }
    Some((Reference { table, column }, rest))
}

/// A table or a subquery that a query reads.
pub(super) struct Source {
    pub(super) table: Option<String>,
    /// The name that qualifies its columns.
    pub(super) alias: Option<String>,
}

impl Source {
    fn parse(span: Span<'_>) -> Option<Self> {
        let (table, rest) = match reference(span) {
            Some((name, rest)) => (Some(name.column), rest),
            None => (None, span),
        };
        let mut words = outermost(rest).map(|at| &rest[at]);
        let alias = words.find(|token| !token.is("( AS"));
        let alias = alias.filter(|token| !token.is("USING INDEXED"));
        let alias = alias.and_then(Token::name).or_else(|| table.clone());
        (!span.is_empty()).then_some(Self { table, alias })
    }
}

/// One SELECT of a compound, an UPDATE or a DELETE, without its subqueries.
#[derive(Default)]
pub(super) struct Query<'a> {
    pub(super) results: Span<'a>,
    pub(super) sources: Vec<Source>,
    /// The conjuncts of WHERE, and of the ON clauses of inner joins.
    pub(super) conditions: Vec<Span<'a>>,
    /// The conjuncts of each outer join.
    pub(super) outer_joins: Vec<Vec<Span<'a>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Clause {
    Results,
    Source,
    InnerOn,
    OuterOn,
    Where,
    Other,
}

impl<'a> Query<'a> {
    /// Returns the queries at all levels of a statement.
    pub(super) fn all(statement: Span<'a>) -> Vec<Self> {
        let mut all = Self::outermost(statement);
        for (at, token) in statement.iter().enumerate() {
            if token.len > 2 && starts_subquery(&statement[at..]) {
                all.extend(Self::outermost(&statement[at + 1..at + token.len - 1]));
            }
        }
        all
    }

    fn outermost(span: Span<'a>) -> Vec<Self> {
        let mut all = Vec::new();
        let mut query = Self::default();
        let mut clause = Clause::Other;
        let mut start = 0;
        let mut next_join_is_outer = false;
        let mut join_is_outer = false;
        for at in outermost(span) {
            let token = &span[at];
            let follows = |words| at > 0 && span[at - 1].is(words);
            let is_in_from = matches!(clause, Clause::Source | Clause::InnerOn | Clause::OuterOn);
            let next = match clause {
                _ if follows(".") => continue,
                _ if token.is("SELECT") => Clause::Results,
                _ if token.is("UPDATE FROM") && !follows("DISTINCT") => Clause::Source,
                _ if is_in_from && token.is(", JOIN") => {
                    join_is_outer = std::mem::take(&mut next_join_is_outer);
                    Clause::Source
                }
                _ if is_in_from && token.is("CROSS FULL INNER LEFT NATURAL OUTER RIGHT") => {
                    next_join_is_outer |= token.is("FULL LEFT RIGHT");
                    Clause::Source
                }
                Clause::Source if token.is("ON") && join_is_outer => Clause::OuterOn,
                Clause::Source if token.is("ON") => Clause::InnerOn,
                _ if token.is("WHERE") => Clause::Where,
                _ if token.is(LATER_CLAUSES) || token.is(";") => Clause::Other,
                _ => continue,
            };
            query.add(clause, &span[start..at]);
            if token.is("SELECT UPDATE") {
                all.push(std::mem::take(&mut query));
            }
            clause = next;
            start = at + 1;
        }
        query.add(clause, &span[start..]);
        all.push(query);
        all
    }

    fn add(&mut self, clause: Clause, span: Span<'a>) {
        match clause {
            Clause::Results => self.results = span,
            Clause::Source => self.sources.extend(Source::parse(span)),
            Clause::InnerOn | Clause::Where => self.conditions.extend(conjuncts(span)),
            Clause::OuterOn => self.outer_joins.push(conjuncts(span)),
            Clause::Other => {}
        }
    }
}
