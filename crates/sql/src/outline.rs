//! What a list of statements says of itself before any of it runs: whether BEGIN and COMMIT make it one transaction, and whether its
//! settings can be honoured. If they can't, nothing of it may run: a rebuild of a table that counts on `PRAGMA foreign_keys=OFF`
//! loses rows without it.
//!
//! It doesn't do: judging what a statement may touch. That is the authorizer's, whatever is found here.

use crate::pragma::{Act, is_on};
use crate::verdict::{Halt, refuse};
use crate::{Statement, guard};
use rusqlite::ffi;
use sqlrep_lexer::{Pragma, StatementKind, Tokens, WHITESPACE, classify, statements, unquote};

/// One statement, as far as its first words tell.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Begin,
    Commit,
    Rollback,
    Pragma { name: String, value: Option<String> },
    Other,
}

/// Where a list of statements begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// All of it belongs to one transaction.
    pub(crate) transaction: bool,
    /// By a BEGIN and a COMMIT of its own ([`is_enclosed`]).
    pub(crate) enclosed: bool,
    /// In which something else than a pragma has run.
    pub(crate) is_used: bool,
    /// Whether foreign keys are enforced.
    pub(crate) foreign_keys: bool,
    /// Whether the cluster enforces them for whatever comes behind the list. None: a session goes on with what the list set.
    pub(crate) cluster: Option<bool>,
}

/// Whether BEGIN stands before all statements and COMMIT behind them. Pragmas may stand outside.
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

/// Whether it would have foreign keys followed otherwise than the cluster does.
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

/// Whether there is nothing in it but switches of foreign keys.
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

/// Refuses a list with a setting that can't be honoured, or with a transaction that isn't all of it. `act` judges a pragma
/// and its value.
pub(crate) fn check(
    list: &[Statement],
    place: Place,
    act: impl Fn(&str, &str) -> Result<Act, String>,
) -> Result<(), Halt> {
    let mut now = place;
    let mut idle = Idle::default();
    // A switch that would have to be followed.
    let mut ignored = false;
    for part in parts(list) {
        let late = now.transaction && now.is_used;
        match part {
            Part::Other if ignored => return Err(whole(TOO_LATE)),
            Part::Other => {
                now.is_used = true;
                idle = Idle::default();
            }
            Part::Pragma {
                name,
                value: Some(value),
            } => match act(&name, &value).map_err(|reason| whole(&reason))? {
                // SQLite ignores both there, which matters only to what stands behind.
                Act::ForeignKeys(false) if late && now.foreign_keys => {
                    if place.cluster.is_none() {
                        return Err(whole(TOO_LATE));
                    }
                    (ignored, idle.foreign_keys) = (true, Some(false));
                }
                Act::ForeignKeys(_) if late => {}
                Act::ForeignKeys(on) => (now.foreign_keys, idle.foreign_keys) = (on, Some(on)),
                Act::DeferForeignKeys(on) => idle.deferred = on,
                _ => {}
            },
            Part::Pragma { value: None, .. } => {}
            Part::Begin | Part::Commit | Part::Rollback => {
                if place.cluster.is_some() && !place.enclosed {
                    return Err(whole(&guard::transaction_control()));
                }
            }
        }
    }
    match place.cluster {
        Some(enforces) if idle.misleads(enforces, now.is_used) => Err(whole(IN_VAIN)),
        _ => Ok(()),
    }
}

/// Settings that no statement stands behind.
#[derive(Default)]
struct Idle {
    foreign_keys: Option<bool>,
    deferred: bool,
}

impl Idle {
    /// Whether its sender must believe that they hold for later requests. Behind other statements a tool only puts back what it takes for
    /// the default, which is harmless unless rows are lost by it.
    fn misleads(&self, enforces: bool, is_used: bool) -> bool {
        let off = enforces && self.foreign_keys == Some(false);
        let alone = self.foreign_keys == Some(!enforces) || self.deferred;
        off || (alone && !is_used)
    }
}

const TOO_LATE: &str = "PRAGMA foreign_keys=OFF has no effect within a transaction: send it before the first other statement of the request \
     or session";

const IN_VAIN: &str = "a setting of foreign keys holds for the rest of its request or session, and nothing stands behind this one: send it with the \
     statements that count on it. What holds for all requests is a setting of the whole cluster";

fn whole(reason: &str) -> Halt {
    refuse(
        ffi::SQLITE_AUTH,
        format!("{reason}. Nothing of the request was done"),
    )
}

/// A text that is nothing but [`Part::Other`] counts once where it stands again and again: no answer hangs on how many there are.
fn parts(list: &[Statement]) -> impl Iterator<Item = Part> {
    let mut plain = None;
    list.iter()
        .flat_map(move |statement| of_text(&statement.sql, &mut plain))
}

/// Only a text with such a word where a statement may begin is looked through. `plain`: the text before, if it has none.
fn of_text<'a>(sql: &'a str, plain: &mut Option<&'a str>) -> Box<dyn Iterator<Item = Part> + 'a> {
    if *plain == Some(sql) {
        return Box::new(std::iter::empty());
    }
    let mut behind = sql.match_indices(';').map(|(at, _)| &sql[at + 1..]);
    if may_begin(sql) || behind.any(may_begin) {
        *plain = None;
        return Box::new(statements(sql).map(of_statement));
    }
    *plain = Some(sql);
    let has_statement = StatementKind::of(sql) != StatementKind::Empty;
    Box::new(has_statement.then_some(Part::Other).into_iter())
}

/// Whether one of these words may come next, at once or behind a comment. It looks no further, since it is asked behind every `;`, those
/// in strings and comments too.
fn may_begin(sql: &str) -> bool {
    let rest = sql.trim_start_matches(WHITESPACE);
    // Most don't even begin with such a letter, and there may be millions.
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

fn of_statement(sql: &str) -> Part {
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
    fn a_pragma_is_read_as_sqlite_reads_it() {
        for (sql, name, value) in [
            ("PRAGMA a", "a", None),
            ("pragma main . a = 'b''c' ;", "a", Some("b'c")),
            ("PRAGMA/**/\"a\"(-- x\n-5)", "a", Some("-5")),
            ("PRAGMA a=+5", "a", Some("5")),
            ("PRAGMA a=", "a", Some("")),
            ("PRAGMA", "", None),
        ] {
            let (name, value) = (name.to_owned(), value.map(str::to_owned));
            assert_eq!(of_statement(sql), Part::Pragma { name, value }, "{sql}");
        }
    }

    fn checked(texts: &[&str], transaction: bool, cluster: bool) -> bool {
        let list = list(texts);
        let place = Place {
            transaction,
            enclosed: is_enclosed(&list),
            is_used: false,
            foreign_keys: cluster,
            cluster: Some(cluster),
        };
        let act = |name: &str, value: &str| match name {
            "foreign_keys" => Ok(Act::ForeignKeys(value == "ON")),
            "defer_foreign_keys" => Ok(Act::DeferForeignKeys(value == "ON")),
            "bad" => Err("no".to_owned()),
            _ => Ok(Act::Nothing(None)),
        };
        check(&list, place, act).is_ok()
    }

    #[test]
    fn a_setting_that_cant_be_honoured_refuses_all() {
        const OFF: &str = "PRAGMA foreign_keys=OFF";
        const ON: &str = "PRAGMA foreign_keys=ON";
        const DEFER: &str = "PRAGMA defer_foreign_keys=ON";
        for transaction in [false, true] {
            for cluster in [false, true] {
                let good = |texts: &[&str]| {
                    assert!(
                        checked(texts, transaction, cluster),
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
                    assert!(!checked(texts, transaction, cluster), "{texts:?}");
                }
            }
        }
        assert!(!checked(&["INSERT", OFF, "DROP"], true, true));
        assert!(checked(&["INSERT", OFF, "DROP"], false, true));
        assert!(!checked(&["INSERT", OFF], false, true));
        assert!(!checked(&["INSERT", OFF], true, true));
        assert!(checked(&[ON, "INSERT", OFF], true, false));
        assert!(!checked(&[ON, "INSERT", OFF, "DROP"], true, false));
        assert!(checked(&["INSERT", ON], false, false));
    }

    /// Every node looks at every request. Comments that never end made the time grow with the square of the text: this one would take
    /// a quarter of an hour.
    #[test]
    fn a_text_of_open_comments_is_looked_through_once() {
        for part in ["/*;", ";--"] {
            assert!(
                !is_enclosed(&list(&[&part.repeat((1 << 20) / 3)])),
                "{part}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in "(BEGIN|;|PRAGMA|END|TRIGGER|CREATE|=|\\(| |'|\\PC){0,12}") {
            let list = list(&[&text]);
            let _either = (is_enclosed(&list), checked(&[&text], true, true));
        }
    }
}
