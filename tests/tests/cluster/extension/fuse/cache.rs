//! The kernel's cache of a connection's database file, and the mappings that it makes possible.

use super::{Daemon, Mounted, Stop, path_on};
use crate::extension::direct_reads::with_tiny_cache;
use crate::harness::waiting::until;
use rustix::fs::{Mode, OFlags};
use serde_json::json;
use sqlrep_launcher::{Process, clean_command};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

const SUM: &str = "SELECT sum(n) FROM t";
const INCREMENT: &str = "UPDATE t SET n = n + 1";
const MMAP: &str = "'mmap_size = 1000000000'";

/// Returns a statement that adds `rows` rows of about 3 kB, in which `n` is 1.
fn insert(rows: u32) -> String {
    format!(
        "INSERT INTO t WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c \
         LIMIT {rows}) SELECT zeroblob(3000), 1 FROM c"
    )
}

fn start(flags: &[&str], rows: u32) -> Mounted {
    let cluster = Mounted::start(flags);
    cluster.nodes[0].execute_ok("CREATE TABLE t (padding, n)");
    cluster.nodes[0].execute_ok(&insert(rows));
    cluster
}

fn start_tracing(cluster: &Mounted) -> Daemon {
    Daemon::start_at(&cluster.marker(0), path_on(cluster, 0), "sqlrep=trace")
}

/// Starts a daemon that has few pages of its own, and waits only briefly for its node.
fn start_impatient(cluster: &Mounted) -> Daemon {
    let marker = with_tiny_cache(&cluster.marker(0), Some(Duration::from_secs(3)));
    Daemon::start_at(&marker, path_on(cluster, 0), "info")
}

fn database_reads(daemon: &Daemon) -> usize {
    let is_read = |line: &&str| line.contains("request read (") && line.contains("Database");
    daemon.log().lines().filter(is_read).count()
}

/// A running `program.py`.
struct Program(Process);

impl Program {
    /// Starts the program, and calls its function `connect` with `arguments`.
    fn connect(daemon: &Daemon, arguments: &str) -> Self {
        let mut command = clean_command("python3");
        command.args(["-c", include_str!("program.py")]);
        command.arg(&daemon.path);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut program = Self(Process::spawn(&mut command).unwrap());
        assert_eq!(program.eval(&format!("connect({arguments})")), "None");
        program
    }

    fn send(&mut self, expression: &str) {
        writeln!(self.0.stdin().unwrap(), "{expression}").unwrap();
    }

    /// Returns the value of a Python expression, or the signal that has killed the program.
    fn eval(&mut self, expression: &str) -> String {
        self.send(expression);
        let value = self.0.read_line().unwrap();
        value.unwrap_or_else(|| format!("signal {:?}", self.0.wait().unwrap().signal()))
    }

    fn sql(&mut self, statement: &str) -> String {
        self.eval(&format!("sql({statement:?})"))
    }

    fn cached_bytes(&mut self) -> u64 {
        self.eval("cached_bytes()").parse().unwrap()
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_transaction_reads_exactly_the_state_of_its_start() {
    for page_size in [512, 4096, 65536] {
        let cluster = start(&[&format!("--page-size={page_size}")], 300);
        let daemon = Daemon::start(&cluster, 0);
        let mut programs = ["", MMAP, "options='mode=ro'"].map(|it| Program::connect(&daemon, it));
        let (growth, shrinking) = (insert(200), "DELETE FROM t WHERE rowid % 3 > 0");
        let changes = [INCREMENT, &growth, shrinking, "VACUUM", &growth, INCREMENT];
        let sum = || cluster.query_all(SUM)[0][0].to_string();
        // Another connection writes, or else the last program before the readers.
        let first_readers = [0, 0, 0, 0, 0, 0, 1, 2, 1, 2, 2, 1];
        for (change, first_reader) in changes.iter().cycle().zip(first_readers) {
            let before = sum();
            let (writers, readers) = programs.split_at_mut(first_reader);
            for reader in &mut *readers {
                reader.sql("BEGIN");
                assert_eq!(reader.sql(SUM), before, "{page_size}, before {change}");
                if first_reader == 0 && page_size >= 4096 {
                    assert!(reader.cached_bytes() > 300_000);
                }
            }
            match writers.last_mut() {
                Some(writer) => assert_eq!(writer.sql(change), "None"),
                None => assert_eq!(daemon.open().execute_batch(change), Ok(())),
            }
            for reader in readers {
                assert_eq!(reader.sql(SUM), before, "{page_size}, during {change}");
                reader.sql("COMMIT");
            }
            let after = sum();
            for program in &mut programs {
                assert_eq!(program.sql(SUM), after, "{page_size}, after {change}");
            }
        }
        cluster.nodes[1].execute_ok(INCREMENT);
        for program in &mut programs {
            assert_eq!(program.sql(SUM), sum());
            assert_eq!(program.sql("PRAGMA integrity_check"), "ok");
        }
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_scan_needs_few_requests_and_its_repetition_none_unless_it_has_the_writer() {
    let cluster = start(&[], 2000);
    let daemon = start_tracing(&cluster);
    let mut program = Program::connect(&daemon, "");
    let mut reads = |statement| {
        let before = database_reads(&daemon);
        assert!(!program.sql(statement).starts_with("SQLITE"));
        database_reads(&daemon) - before
    };
    assert!((1..80).contains(&reads(SUM)));
    assert_eq!(reads(SUM), 0);

    // Only a request can extend the writer's time limit.
    reads("BEGIN IMMEDIATE");
    for _ in 0..3 {
        assert!((20..80).contains(&reads(SUM)));
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_new_connection_needs_few_requests_for_its_wal_and_index() {
    let cluster = start(&[], 1);
    let daemon = start_tracing(&cluster);
    assert_eq!(super::number(&daemon.open(), SUM), Ok(1));
    let log = daemon.log();
    let count = |request: &str, file: &str| {
        let is_match = |line: &&str| line.contains(request) && line.contains(file);
        log.lines().filter(is_match).count()
    };
    let lookups = ["-wal", "-shm"].map(|file| count("request lookup", file));
    let stats = ["Wal", "Index"].map(|file| count("request getattr", file));
    assert!(
        lookups == [1, 1] && stats.iter().all(|it| *it <= 1),
        "{log}"
    );
}

#[test]
#[ignore = "needs FUSE"]
fn a_program_with_mmap_size_gets_errors_during_an_outage() {
    let mut cluster = start(&[], 2000);
    let daemon = start_impatient(&cluster);
    let immutable = format!("{MMAP}, options='immutable=1'");
    let mut programs = [MMAP, MMAP, MMAP, &immutable].map(|it| Program::connect(&daemon, it));
    // Exclusive mode maps the whole file, and a new limit maps it again outside a transaction.
    for pragma in ["EXCLUSIVE", "NORMAL"] {
        programs[1].sql(&format!("PRAGMA locking_mode = {pragma}"));
        programs[1].sql("BEGIN IMMEDIATE");
        programs[1].sql("PRAGMA mmap_size = 900000000");
        assert_eq!(programs[1].sql(SUM), "2000");
        programs[1].sql("COMMIT");
    }
    assert_eq!(programs[2].sql(SUM), "2000");
    programs[2].sql("PRAGMA mmap_size = 900000000");
    for program in &mut programs {
        program.sql("BEGIN");
        assert_eq!(program.sql(SUM), "2000");
        assert_eq!(program.eval("evict()"), "0");
    }

    cluster.nodes[0].kill();
    for program in &mut programs {
        assert_eq!(program.sql(SUM), "SQLITE_IOERR_READ");
        assert_eq!(program.eval("mapped_pages(), evict()"), "(1, 0)");
        assert_eq!(program.eval("read_mapping()"), "SQLite format 3");
    }
    assert_eq!(programs[0].sql(SUM), "SQLITE_IOERR_READ");
    cluster.spawn(0);
    cluster.wait_until_ready();
    assert_eq!(programs[0].sql(SUM), "2000");
}

#[test]
#[ignore = "needs FUSE"]
fn a_program_that_maps_the_file_in_exclusive_mode_is_stopped_as_without_a_mapping() {
    let mut cluster = start(&[], 2000);
    let daemon = start_impatient(&cluster);
    let mut program = Program::connect(&daemon, &format!("'locking_mode = EXCLUSIVE', {MMAP}"));
    assert_eq!(program.sql(SUM), "2000");
    assert_eq!(program.eval("mapped_pages() > 100"), "True");
    program.send(&format!(
        "[(evict(), sql({SUM:?})) for _ in range(100_000)]"
    ));
    cluster.nodes[0].kill();
    assert_eq!(program.0.wait().unwrap().signal(), Some(9));
}

#[test]
#[ignore = "needs FUSE"]
fn a_lock_that_is_kept_after_a_change_of_the_journal_mode_reads_no_old_page() {
    for page_size in ["--page-size=512", "--page-size=4096", "--page-size=65536"] {
        let cluster = start(&[page_size], 1);
        let daemon = Daemon::start(&cluster, 0);
        let modes = "'locking_mode = EXCLUSIVE', 'journal_mode = OFF'";
        for mmap in ["", MMAP] {
            let mut program = Program::connect(&daemon, mmap);
            program.sql(SUM);
            program.eval(&format!("[sql('PRAGMA ' + it) for it in [{modes}]]"));
            cluster.nodes[1].execute_ok(INCREMENT);
            let result = program.sql(SUM);
            assert!(result.starts_with("SQLITE_IOERR"), "{page_size}: {result}");
        }
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_copy_has_the_state_of_its_first_read() {
    let cluster = start(&[], 300);
    let daemon = Daemon::start(&cluster, 0);
    // A program that resolves the link by itself may open the file as SQLite does.
    for (flags, sum) in [(OFlags::empty(), 300), (OFlags::NOFOLLOW, 600)] {
        assert_eq!(cluster.query_all(SUM), json!([[sum]]));
        let path = fs::canonicalize(&daemon.path).unwrap();
        let flags = flags | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::open(path, flags, Mode::empty()).unwrap());
        let mut contents = vec![0; 4096];
        assert_eq!(file.read(&mut contents).unwrap(), 4096);
        daemon.open().execute_batch(INCREMENT).unwrap();
        file.read_to_end(&mut contents).unwrap();
        assert_eq!(file.metadata().unwrap().len(), contents.len() as u64);

        let copy = daemon.path.with_extension(format!("copy-{sum}"));
        fs::write(&copy, contents).unwrap();
        assert_eq!(super::number(&super::open(&copy).unwrap(), SUM), Ok(sum));
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_forked_child_that_uses_the_descriptor_disturbs_no_transaction() {
    let cluster = start(&[], 300);
    let daemon = Daemon::start(&cluster, 0);
    let (mut program, writer) = (Program::connect(&daemon, ""), daemon.open());
    let child = program.eval("fork_reader()");
    for round in 2..30 {
        writer.execute_batch(INCREMENT).unwrap();
        assert_eq!(program.sql(SUM), (300 * round).to_string());
    }
    program.sql("BEGIN");
    assert_eq!(program.sql(SUM), "8700");
    let killed = program.eval(&format!("os.kill({child}, 9) or os.waitpid({child}, 0)[1]"));
    assert_eq!(killed, "9");
    writer.execute_batch(INCREMENT).unwrap();
    assert_eq!(program.sql(SUM), "8700");
}

/// Tools such as `lsof` call `stat` on the descriptors of all processes.
#[test]
#[ignore = "needs FUSE"]
fn a_stat_by_another_process_cuts_no_read_short() {
    let cluster = start(&[], 300);
    let (daemon, is_done) = (Daemon::start(&cluster, 0), AtomicBool::new(false));
    let (mut program, writer) = (Program::connect(&daemon, ""), daemon.open());
    let descriptor = program.eval("descriptors()[0]");
    let path = format!("/proc/{}/fd/{descriptor}", program.0.id());
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                fs::metadata(&path).unwrap();
            }
        });
        for round in 1..30 {
            writer.execute_batch(&insert(10)).unwrap();
            assert_eq!(program.sql(SUM), (300 + 10 * round).to_string());
            assert!(program.cached_bytes() > 1_000_000);
        }
    });
}

#[test]
#[ignore = "needs FUSE"]
fn a_reader_that_is_killed_in_a_scan_leaves_the_mount_working() {
    let cluster = start(&[], 2000);
    let daemon = start_tracing(&cluster);
    let other = daemon.open();
    for begin in ["BEGIN", "BEGIN IMMEDIATE", "BEGIN", "BEGIN IMMEDIATE"] {
        let mut program = Program::connect(&daemon, MMAP);
        program.sql(begin);
        let goal = database_reads(&daemon) + 50;
        program.send(&format!(
            "[(evict(), sql({SUM:?})) for _ in range(100_000)]"
        ));
        until("it scans", || {
            (database_reads(&daemon) > goal).then_some(())
        });
        program.0.kill().unwrap();
        other.execute_batch(&insert(1)).unwrap();
    }
    assert_eq!(super::number(&other, SUM), Ok(2004));
}

#[test]
#[ignore = "needs FUSE"]
fn the_caches_of_a_mount_are_bounded() {
    const CONNECTIONS: u64 = 20;
    const LIMIT: u64 = 256 << 20;
    let cluster = start(&[], 4000);
    let daemon = Daemon::start(&cluster, 0);
    let mut program = Program::connect(&daemon, "");
    for _ in 0..CONNECTIONS {
        program.eval("connect()");
        assert_eq!(program.sql(SUM), "4000");
    }
    let bytes = program.cached_bytes();
    assert!(bytes <= LIMIT + CONNECTIONS * (256 << 10), "{bytes}");

    // Closed connections make room.
    program.eval("[it.close() for it in connections], connect()");
    until("a scan stays in the cache", || {
        assert_eq!(program.sql(SUM), "4000");
        (program.cached_bytes() > 16_000_000).then_some(())
    });
}
