//! `sqlrep replicate` and `sqlrep restore` with Litestream's configuration file and flags.

use crate::harness::command::{Run, program, run};
use crate::harness::process::free_addresses;
use crate::harness::waiting::{LIMIT, until};
use rusqlite::{Connection, OpenFlags};
use serde_json::Value;
use sqlrep_launcher::{Process, Signal};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const ONE_DATABASE: &str = "dbs: [{path: ./app.db, replica: {path: backup, sync-interval: 5ms}}]";

/// A working directory with a configuration file.
struct Site(TempDir);

impl Site {
    fn new(config: impl AsRef<[u8]>) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        fs::write(site.path("litestream.yml"), config).unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = program();
        command
            .args(line.split(' '))
            .env("LITESTREAM_CONFIG", "litestream.yml")
            .env("no_proxy", "*")
            .env_remove("LOG_LEVEL")
            .current_dir(self.0.path());
        command
    }

    fn run(&self, line: &str) -> Run {
        run(self.command(line), "")
    }

    fn succeed(&self, line: &str) -> Run {
        let done = self.run(line);
        assert_eq!(done.code, Some(0), "{line}: {done:?}");
        done
    }

    fn start(&self, line: &str) -> Process {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("log"));
        Process::spawn(self.command(line).stderr(log.unwrap())).unwrap()
    }

    fn stop(&self, mut process: Process) {
        process.signal(Signal::TERM).unwrap();
        let status = process.wait_timeout(LIMIT).unwrap().unwrap();
        assert!(
            status.success(),
            "{:?}",
            fs::read_to_string(self.path("log"))
        );
    }

    /// Inserts a row into the database `name`, which is created if necessary.
    fn insert(&self, name: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        let sql = "PRAGMA journal_mode = wal; CREATE TABLE IF NOT EXISTS t (x);
                   INSERT INTO t VALUES (randomblob(9000))";
        let application = Connection::open(self.path(name)).unwrap();
        application.execute_batch(sql).unwrap();
    }

    fn reader(&self, name: &str) -> Connection {
        Connection::open_with_flags(self.path(name), OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap()
    }

    /// Waits until the backup of the database `name` has the same rows as the database.
    fn until_backed_up(&self, name: &str) {
        let expected = rows(&self.reader(name));
        until(&format!("{name} is backed up"), || {
            let restored = self.run(&format!("restore -force -o check/db {name}"));
            let is_restored = restored.code == Some(0);
            (is_restored && rows(&self.reader("check/db")) == expected).then_some(())
        });
    }
}

fn rows(database: &Connection) -> Option<String> {
    let all = "SELECT group_concat(hex(x)) FROM t";
    database.query_row(all, [], |row| row.get(0)).ok()
}

fn metrics(address: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).ok()?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    Some(response)
}

#[test]
fn a_watched_directory_is_replicated_and_reported_in_the_metrics() {
    let address = &free_addresses(1)[0];
    let site = Site::new(format!(
        "addr: {address}\nsync-interval: 5ms\n\
         dbs: [{{dir: data, pattern: '*', recursive: true, watch: true, replica: {{path: r}}}}]"
    ));
    site.insert("data/first.db");
    fs::write(site.path("data/notes.txt"), "this is not a database").unwrap();
    let replicate = site.start("replicate");
    site.until_backed_up("data/first.db");
    site.insert("data/new/second.db");
    site.until_backed_up("data/new/second.db");
    assert!(site.path("r/new/second.db/ltx").is_dir());
    let first = site.path("data/first.db").canonicalize().unwrap();
    let labels = format!("db=\"{}\",replica=\"r/first.db\"", first.display());
    let gauge = format!("sqlrep_replicate_failing{{{labels}}} 0\n");
    let text = metrics(address).unwrap();
    assert!(text.contains(&gauge) && !text.contains("notes"), "{text}");
    assert_eq!(site.succeed("databases").out.lines().count(), 3);

    fs::remove_dir_all(site.path("data/new")).unwrap();
    until("the removed database leaves the metrics", || {
        (!metrics(address)?.contains("second.db")).then_some(())
    });
    site.insert("data/last.db");
    site.stop(replicate);
    site.succeed("restore -o last.db data/last.db");
    assert_eq!(
        rows(&site.reader("last.db")),
        rows(&site.reader("data/last.db"))
    );
    site.succeed("restore data/new/second.db");
}

#[test]
fn a_heartbeat_is_sent_only_after_the_database_is_backed_up() {
    let monitor = TcpListener::bind("127.0.0.1:0").unwrap();
    monitor.set_nonblocking(true).unwrap();
    let address = monitor.local_addr().unwrap();
    let site = Site::new(format!(
        "heartbeat-url: http://ann:hush@{address}/ping?a=1\n{ONE_DATABASE}"
    ));
    let replicate = site.start("replicate");
    until("replicate waits for the database", || {
        let log = fs::read_to_string(site.path("log")).unwrap();
        log.contains("doesn't exist yet").then_some(())
    });
    assert!(monitor.accept().is_err());
    site.insert("app.db");
    for (path, status) in [("/ping?a=1", "302 Found"), ("/moved", "200 OK")] {
        let (mut stream, _) = until("a heartbeat arrives", || monitor.accept().ok());
        stream.set_nonblocking(false).unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], format!("GET {path} HTTP/1.1"));
        assert!(head.concat().contains("Basic YW5uOmh1c2g="), "{head:?}");
        let headers = "Location: /moved\r\nContent-Length: 0\r\nConnection: close";
        write!(stream, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n").unwrap();
    }
    site.stop(replicate);
}

#[test]
fn a_missing_database_is_restored_before_the_command_starts() {
    let site = Site::new(ONE_DATABASE);
    fs::write(site.path("app.sh"), "cp app.db seen.db || touch empty").unwrap();
    let start = || {
        let mut command = site.command("replicate -restore-if-db-not-exists -exec");
        command.arg("sh app.sh");
        run(command, "")
    };
    assert_eq!(start().code, Some(0));
    assert!(site.path("empty").exists());

    site.insert("app.db");
    site.succeed("replicate -once -force-snapshot -enforce-retention");
    let expected = rows(&site.reader("app.db"));
    let remove_database = || {
        for entry in fs::read_dir(site.0.path()).unwrap().map(Result::unwrap) {
            if entry.file_name().to_string_lossy().contains(".db") {
                fs::remove_file(entry.path()).unwrap();
            }
        }
    };
    remove_database();
    assert_eq!(start().code, Some(0));
    assert_eq!(rows(&site.reader("seen.db")), expected);

    remove_database();
    fs::remove_file(site.path("empty")).unwrap();
    fs::remove_dir_all(site.path("backup/ltx/9")).unwrap();
    assert_eq!(start().code, Some(6));
    assert!(!site.path("empty").exists() && !site.path("seen.db").exists());
}

#[test]
fn a_followed_database_stays_current_for_an_open_reader() {
    let site = Site::new(ONE_DATABASE);
    site.insert("app.db");
    site.insert("other.db");
    let replicate = site.start("replicate");
    site.until_backed_up("app.db");
    let rejected = site.run("restore -f -o other.db app.db");
    assert!(rejected.err.contains("doesn't follow"), "{rejected:?}");

    let follow = "restore -f -follow-interval 5ms -o new/copy.db app.db";
    let mut follower = site.start(follow);
    until("the copy exists", || {
        site.path("new/copy.db").metadata().ok()
    });
    let (original, copy) = (site.reader("app.db"), site.reader("new/copy.db"));
    for round in 0..5 {
        match round {
            2 => {
                assert!(site.run(follow).err.contains("another process"));
                follower.kill().unwrap();
                follower = site.start(follow);
            }
            3 => {
                let intruder = Connection::open(site.path("new/copy.db")).unwrap();
                intruder.execute_batch("DELETE FROM t").unwrap();
            }
            4 => {
                let application = Connection::open(site.path("app.db")).unwrap();
                application.execute_batch("DELETE FROM t; VACUUM").unwrap();
            }
            _ => {}
        }
        site.insert("app.db");
        until("the copy is current", || {
            (rows(&copy) == rows(&original)).then_some(())
        });
    }
    let check = copy.pragma_query_value(None, "integrity_check", |row| row.get::<_, String>(0));
    assert_eq!(check.unwrap(), "ok");
    site.stop(follower);
    site.stop(replicate);
}

#[test]
fn a_utf16_file_selects_the_format_and_level_of_the_log() {
    let logging = "logging: {level: info, type: json, stderr: false, source: true}";
    let text = format!("\u{feff}{logging}\r\nsnapshot-interval: 1h\r\n{ONE_DATABASE}\r\n");
    let site = Site::new(Vec::from_iter(
        text.encode_utf16().flat_map(u16::to_le_bytes),
    ));
    site.insert("app.db");
    let log = site.succeed("replicate -once").out;
    let lines = log.lines().map(|line| line.parse().unwrap());
    let lines: Vec<Value> = lines.collect();
    assert!(lines[0].to_string().contains("Litestream 0.3"), "{log}");
    assert_eq!(lines[1]["level"], "INFO");
    assert!(lines[1]["line_number"].is_number(), "{log}");
    assert_eq!(site.succeed("replicate -once -log-level error").out, "");

    let restored = site.succeed("restore -json -o copy.db app.db").out;
    assert_eq!(restored.parse::<Value>().unwrap()["replica"], "file");
}

#[test]
fn settings_that_could_have_no_effect_are_rejected() {
    let site = Site::new("dbs: [{dir: ., pattern: '*.db', replica: {path: backup}}]");
    for (line, expected) in [
        ("replicate", "no SQLite database that matches *.db"),
        ("replicate -force-snapshot", "--once"),
        ("replicate -enforce-retention", "--once"),
        ("replicate -config other.yml a.db backup", "not both"),
        ("restore -f -txid 0000000000000001 a.db", "--txid"),
        ("restore -follow-interval 1s a.db", "--follow"),
        ("restore -f -follow-interval 0s a.db", "greater than 0"),
        ("databases -config /dev/zero", "16 MiB"),
    ] {
        let done = site.run(line);
        assert_eq!(done.code, Some(2), "{line}: {done:?}");
        assert!(done.err.contains(expected), "{line}: {done:?}");
    }
}

#[test]
fn a_database_that_is_listed_twice_causes_a_warning() {
    for (second, consequence) in [
        ("path: data/app.db", "WAL"),
        ("path: ./data/../data/app.db", "WAL"),
        ("path: link.db", "WAL"),
        ("path: volume/app.db", "WAL"),
        ("dir: volume, pattern: '*.db'", "backed up only to first"),
    ] {
        let site = Site::new(format!(
            "dbs: [{{path: data/app.db, replica: {{path: first}}}},
                   {{{second}, replica: {{path: second}}}}]"
        ));
        site.insert("data/app.db");
        site.insert("data/other.db");
        std::os::unix::fs::symlink("data/app.db", site.path("link.db")).unwrap();
        std::os::unix::fs::symlink("data", site.path("volume")).unwrap();
        let log = site.succeed("replicate -once").err;
        let warnings = log.lines().filter(|line| line.contains("more than once"));
        let warnings = Vec::from_iter(warnings);
        assert_eq!(warnings.len(), 1, "{second}: {log}");
        assert!(warnings[0].contains(consequence), "{second}: {log}");
    }
}

#[test]
fn a_wal_beyond_its_limit_causes_one_warning() {
    let site = Site::new(
        "dbs: [{path: app.db, truncate-page-n: 10, replica: {path: backup, sync-interval: 5ms}}]",
    );
    site.insert("app.db");
    let replicate = site.start("replicate");
    site.until_backed_up("app.db");
    let long_reader = site.reader("app.db");
    long_reader.execute_batch("BEGIN").unwrap();
    assert!(rows(&long_reader).is_some());
    for _ in 0..3 {
        (0..5).for_each(|_| site.insert("app.db"));
        site.until_backed_up("app.db");
    }
    site.stop(replicate);
    let log = fs::read_to_string(site.path("log")).unwrap();
    assert_eq!(log.matches("beyond its limit").count(), 1, "{log}");
}
