//! Turns the script of a migration into the statements of one transactional request.

use super::cascades::Rebuilds;
use super::foreign_keys::ForeignKeys;
use super::step::{Step, literal};
use super::text;
use sqlrep_lexer::{StatementKind, tokens};
use sqlrep_script::Script;

pub(super) const VIOLATED: &str = "rows violate a foreign key";

/// The statements of a script, and what they need.
#[derive(Default)]
pub(super) struct Migration {
    pub(super) steps: Vec<Step>,
    pub(super) foreign_keys: ForeignKeys,
}

/// Returns the name of a pragma in lower case, and its argument.
fn pragma(sql: &str) -> (String, Option<&str>) {
    let words = Vec::from_iter(
        tokens(sql)
            .skip(1)
            .map(|word| word.trim_matches(['"', '\'', '`', '[', ']'])),
    );
    let ([_, ".", words @ ..] | words) = &words[..];
    (
        words.first().unwrap_or(&"").to_ascii_lowercase(),
        words.get(2).copied(),
    )
}

/// Reads a script. Its own BEGIN and COMMIT are dropped, because all of it is one transaction.
/// `version` is the `user_version` that the command sets, and `keys` is `--foreign-keys`.
/// `rebuilds` has seen the scripts before this one.
pub(super) fn read(
    file: &[u8],
    version: Option<i32>,
    keys: Option<bool>,
    rebuilds: &mut Rebuilds,
) -> Result<Migration, String> {
    let (script, mut steps) = (text::decode(file)?, Vec::new());
    rebuilds.begin_script();
    let mut foreign_keys = ForeignKeys::new(keys);
    // A script that commits first leaves its tool's transaction, and that tool commits last.
    let (mut is_open, mut commits_first) = (false, None);
    for statement in Script::new(script.as_bytes()) {
        let statement = statement.map_err(|error| error.to_string())?;
        let (sql, line) = (statement.sql, statement.line);
        let kind = StatementKind::of(&sql);
        let is_partial = || tokens(&sql).any(|word| word.eq_ignore_ascii_case("to"));
        if kind == StatementKind::Vacuum || (kind == StatementKind::Rollback && !is_partial()) {
            return Err(format!(
                "line {line}: a migration can't contain VACUUM or ROLLBACK"
            ));
        }
        match kind {
            StatementKind::Empty => {}
            StatementKind::Begin | StatementKind::Commit => {
                is_open = kind == StatementKind::Begin;
                commits_first.get_or_insert(!is_open);
            }
            StatementKind::Pragma => match pragma(&sql) {
                (name, Some(value)) if name == "foreign_keys" => {
                    foreign_keys.request(value, line)?
                }
                (name, Some(value))
                    if name == "user_version"
                        && version.is_some_and(|to| value.parse() != Ok(to)) =>
                {
                    return Err(format!(
                        "line {line}: this version differs from --to-version"
                    ));
                }
                // Nobody would see the rows in which it reports violations.
                (name, table) if name == "foreign_key_check" => {
                    let table = table.map(|it| format!("({})", literal(it)));
                    let rows = format!("pragma_{name}{}", table.unwrap_or_default());
                    steps.push(Step::check(&rows, Some(line), VIOLATED));
                }
                _ => steps.push(Step::plain(sql, Some(line))),
            },
            _ => {
                steps.extend(foreign_keys.observe(&sql, line, rebuilds));
                steps.push(Step::plain(sql, Some(line)));
            }
        }
    }
    if is_open && commits_first != Some(true) {
        return Err("the script has a BEGIN without a COMMIT".to_owned());
    }
    foreign_keys.validate()?;
    steps.retain(|step| !step.guards_override || foreign_keys.is_overridden());
    Ok(Migration {
        steps,
        foreign_keys,
    })
}
