//! The workloads. `xtask/peers/load/load.go` implements the same workloads.

use std::str::FromStr;
use std::time::Duration;

/// Number of rows in the table that is updated and read.
pub const ROWS: i64 = 100_000;

/// Number of rows per transaction.
pub const BATCH: usize = 100;

pub const TABLES: [&str; 2] = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, b TEXT)",
    "CREATE TABLE u (id INTEGER PRIMARY KEY, b TEXT)",
];
pub const FILL: &str = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 100000) \
    INSERT INTO u SELECT x, printf('%0100d', x) FROM n";
pub const INSERT: &str = "INSERT INTO t (b) VALUES (?)";
pub const UPDATE: &str = "UPDATE u SET b = ? WHERE id = ?";
pub const SELECT: &str = "SELECT b FROM u WHERE id = ?";

#[derive(Clone, Copy)]
pub enum Workload {
    /// Creates and fills the tables.
    Prepare,
    /// Reports one operation if this node is the leader, and none otherwise.
    Leads,
    Insert,
    Update,
    /// Inserts a hundred rows in one transaction.
    Transaction,
    Select,
}

/// The parameters of one slice of load.
#[derive(Clone, Copy)]
pub struct LoadSpec {
    pub work: Workload,
    pub clients: u64,
    pub duration: Duration,
}

impl FromStr for LoadSpec {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let unknown = || {
            format!(
                "invalid command {line}: expected a workload, a number of clients and milliseconds"
            )
        };
        let words: Vec<&str> = line.split(' ').collect();
        let [work, clients, milliseconds] = words[..] else {
            return Err(unknown());
        };
        let work = match work {
            "prepare" => Workload::Prepare,
            "leads" => Workload::Leads,
            "insert" => Workload::Insert,
            "update" => Workload::Update,
            "transaction" => Workload::Transaction,
            "select" => Workload::Select,
            _ => return Err(unknown()),
        };
        Ok(Self {
            work,
            clients: clients.parse().map_err(|_| unknown())?,
            duration: Duration::from_millis(milliseconds.parse().map_err(|_| unknown())?),
        })
    }
}

/// The result of a slice.
#[derive(Clone, Copy, Default)]
pub struct SliceResult {
    pub operations: u64,
    pub rejected: u64,
    pub seconds: f64,
}

/// A seeded pseudorandom number generator (SplitMix64).
pub struct Random(pub u64);

impl Random {
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random ID from the table that is updated and read.
    pub fn id(&mut self) -> i64 {
        1 + (self.number() >> 1) as i64 % ROWS
    }

    /// Returns a 100-byte text of which about half is random.
    pub fn text(&mut self) -> String {
        let (first, second, third) = (self.number(), self.number(), self.number());
        format!("{first:016x}{second:016x}{third:016x}{:052}", 0)
    }
}
