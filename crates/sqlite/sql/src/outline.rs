//! Checks a statement list as a whole, before any statement runs.
//!
//! The checks determine whether BEGIN and COMMIT make the list a single transaction, and whether
//! its pragmas can take effect. If a pragma cannot take effect, the whole list is rejected. For
//! example, a table rebuild that relies on `PRAGMA foreign_keys=OFF` loses rows if the pragma is
//! ignored. Since [`Rules::V6`], the writer rejects only the statement that would lose rows.
//!
//! Access control is independent of these checks and is done by the authorizer.

use crate::classify_error::Halt;
use crate::pragma::{self, PragmaAction, is_on};
use crate::{Rules, SqlError, Statement, guard};
use rusqlite::ffi;
use sqlrep_lexer::{Pragma, StatementKind, Tokens, WHITESPACE, classify, statements, unquote};
use std::time::Duration;

/// A statement, classified by its leading keywords.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Begin,
    Commit,
    Rollback,
    Pragma { name: String, value: Option<String> },
    Other,
}

impl Part {
    /// Returns the name and the value if the statement sets a connection pragma.
    fn into_connection_pragma(self) -> Option<(String, String)> {
        match self {
            Self::Pragma {
                name,
                value: Some(value),
            } if pragma::belongs_to_connection(&name) => Some((name, value)),
            _ => None,
        }
    }
}

/// The transaction and foreign key state at the start of a statement list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListContext {
    pub(crate) rules: Rules,
    /// Whether the list comes from a connection, which keeps its own settings between requests.
    pub(crate) has_connection: bool,
    /// Whether the whole list runs in one transaction.
    pub(crate) transaction: bool,
    /// Whether the list's own BEGIN and COMMIT delimit that transaction ([`is_enclosed`]).
    pub(crate) enclosed: bool,
    /// Whether a statement other than a pragma has already run.
    pub(crate) is_used: bool,
    /// Whether foreign keys are enforced.
    pub(crate) foreign_keys: bool,
    /// The cluster's foreign key setting, which applies again after the list. `None` in a session,
    /// which keeps the value that the list sets.
    pub(crate) cluster: Option<bool>,
}

/// Whether the list starts with BEGIN and ends with COMMIT. Pragmas may appear outside that pair.
pub(crate) fn is_enclosed(list: &[Statement]) -> bool {
    let mut parts = parts(list).filter(|part| !matches!(part, Part::Pragma { .. }));
    if parts.next() != Some(Part::Begin) {
        return false;
    }
    let mut last = None;
    for part in parts {
        if last.is_some_and(|last| last != Part::Other) {
            return false;
        }
        last = Some(part);
    }
    last == Some(Part::Commit)
}

/// Whether the list defers foreign keys, or sets `foreign_keys` to a value other than `enforces`.
pub(crate) fn sets_foreign_keys(list: &[Statement], enforces: bool) -> bool {
    let sets = |part| match part {
        Part::Pragma {
            name,
            value: Some(value),
        } => {
            name.eq_ignore_ascii_case("defer_foreign_keys")
                || (name.eq_ignore_ascii_case("foreign_keys") && is_on(&value) != enforces)
        }
        _ => false,
    };
    parts(list).any(sets)
}

/// Whether a transaction turns foreign keys off after it has run a statement with enforcement.
pub(crate) fn disables_foreign_keys_late(list: &[Statement], mut enforces: bool) -> bool {
    let mut is_used = false;
    for part in parts(list) {
        is_used |= part == Part::Other;
        match part.into_connection_pragma() {
            Some((name, value)) if name.eq_ignore_ascii_case("foreign_keys") => match is_used {
                false => enforces = is_on(&value),
                true if enforces && !is_on(&value) => return true,
                true => {}
            },
            _ => {}
        }
    }
    false
}

/// Whether the list consists only of statements that set `PRAGMA foreign_keys`.
pub(crate) fn only_sets_foreign_keys(list: &[Statement]) -> bool {
    let sets = |part| match part {
        Part::Pragma {
            name,
            value: Some(_),
        } => name.eq_ignore_ascii_case("foreign_keys"),
        _ => false,
    };
    !list.is_empty() && parts(list).all(sets)
}

/// Whether the list consists only of statements that set connection pragmas.
pub(crate) fn only_sets_connection_pragmas(list: &[Statement]) -> bool {
    let mut settings = parts(list).map(Part::into_connection_pragma).peekable();
    settings.peek().is_some() && settings.all(|setting| setting.is_some())
}

/// Returns the last `busy_timeout` that the list's leading connection pragmas set.
pub(crate) fn busy_timeout(list: &[Statement]) -> Option<Duration> {
    // The leader calls this function for every write, so don't scan the text of other statements.
    let count = list.iter().take_while(|one| may_begin(&one.sql)).count();
    let leading = parts(&list[..count]).map_while(Part::into_connection_pragma);
    let timeouts = leading.filter(|(name, _)| name.eq_ignore_ascii_case("busy_timeout"));
    let (_, value) = timeouts.last()?;
    Some(Duration::from_millis(pragma::milliseconds(&value).into()))
}

/// Rejects a list that contains a pragma that cannot take effect, or a transaction that does not
/// span the whole list. `act` authorizes a pragma, given its name and value.
pub(crate) fn check(
    list: &[Statement],
    context: ListContext,
    act: impl Fn(&str, &str) -> Result<PragmaAction, String>,
) -> Result<(), Halt> {
    let mut state = context;
    let mut trailing = TrailingPragmas::default();
    // Whether SQLite would ignore a `foreign_keys=OFF` that later statements may rely on.
    let mut ignored = false;
    for part in parts(list) {
        let late = state.transaction && state.is_used;
        match part {
            Part::Other if ignored => return Err(reject_request(TOO_LATE)),
            Part::Other => {
                state.is_used = true;
                trailing = TrailingPragmas::default();
            }
            Part::Pragma {
                name,
                value: Some(value),
            } => match act(&name, &value).map_err(|reason| reject_request(&reason))? {
                // SQLite ignores this pragma in a transaction. That matters only if a statement
                // follows.
                PragmaAction::ForeignKeys(false) if late && state.foreign_keys => {
                    (ignored, trailing.foreign_keys) = (context.rules < Rules::V6, Some(false));
                    if ignored && context.cluster.is_none() {
                        return Err(reject_request(TOO_LATE));
                    }
                }
                PragmaAction::ForeignKeys(_) if late => {}
                PragmaAction::ForeignKeys(on) => {
                    (state.foreign_keys, trailing.foreign_keys) = (on, Some(on))
                }
                PragmaAction::DeferForeignKeys(on) => trailing.deferred = on,
                _ => {}
            },
            Part::Pragma { value: None, .. } => {}
            Part::Begin | Part::Commit | Part::Rollback => {
                if context.cluster.is_some() && !context.enclosed {
                    return Err(reject_request(&guard::transaction_control()));
                }
            }
        }
    }
    match context.cluster {
        Some(enforces) if !context.has_connection && trailing.misleads(enforces, state.is_used) => {
            Err(reject_request(NO_FOLLOWING_STATEMENT))
        }
        _ => Ok(()),
    }
}

/// Foreign key pragmas at the end of a list, with no other statement after them.
#[derive(Default)]
struct TrailingPragmas {
    foreign_keys: Option<bool>,
    deferred: bool,
}

impl TrailingPragmas {
    /// Whether the client evidently expects these pragmas to apply to later requests. A pragma
    /// after other statements is usually a tool restoring what it assumes to be the default. That
    /// is harmless, unless the tool expects enforcement to stay off, which could lose rows.
    fn misleads(&self, enforces: bool, is_used: bool) -> bool {
        let off = enforces && self.foreign_keys == Some(false);
        let alone = self.foreign_keys == Some(!enforces) || self.deferred;
        off || (alone && !is_used)
    }
}

const TOO_LATE: &str = "PRAGMA foreign_keys=OFF has no effect within a transaction: send it before the first other statement of the request \
     or session";

/// This text is frozen (see [`crate::client_message`]), as are the other messages of this module.
pub(crate) const NO_FOLLOWING_STATEMENT: &str = "a setting of foreign keys holds for the rest of its request or session, and nothing stands behind this one: send it with the \
     statements that count on it. What holds for all requests is a setting of the whole cluster";

fn reject_request(reason: &str) -> Halt {
    Halt::Rejected(request_error(reason))
}

/// Returns the error of a request that is rejected as a whole.
pub(crate) fn request_error(reason: &str) -> SqlError {
    SqlError {
        code: ffi::SQLITE_AUTH,
        message: format!("{reason}. Nothing of the request was done"),
    }
}

/// Classifies the statements of `list`. Consecutive copies of a text that contains only
/// [`Part::Other`] are reported once, because no check depends on their number.
fn parts(list: &[Statement]) -> impl Iterator<Item = Part> {
    let mut plain = None;
    list.iter()
        .filter_map(move |statement| classify_text(statement, &mut plain))
        .flatten()
}

/// Classifies the statements of one text, or returns `None` if there is nothing to report. The text
/// is split only if a relevant keyword appears where a statement could start. `plain` caches the
/// previous text if it had no such keyword.
fn classify_text<'a>(
    statement: &'a Statement,
    plain: &mut Option<&'a str>,
) -> Option<impl Iterator<Item = Part> + use<'a>> {
    let sql = statement.sql.as_str();
    // The statement that carries the counters is a comment. Skipping it saves a scan.
    if *plain == Some(sql) || statement.counters().is_some() {
        return None;
    }
    let mut after_semicolons = sql.match_indices(';').map(|(at, _)| &sql[at + 1..]);
    let splits = may_begin(sql) || after_semicolons.any(may_begin);
    *plain = (!splits).then_some(sql);
    let mut is_other = !splits && StatementKind::of(sql) != StatementKind::Empty;
    let mut split = splits.then(|| statements(sql));
    Some(std::iter::from_fn(move || match &mut split {
        Some(split) => split.next().map(classify_statement),
        None => std::mem::take(&mut is_other).then_some(Part::Other),
    }))
}

/// Whether `sql` starts with a relevant keyword, or with a comment that could precede one. Comments
/// are not scanned: this function runs after every `;`, even inside strings and comments, so
/// scanning would take quadratic time.
fn may_begin(sql: &str) -> bool {
    let rest = sql.trim_start_matches(WHITESPACE);
    // Fast path: a request may have millions of statements, and most start with another letter.
    let first = rest.bytes().next().unwrap_or_default();
    if !b"-/BCERP".contains(&first.to_ascii_uppercase()) {
        return false;
    }
    let begins = |word: &&str| {
        let start = rest.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    let words = ["--", "/*", "BEGIN", "COMMIT", "END", "ROLLBACK", "PRAGMA"];
    words.iter().any(begins)
}

fn classify_statement(sql: &str) -> Part {
    match classify(sql) {
        (StatementKind::Begin, _) => Part::Begin,
        (StatementKind::Commit, _) => Part::Commit,
        (StatementKind::Rollback, rest) => {
            let to = rest.take(2).any(|word| word.eq_ignore_ascii_case("TO"));
            if to { Part::Other } else { Part::Rollback }
        }
        (StatementKind::Pragma, rest) => pragma(rest),
        _ => Part::Other,
    }
}

/// Parses the tokens after the keyword `PRAGMA`.
fn pragma(mut tokens: Tokens<'_>) -> Part {
    let pragma = Pragma::parse(&mut tokens);
    let value = pragma.value.map(|first| match first {
        "-" => format!("-{}", tokens.next().unwrap_or_default()),
        "+" => tokens.next().unwrap_or_default().to_owned(),
        value => unquote(value),
    });
    let name = unquote(pragma.name);
    Part::Pragma { name, value }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn list(texts: &[&str]) -> Vec<Statement> {
        texts.iter().map(|sql| Statement::text(*sql)).collect()
    }

    #[test]
    fn begin_and_commit_make_a_list_one_transaction() {
        for texts in [
            vec!["BEGIN", "INSERT", "COMMIT"],
            vec![
                "pragma foreign_keys=0; begin transaction; a; b; end",
                "PRAGMA x(1)",
            ],
            vec![
                "BEGIN IMMEDIATE; CREATE TRIGGER g BEFORE INSERT ON t BEGIN SELECT 1; END; COMMIT;",
            ],
            vec!["BEGIN; SAVEPOINT a; ROLLBACK TO a; RELEASE a; COMMIT"],
            vec!["-- x\n", "BEGIN", "COMMIT"],
        ] {
            assert!(is_enclosed(&list(&texts)), "{texts:?}");
        }
        for texts in [
            vec!["INSERT"],
            vec!["BEGIN"],
            vec!["BEGIN", "INSERT"],
            vec!["INSERT", "BEGIN", "COMMIT"],
            vec!["BEGIN", "COMMIT", "INSERT"],
            vec!["BEGIN", "COMMIT", "BEGIN", "COMMIT"],
            vec!["BEGIN", "ROLLBACK"],
            vec!["EXPLAIN BEGIN", "COMMIT"],
            vec![],
        ] {
            assert!(!is_enclosed(&list(&texts)), "{texts:?}");
        }
    }

    #[test]
    fn pragmas_are_parsed_as_in_sqlite() {
        for (sql, name, value) in [
            ("PRAGMA a", "a", None),
            ("pragma main . a = 'b''c' ;", "a", Some("b'c")),
            ("PRAGMA/**/\"a\"(-- x\n-5)", "a", Some("-5")),
            ("PRAGMA a=+5", "a", Some("5")),
            ("PRAGMA a=", "a", Some("")),
            ("PRAGMA", "", None),
        ] {
            let (name, value) = (name.to_owned(), value.map(str::to_owned));
            assert_eq!(
                classify_statement(sql),
                Part::Pragma { name, value },
                "{sql}"
            );
        }
    }

    #[test]
    fn busy_timeout_is_read_from_the_leading_connection_pragmas() {
        for (texts, millis) in [
            (&["PRAGMA busy_timeout=250", "INSERT"][..], Some(250)),
            (
                &["PRAGMA foreign_keys=1", "pragma BUSY_TIMEOUT('7')"],
                Some(7),
            ),
            (
                &["PRAGMA busy_timeout=1; PRAGMA busy_timeout=2; x"],
                Some(2),
            ),
            (&["/* a */ PRAGMA busy_timeout=-5", "INSERT"], Some(0)),
            (&["PRAGMA busy_timeout=1.9"], Some(1)),
            (&["PRAGMA busy_timeout=2147483648"], Some(0)),
            (&["INSERT", "PRAGMA busy_timeout=250"], None),
            (&["PRAGMA user_version=1", "PRAGMA busy_timeout=250"], None),
            (&["PRAGMA busy_timeout"], None),
            (&[], None),
        ] {
            let expected = millis.map(Duration::from_millis);
            assert_eq!(busy_timeout(&list(texts)), expected, "{texts:?}");
        }
    }

    #[test]
    fn list_of_connection_pragmas_is_recognized() {
        for (texts, expected) in [
            (
                &["PRAGMA foreign_keys=1", "PRAGMA busy_timeout=1"][..],
                true,
            ),
            (&["PRAGMA foreign_keys=1; SELECT 1"], false),
            (&["PRAGMA foreign_keys"], false),
            (&["PRAGMA user_version=1"], false),
            (&["-- nothing"], false),
            (&[], false),
        ] {
            let found = only_sets_connection_pragmas(&list(texts));
            assert_eq!(found, expected, "{texts:?}");
        }
    }

    fn is_accepted(texts: &[&str], transaction: bool, cluster: bool) -> bool {
        let list = list(texts);
        let context = ListContext {
            rules: Rules::V5,
            has_connection: false,
            transaction,
            enclosed: is_enclosed(&list),
            is_used: false,
            foreign_keys: cluster,
            cluster: Some(cluster),
        };
        let act = |name: &str, value: &str| match name {
            "foreign_keys" => Ok(PragmaAction::ForeignKeys(value == "ON")),
            "defer_foreign_keys" => Ok(PragmaAction::DeferForeignKeys(value == "ON")),
            "bad" => Err("no".to_owned()),
            _ => Ok(PragmaAction::Ignore(None)),
        };
        check(&list, context, act).is_ok()
    }

    #[test]
    fn ineffective_pragma_rejects_the_whole_list() {
        const OFF: &str = "PRAGMA foreign_keys=OFF";
        const ON: &str = "PRAGMA foreign_keys=ON";
        const DEFER: &str = "PRAGMA defer_foreign_keys=ON";
        for transaction in [false, true] {
            for cluster in [false, true] {
                let good = |texts: &[&str]| {
                    assert!(
                        is_accepted(texts, transaction, cluster),
                        "{texts:?} {transaction} {cluster}"
                    );
                };
                good(&["INSERT"]);
                good(&[OFF, "DROP", ON]);
                good(&[DEFER, OFF, "DROP", ON, "PRAGMA defer_foreign_keys=OFF"]);
                good(&[OFF, "DROP", ON, "CREATE", OFF, "DROP", ON]);
                good(&[if cluster { ON } else { OFF }]);
                good(&["PRAGMA journal_mode=WAL"]);
                for texts in [
                    &["INSERT", "PRAGMA bad=1"][..],
                    &[if cluster { OFF } else { ON }],
                    &[DEFER],
                    &["COMMIT"],
                    &["BEGIN", "INSERT"],
                ] {
                    assert!(!is_accepted(texts, transaction, cluster), "{texts:?}");
                }
            }
        }
        assert!(!is_accepted(&["INSERT", OFF, "DROP"], true, true));
        assert!(is_accepted(&["INSERT", OFF, "DROP"], false, true));
        assert!(!is_accepted(&["INSERT", OFF], false, true));
        assert!(!is_accepted(&["INSERT", OFF], true, true));
        assert!(is_accepted(&[ON, "INSERT", OFF], true, false));
        assert!(!is_accepted(&[ON, "INSERT", OFF, "DROP"], true, false));
        assert!(is_accepted(&["INSERT", ON], false, false));
    }

    /// Every node checks every request, so the check must take linear time. A quadratic scan of
    /// these unclosed comments would take about 15 minutes.
    #[test]
    fn unclosed_comments_are_scanned_in_linear_time() {
        for part in ["/*;", ";--"] {
            assert!(
                !is_enclosed(&list(&[&part.repeat((1 << 20) / 3)])),
                "{part}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_input_panics(text in "(BEGIN|;|PRAGMA|END|TRIGGER|CREATE|=|\\(| |'|\\PC){0,12}") {
            let list = list(&[&text]);
            let _either = (is_enclosed(&list), is_accepted(&[&text], true, true));
        }
    }
}
