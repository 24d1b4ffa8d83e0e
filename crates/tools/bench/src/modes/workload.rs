//! The workloads, which are identical for both modes and for plain SQLite.
//!
//! A job is a pure function of its number, so every subject performs the same work for job 7. Job
//! numbers never repeat within a run, so an UPDATE always changes its row. Texts are 100 bytes
//! long, and about half of each text is generated randomly from 64 characters.

use crate::BenchError;
use crate::http::client::post;
use sqlrep_sql::{Parameter, Request, Shape, Statement, Value};
use sqlrep_vfs::rusqlite::types::Assign;
use sqlrep_vfs::rusqlite::{Connection, ToSql, params_from_iter};

/// Number of rows in the table that is updated and read.
pub(crate) const ROWS: u64 = 100_000;

/// The constant half of each text.
const CONSTANT_TEXT: &str = "a row as benchmarks have them, half of it as always";

/// Length of the random half of each text.
const RANDOM_LEN: usize = 100 - CONSTANT_TEXT.len();

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const INSERT: &str = "INSERT INTO t (b) VALUES (?)";
const INSERT_INDEXED: &str = "INSERT INTO x (k, b) VALUES (?, ?)";
const UPDATE: &str = "UPDATE u SET b = ? WHERE id = ?";
pub(crate) const SELECT: &str = "SELECT b FROM u WHERE id = ?";

/// A benchmark workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Appends one row to a table.
    Insert,
    /// Inserts one row with a random key into an indexed table.
    Index,
    /// Updates one of 100,000 rows.
    Update,
    /// Inserts ten rows in one transaction.
    Small,
    /// Inserts a thousand rows in one transaction.
    Bulk,
    /// Runs nine point reads for each UPDATE.
    Mixed,
}

impl Workload {
    /// All workloads, in report order.
    pub const ALL: [Self; 6] = [
        Self::Insert,
        Self::Index,
        Self::Update,
        Self::Small,
        Self::Bulk,
        Self::Mixed,
    ];

    /// Returns the description for display.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Insert => "INSERT of one row",
            Self::Index => "INSERT with a random index",
            Self::Update => "UPDATE of a random row",
            Self::Small => "transactions of 10 INSERTs",
            Self::Bulk => "transactions of 1,000 INSERTs",
            Self::Mixed => "90 % point SELECTs, 10 % UPDATEs",
        }
    }

    /// Returns the name used in JSON output and in flags.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Insert => "insert",
            Self::Index => "index",
            Self::Update => "update",
            Self::Small => "small",
            Self::Bulk => "bulk",
            Self::Mixed => "mixed",
        }
    }

    pub(crate) fn job(self, number: u64) -> Job {
        let (random, id) = (mixed(number), 1 + mixed(!number) % ROWS);
        let one = |sql, values| vec![(sql, values)];
        let text = || Value::Text(text(random));
        let statements = match self {
            Self::Insert => one(INSERT, vec![text()]),
            Self::Index => one(INSERT_INDEXED, vec![integer(random >> 1), text()]),
            Self::Small => inserts(random, 10),
            Self::Bulk => inserts(random, 1000),
            Self::Mixed if !number.is_multiple_of(10) => one(SELECT, vec![integer(id)]),
            Self::Update | Self::Mixed => one(UPDATE, vec![text(), integer(id)]),
        };
        Job { statements }
    }
}

fn inserts(random: u64, count: u64) -> Vec<(&'static str, Vec<Value>)> {
    let row = |at| (INSERT, vec![Value::Text(text(mixed(random ^ at)))]);
    (0..count).map(row).collect()
}

/// Returns the statements that create and fill the tables. Each is sent as a separate request and
/// is idempotent.
pub(crate) fn tables() -> [String; 5] {
    [
        "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b TEXT)".to_owned(),
        "CREATE TABLE IF NOT EXISTS x (id INTEGER PRIMARY KEY, k INTEGER, b TEXT)".to_owned(),
        "CREATE INDEX IF NOT EXISTS x_k ON x (k)".to_owned(),
        "CREATE TABLE IF NOT EXISTS u (id INTEGER PRIMARY KEY, b TEXT)".to_owned(),
        format!(
            "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {ROWS}) \
             INSERT OR IGNORE INTO u SELECT x, '{CONSTANT_TEXT}' || substr(hex(randomblob(25)), 1, {RANDOM_LEN}) FROM n"
        ),
    ]
}

/// Applies SplitMix64's finalizer, which maps similar inputs to very different outputs.
pub(crate) fn mixed(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn text(mut random: u64) -> String {
    let mut text = String::with_capacity(CONSTANT_TEXT.len() + RANDOM_LEN);
    text.push_str(CONSTANT_TEXT);
    for at in 0..RANDOM_LEN {
        if at % 10 == 9 {
            random = mixed(random);
        }
        let letter =
            usize::try_from(random >> (at % 10 * 6) & 63).expect("the index is less than 64");
        text.push(char::from(LETTERS[letter]));
    }
    text
}

fn integer(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// One request, whose statements form one transaction.
pub(crate) struct Job {
    statements: Vec<(&'static str, Vec<Value>)>,
}

impl Job {
    /// Returns whether the job only reads.
    pub(crate) fn reads(&self) -> bool {
        self.statements.iter().all(|(sql, _)| *sql == SELECT)
    }

    /// Converts the job to a request for an in-process node.
    pub(crate) fn request(self) -> Request {
        let shape = match self.reads() {
            true => Shape::Query,
            false => Shape::Execute,
        };
        let transaction = self.statements.len() > 1;
        let statement = |(sql, values): (&str, Vec<Value>)| Statement {
            sql: sql.to_owned(),
            parameters: values.into_iter().map(Parameter::Positional).collect(),
        };
        Request {
            statements: self.statements.into_iter().map(statement).collect(),
            transaction,
            shape,
            ..Request::default()
        }
    }

    /// Appends the job to `out` as an HTTP request. Job texts contain no characters that need JSON
    /// escaping.
    pub(crate) fn http(&self, out: &mut Vec<u8>) {
        let mut body = String::from("[");
        for (at, (sql, values)) in self.statements.iter().enumerate() {
            body.push_str(if at == 0 { "[\"" } else { ",[\"" });
            body.push_str(sql);
            body.push('"');
            for value in values {
                body.push_str(&match value {
                    Value::Text(text) => format!(",\"{text}\""),
                    Value::Integer(number) => format!(",{number}"),
                    _ => unreachable!("job parameters are only texts and integers"),
                });
            }
            body.push(']');
        }
        body.push(']');
        let path = match (self.reads(), self.statements.len()) {
            (true, _) => "/db/query?level=weak",
            (false, 1) => "/db/execute",
            (false, _) => "/db/execute?transaction",
        };
        post(out, path, &body);
    }

    /// Runs the job on plain SQLite.
    pub(crate) fn plain(&self, sqlite: &Connection) -> Result<(), BenchError> {
        if let [(sql, values)] = &self.statements[..] {
            return one(sqlite, sql, values);
        }
        let transaction = sqlite.unchecked_transaction()?;
        for (sql, values) in &self.statements {
            one(&transaction, sql, values)?;
        }
        Ok(transaction.commit()?)
    }
}

fn one(sqlite: &Connection, sql: &str, values: &[Value]) -> Result<(), BenchError> {
    let mut statement = sqlite.prepare_cached(sql)?;
    let values = params_from_iter(values.iter().map(Bound));
    if sql == SELECT {
        let _text: String = statement.query_row(values, |row| row.get(0))?;
    } else {
        statement.execute(values)?;
    }
    Ok(())
}

struct Bound<'a>(&'a Value);

impl ToSql for Bound<'_> {
    fn to_sql(&self, target: Assign<'_>) -> sqlrep_vfs::rusqlite::Result<()> {
        match self.0 {
            Value::Integer(number) => target.assign_int(*number),
            Value::Text(text) => target.assign_transient_text(text),
            _ => unreachable!("job parameters are only texts and integers"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn texts_are_100_bytes_long_and_half_random() {
        let texts: BTreeSet<String> = (0..1000).map(|number| text(mixed(number))).collect();
        assert_eq!(texts.len(), 1000);
        assert!(texts.iter().all(|text| text.len() == 100));
        assert!((48..=52).contains(&RANDOM_LEN));
    }

    #[test]
    fn every_job_runs_on_plain_sqlite_and_converts_to_both_request_types() {
        let sqlite = Connection::open_in_memory().unwrap();
        for sql in tables() {
            sqlite.execute_batch(&sql).unwrap();
        }
        for work in Workload::ALL {
            for number in 0..20 {
                let job = work.job(number);
                job.plain(&sqlite).unwrap();
                let mut http = Vec::new();
                job.http(&mut http);
                let http = String::from_utf8(http).unwrap();
                let body = http.split_once("\r\n\r\n").unwrap().1;
                let json: serde_json::Value = serde_json::from_str(body).unwrap();
                let (reads, statements) = (job.reads(), job.statements.len());
                assert_eq!(json.as_array().unwrap().len(), statements);
                assert_eq!(http.contains("/db/query"), reads);
                let request = job.request();
                assert_eq!(request.statements.len(), statements);
                assert_eq!(request.shape == Shape::Query, reads);
            }
        }
        let count = |sql| -> i64 { sqlite.query_row(sql, [], |row| row.get(0)).unwrap() };
        assert_eq!(count("SELECT count(*) FROM t"), 20 + 20 * 10 + 20 * 1000);
        assert_eq!(count("SELECT count(*) FROM x"), 20);
        assert_eq!(count("SELECT count(*) FROM u"), 100_000);
        assert!(count("SELECT min(length(b)) FROM u") >= 99);
    }

    #[test]
    fn one_in_ten_mixed_jobs_writes() {
        let writes = (0..1000).filter(|number| !Workload::Mixed.job(*number).reads());
        assert_eq!(writes.count(), 100);
    }
}
