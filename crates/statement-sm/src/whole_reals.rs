//! Recognizes a database whose checksum can't be compared between SQLite 3.54.1 and 3.55.0.
//!
//! For a whole number in a REAL column, the earlier version often stored eight bytes, and the later
//! one stores a short integer. Both read as the same value. If a database has such a number, pages
//! that differ after a replay therefore don't prove that a row differs.

use sqlrep_sql::{Outcome, ReadLimits, Request, Value};
use sqlrep_state_machine::{LocalReader, ReplicaError};

/// Returns a query for each column whose declared type can give it REAL affinity.
const SEARCHES: &str = r#"
    SELECT format('SELECT 1 FROM "%w" WHERE typeof("%w") = ''real'' AND "%w" = round("%w") LIMIT 1',
        t.name, c.name, c.name, c.name)
    FROM sqlite_schema AS t, pragma_table_info(t.name) AS c
    WHERE t.type = 'table' AND t.rootpage > 0
        AND (c.type LIKE '%REAL%' OR c.type LIKE '%FLOA%' OR c.type LIKE '%DOUB%')"#;

/// Returns whether the database is known to have a whole number in a REAL column.
pub(crate) fn has_whole_real(reader: &mut LocalReader) -> Result<bool, ReplicaError> {
    for row in query(reader, SEARCHES)? {
        if let [Value::Text(search)] = &row[..]
            && !query(reader, search)?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A query that SQLite rejects finds nothing, so that the difference of the checksums stands.
fn query(reader: &mut LocalReader, sql: &str) -> Result<Vec<Vec<Value>>, ReplicaError> {
    let reply = reader.run(&Request::query(sql), &ReadLimits::default())?;
    Ok(match reply.outcomes.into_iter().next() {
        Some(Outcome::Rows(rows)) => rows.values,
        _ => Vec::new(),
    })
}
