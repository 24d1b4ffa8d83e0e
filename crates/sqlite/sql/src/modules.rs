//! Restrictions on virtual tables. The messages are replicated state, and must never be reworded.

use crate::Rules;
use crate::pragma::Role;
use rusqlite::hooks::AuthAction;

/// The modules that store all their data in the database, before [`Rules::V7`].
const MODULES: [&str; 8] = [
    "fts5",
    "fts5vocab",
    "fts4",
    "fts4aux",
    "fts3",
    "rtree",
    "rtree_i32",
    "geopoly",
];

/// SQLite's remaining modules, which expose details of the file or of the build.
const INTERNAL_MODULES: [&str; 3] = ["dbstat", "fts3tokenize", "sqlite_dbpage"];

/// Checks the module of a new virtual table. If only one node executes the statement, the modules
/// of the operator's extensions are allowed too, and SQLite reports an unknown module.
pub(crate) fn check_module(name: &str, rules: Rules, role: Role) -> Result<(), String> {
    let is = |module: &&str| module.eq_ignore_ascii_case(name);
    let mut allowed = MODULES.to_vec();
    if rules >= Rules::V7 {
        if is(&"geopoly") || (role != Role::Writer && !INTERNAL_MODULES.iter().any(is)) {
            return Ok(());
        }
        allowed.retain(|module| *module != "geopoly");
        allowed.push("vec0");
    }
    if allowed.iter().any(is) {
        return Ok(());
    }
    Err(format!(
        "virtual tables of module {name} aren't allowed; these are: {}",
        allowed.join(", ")
    ))
}

/// Rejects a client's change to a table in which `vec0` stores vectors. SQLite protects the other
/// shadow tables itself, but doesn't recognize a suffix that contains an underscore.
pub(crate) fn check_not_vector_storage(action: &AuthAction<'_>) -> Result<(), String> {
    use AuthAction as A;
    let (A::Insert { table_name }
    | A::Update { table_name, .. }
    | A::Delete { table_name }
    | A::DropTable { table_name }
    | A::AlterTable { table_name, .. }
    | A::CreateTable { table_name }
    | A::CreateIndex { table_name, .. }
    | A::CreateTrigger { table_name, .. }
    | A::CreateTempTrigger { table_name, .. }) = *action
    else {
        return Ok(());
    };
    const SUFFIX: &[u8] = b"_vector_chunks";
    match table_name.as_bytes() {
        [start @ .., b'0' | b'1', b'0'..=b'9']
            if start[start.len().saturating_sub(SUFFIX.len())..].eq_ignore_ascii_case(SUFFIX) =>
        {
            Err(format!(
                "table {table_name} may not be modified: the name is reserved for a vec0 table"
            ))
        }
        _ => Ok(()),
    }
}
