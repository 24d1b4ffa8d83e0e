//! Data written by earlier releases opens without loss. For each release, `tests/released` has the
//! data directories of a cluster and its query results.

use crate::backups::continuous::{restore, write_durably};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::mode::{mode, test_in_both_modes};
use crate::harness::waiting::until;
use liblzma::read::XzDecoder;
use rusqlite::Connection;
use serde_json::{Value, json};
use std::fs::{File, read, read_to_string, rename};
use std::path::Path;
use tar::Archive;
use tempfile::TempDir;

/// Extracts an archive of `tests/released`.
pub(crate) fn extract(name: &str) -> TempDir {
    let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released");
    let archive = File::open(archives.join(format!("{name}.tar.xz"))).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut archive = Archive::new(XzDecoder::new(archive));
    archive.unpack(directory.path()).unwrap();
    directory
}

/// Extracts the archive of a cluster. Returns its directory and the recorded results.
pub(crate) fn unpack(name: &str) -> (TempDir, Value) {
    let directory = extract(name);
    let look = read(directory.path().join("look.json")).unwrap();
    (directory, serde_json::from_slice(&look).unwrap())
}

/// Starts a cluster on the data directories n1, n2 and n3 in `directory`.
pub(crate) fn start_stored(directory: &Path, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_flags(3, flags);
    for node in &mut cluster.nodes {
        rename(directory.join(format!("n{}", node.id)), &node.directory).unwrap();
        let identity = read_to_string(node.directory.join("identity")).unwrap();
        let id = identity.lines().find_map(|line| line.strip_prefix("node "));
        node.id = id.unwrap().parse().unwrap();
    }
    cluster.start_all();
    until("the cluster has the safe defaults", || {
        let settings = cluster.nodes[0].status()["sqlrep"]["settings"].take();
        let safe = [
            "writers_wait",
            "driver_drop_keeps_rows",
            "key_expiry_by_age",
        ];
        safe.iter()
            .all(|name| settings[name] == "true")
            .then_some(())
    });
    cluster
}

/// The unpacked archive of one release, which is named by its commit.
struct Stored {
    directory: TempDir,
    /// Queries, each with the rows that the release returned.
    results: Vec<(String, Value)>,
    /// The lines that the change feed sent for the table `s`, if the release has a feed.
    feed: Value,
}

impl Stored {
    fn unpack(release: &str) -> Self {
        let (directory, look) = unpack(&format!("{release}-{}", mode()));
        let list = |name: &str| look[name].as_array().unwrap().clone().into_iter();
        let queries = list("look").map(|sql| sql.as_str().unwrap().to_owned());
        let results = queries.zip(list("rows")).collect();
        Self {
            directory,
            results,
            feed: look["feed"].clone(),
        }
    }

    /// Starts the cluster, and verifies its contents.
    fn start(&self, flags: &[&str]) -> Cluster {
        let cluster = start_stored(self.directory.path(), flags);
        self.check(&cluster);
        // The earlier release used this idempotency key, so a different write with it is rejected.
        let other = json!(["CREATE TABLE once (a)"]).to_string();
        let response = cluster.nodes[1].send_with_key("once-77", &other).unwrap();
        assert_eq!(response.status, 422, "{}", response.text);
        cluster.nodes[2].execute_ok("CREATE TABLE more (a)");
        cluster.assert_same_checksums();
        cluster
    }

    fn check(&self, cluster: &Cluster) {
        for (sql, rows) in &self.results {
            for node in &cluster.nodes {
                let found = rows_as_recorded(node, sql);
                assert_eq!(&found, rows, "{sql} at node {}", node.id);
            }
        }
    }

    /// Restores `backup` and compares it with the recorded results, without `more_tables`.
    fn check_backup(&self, backup: &Path, more_tables: &[&str]) {
        let (_directory, file) = restore(backup, &[]);
        let database = Connection::open(&file).unwrap();
        for table in more_tables {
            let drop = format!("DROP TABLE {table}");
            database.execute_batch(&drop).unwrap();
        }
        database.close().unwrap();
        // The results were recorded in the HTTP API's encoding.
        let mut cluster = Cluster::new(1);
        cluster.nodes[0].spawn(&[format!("--init-from={}", file.display())]);
        cluster.wait_until_ready();
        self.check(&cluster);
    }

    /// Verifies the stored backup, starts the cluster, and verifies that it continues that backup.
    fn start_with_backup(&self) -> Cluster {
        let backup = self.directory.path().join("backup");
        self.check_backup(&backup, &[]);

        let cluster = self.start(&[&format!("--backup={}", backup.display())]);
        let settings = &cluster.nodes[0].get("/settings").unwrap().1;
        assert!(settings.contains("54321"), "{settings}");
        write_durably(&cluster.nodes[0], "CREATE TABLE durable (a)");
        self.check_backup(&backup, &["more", "durable"]);
        cluster
    }
}

/// Returns the rows of a query as the releases did, which replaced the bytes of an untyped BLOB
/// that aren't UTF-8. Such a query now needs `blob_array`.
fn rows_as_recorded(node: &Client, sql: &str) -> Value {
    match node.rows(sql, "linearizable") {
        Err(error) if error.contains("blob_array") => {}
        rows => return rows.unwrap(),
    }
    let mut rows = node.rows(sql, "linearizable&blob_array").unwrap();
    let values = rows.as_array_mut().unwrap().iter_mut();
    for value in values.flat_map(|row| row.as_array_mut().unwrap()) {
        if value.is_array() {
            let bytes: Vec<u8> = serde_json::from_value(value.take()).unwrap();
            *value = String::from_utf8_lossy(&bytes).into();
        }
    }
    rows
}

/// Returns the lines of the transactions that changed `table`, as `node` streams them.
pub(crate) fn transactions(node: &Client, table: &str) -> Vec<String> {
    let path = format!("/v1/changes?after=beginning&until=now&tables={table}");
    let (status, stream) = node.get(&path).unwrap();
    assert_eq!(status, 200, "{stream}");
    let is_transaction = |line: &&str| line.starts_with(r#"data: {"type":"transaction""#);
    stream
        .lines()
        .filter(is_transaction)
        .map(str::to_owned)
        .collect()
}

fn data_directories_of_4d6e96b_open_without_loss() {
    Stored::unpack("4d6e96b").start(&[]);
}

fn data_directories_of_a834171_open_and_their_backup_continues() {
    Stored::unpack("a834171").start_with_backup();
}

fn data_directories_of_a612d3f_keep_their_backup_and_their_feed() {
    assert_backup_and_feed_are_kept("a612d3f");
}

fn data_directories_of_cc58f3e_keep_their_backup_and_their_feed() {
    assert_backup_and_feed_are_kept("cc58f3e");
}

fn data_directories_of_8232460_keep_their_backup_and_their_feed() {
    assert_backup_and_feed_are_kept("8232460");
}

fn data_directories_of_43452b6_keep_their_backup_and_their_feed() {
    assert_backup_and_feed_are_kept("43452b6");
}

fn data_directories_of_7eda2c3_keep_their_backup_and_their_feed() {
    assert_backup_and_feed_are_kept("7eda2c3");
}

fn assert_backup_and_feed_are_kept(release: &str) {
    let stored = Stored::unpack(release);
    let cluster = stored.start_with_backup();
    for node in &cluster.nodes {
        assert_eq!(json!(transactions(node, "s")), stored.feed);
    }
    // The stored index stays usable only while its pattern keeps its meaning.
    cluster.nodes[0].execute_ok("INSERT INTO words VALUES ('b'), ('x b'), ('bb')");
    for table in ["words INDEXED BY single_b", "words NOT INDEXED"] {
        let count = format!(r"SELECT count(*) FROM {table} WHERE w REGEXP '\<b\>'");
        assert_eq!(cluster.query_all(&count), json!([[3]]));
    }
}

test_in_both_modes!(
    data_directories_of_4d6e96b_open_without_loss,
    data_directories_of_a834171_open_and_their_backup_continues,
    data_directories_of_a612d3f_keep_their_backup_and_their_feed,
    data_directories_of_cc58f3e_keep_their_backup_and_their_feed,
    data_directories_of_8232460_keep_their_backup_and_their_feed,
    data_directories_of_43452b6_keep_their_backup_and_their_feed,
    data_directories_of_7eda2c3_keep_their_backup_and_their_feed,
);
