//! Runs the examples of the documentation and compares their output with the documented output.
//!
//! An example is a `console` block. A line that starts with `$ ` is a command, and the lines up to
//! the next command are its expected output, in which `…` matches any text. A command continues on
//! the next line after a trailing backslash, inside single quotes, and inside a `<<EOF` document.
//!
//! All commands of a page run in one Bash process, in order, and each must exit with code 0. The
//! ports 4001 to 4006 are replaced with free ports. The tests need `bash`, `curl` and `python3`.
//! `transcripts/` has set-ups and checks in the same form, which would teach a reader nothing.

use crate::harness::cluster::Cluster;
use crate::harness::command::{binary, program};
use crate::harness::process::free_addresses;
use crate::harness::waiting::until;
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Reads a file by its path in the repository.
fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A command and its documented output.
struct Example {
    command: String,
    expected: String,
}

fn is_complete(command: &str) -> bool {
    if command.contains("<<EOF") {
        return command.ends_with("\nEOF");
    }
    !command.ends_with('\\') && command.matches('\'').count().is_multiple_of(2)
}

fn parse_examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let blocks = page.split("\n```console\n").skip(1);
    for line in blocks.flat_map(|block| block.split("\n```").next().unwrap().lines()) {
        match (examples.last_mut(), line.strip_prefix("$ ")) {
            (Some(last), _) if !is_complete(&last.command) => {
                write!(last.command, "\n{line}").unwrap();
            }
            (_, Some(command)) => examples.push(Example {
                command: command.to_owned(),
                expected: String::new(),
            }),
            (last, None) => writeln!(last.unwrap().expected, "{line}").unwrap(),
        }
    }
    assert!(!examples.is_empty(), "the page has no examples");
    examples
}

/// Returns whether `text` matches `pattern`, in which `…` matches any text.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let (pattern, text) = (pattern.trim_end(), text.trim_end());
    let Some((first, rest)) = pattern.split_once('…') else {
        return pattern == text;
    };
    let (middle, last) = rest.rsplit_once('…').unwrap_or(("", rest));
    let inner = text.strip_prefix(first);
    let inner = inner.and_then(|text| text.strip_suffix(last));
    inner.is_some_and(|inner| {
        let mut parts = middle.split('…');
        let rest = parts.try_fold(inner, |rest, part| Some(rest.split_once(part)?.1));
        rest.is_some()
    })
}

fn collapse_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Removes Bash's notice about a killed background job, which appears in the output of whichever
/// command runs next. Returns `None` if the notice is the whole line.
fn without_job_notice(line: &str) -> Option<&str> {
    match line.split_once("bash: line ") {
        Some((before, notice)) if notice.contains(" Killed ") => {
            (!before.is_empty()).then_some(before)
        }
        _ => Some(line),
    }
}

/// A Bash process in a temporary directory. Dropping it kills every process that it started.
struct Terminal {
    bash: Child,
    directory: TempDir,
    /// The addresses that replace the ports 4001, 4002 and so on.
    addresses: Vec<String>,
    commands_run: usize,
}

impl Terminal {
    /// Opens a terminal for a page whose examples expect a running cluster.
    fn for_cluster(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes.iter();
        let addresses = nodes.flat_map(|node| [node.http.clone(), node.raft.clone()]);
        Self::open(addresses.collect())
    }

    fn open(addresses: Vec<String>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let binaries = Path::new(binary()).parent().unwrap();
        let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        for (name, value) in program().get_envs() {
            match value {
                Some(value) => bash.env(name, value),
                None => bash.env_remove(name),
            };
        }
        let bash = bash
            .env("PATH", path)
            .env("SQLREP_ADDR", format!("http://{}", addresses[0]))
            .env("RESULTS", directory.path())
            .env("XDG_CACHE_HOME", directory.path().join(".cache"))
            .env("no_proxy", "*")
            .env("LC_ALL", "C")
            .current_dir(directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .expect("failed to start bash");
        let mut terminal = Self {
            bash,
            directory,
            addresses,
            commands_run: 0,
        };
        // If the test process dies, Bash reaches the end of its input and kills its process group.
        terminal.execute("trap 'kill -9 0' EXIT");
        terminal
    }

    /// Runs a command, and returns whether it succeeded and its combined stdout and stderr.
    fn execute(&mut self, command: &str) -> (bool, String) {
        self.commands_run += 1;
        let id = self.commands_run;
        let redirections = format!("</dev/null >\"$RESULTS/{id}.out\" 2>&1");
        let script = format!("{{ {command}\n}} {redirections}\necho $? >\"$RESULTS/{id}.code\"\n");
        let input = self.bash.stdin.as_mut().unwrap();
        input.write_all(script.as_bytes()).unwrap();

        let results = self.directory.path();
        let code = until(&format!("`{command}` finishes"), || {
            let exited = self.bash.try_wait().unwrap();
            assert_eq!(exited, None, "bash exited while running `{command}`");
            let code = fs::read_to_string(results.join(format!("{id}.code"))).ok()?;
            code.ends_with('\n').then_some(code)
        });
        let output = fs::read_to_string(results.join(format!("{id}.out"))).unwrap();
        let lines: Vec<&str> = output.lines().filter_map(without_job_notice).collect();
        (code == "0\n", lines.join("\n"))
    }

    fn replace_addresses(&self, text: &str) -> String {
        let mut text = text.replace("localhost:400", "127.0.0.1:400");
        for (port, address) in (4001..).zip(&self.addresses) {
            text = text.replace(&format!("127.0.0.1:{port}"), address);
        }
        text
    }

    /// Runs all examples of the page at `path`, and panics if any result differs from the page.
    fn run_page(&mut self, path: &str) {
        let mut failures = String::new();
        for example in parse_examples(&read(path)) {
            let command = self.replace_addresses(&example.command);
            let expected = self.replace_addresses(&example.expected);
            let (succeeded, output) = self.execute(&command);
            let matches = if expected == example.expected {
                matches_pattern(&expected, &output)
            } else {
                // The replacement addresses are longer, which changes the padding of tables.
                matches_pattern(
                    &collapse_whitespace(&expected),
                    &collapse_whitespace(&output),
                )
            };
            if !succeeded {
                writeln!(failures, "$ {command}\n{output}\nexited with an error\n").unwrap();
            } else if !matches {
                writeln!(
                    failures,
                    "$ {command}\n{output}\nbut the page says\n{expected}"
                )
                .unwrap();
            }
        }
        assert!(failures.is_empty(), "{path}:\n{failures}");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a timeout the terminal is busy, so another shell reads the logs.
        if std::thread::panicking() {
            let mut tail = Command::new("sh");
            tail.args(["-c", "tail -v -n 20 *.log"]);
            match tail.current_dir(self.directory.path()).output() {
                Ok(logs) => println!("{}", String::from_utf8_lossy(&logs.stdout)),
                Err(error) => println!("failed to read the logs: {error}"),
            }
        }
        // If Bash has already exited, its trap has killed the process group.
        if self.bash.try_wait().unwrap().is_none() {
            kill_process_group(Pid::from_child(&self.bash), Signal::KILL).unwrap();
            self.bash.wait().unwrap();
        }
    }
}

/// Runs the examples of a page on a new cluster of three nodes.
fn run_on_cluster(path: &str, mode: &str) {
    let mut cluster = Cluster::with_flags(3, &[&format!("--mode={mode}")]);
    cluster.start_all();
    Terminal::for_cluster(&cluster).run_page(path);
}

#[test]
fn patterns_match_only_the_documented_output() {
    for (pattern, text, expected) in [
        ("a\n", "a", true),
        ("a", "ab", false),
        ("", "a", false),
        ("…", "", true),
        ("a…c", "abcbc", true),
        ("a…c", "abcd", false),
        ("a…b…c", "a1b2c", true),
        ("a…b…c", "acbd", false),
        ("…b…a…", "ab", false),
        ("ab…bc", "abc", false),
    ] {
        assert_eq!(matches_pattern(pattern, text), expected, "{pattern} {text}");
    }
}

#[test]
fn readme_examples_match() {
    let start = "cluster --data-dir demo";
    assert!(read("README.md").contains(&format!("--no-default-features -- {start} ")));
    let mut terminal = Terminal::open(free_addresses(1));
    terminal.execute(&format!("sqlrep {start} --port 0 >cluster.log 2>&1 &"));
    terminal.execute("until grep -q demo/1.pid cluster.log || ! kill -0 $!; do sleep 0.1; done");
    terminal.run_page("README.md");
    assert!(terminal.execute("kill $!; wait $!").0);
}

/// Runs a page on a cluster of each mode. A page without modes starts its own nodes.
fn run_in_modes(path: &str, modes: &[&str]) {
    if modes.is_empty() {
        Terminal::open(free_addresses(6)).run_page(path);
    }
    for mode in modes {
        run_on_cluster(path, mode);
    }
}

macro_rules! test_pages {
    ($($name:ident: $path:literal, $modes:expr;)*) => {$(
        #[test]
        fn $name() {
            run_in_modes($path, &$modes);
        }
    )*};
}

test_pages! {
    tutorial_runs_from_start_to_end: "docs/tutorial.md", [];
    a_change_of_the_mode_runs_from_start_to_end: "docs/modes.md", [];
    installation_examples_match: "docs/install.md", [];
    mount_guide_runs_from_start_to_end: "docs/applications/mounts.md", [];
    failover_guide_runs_from_start_to_end: "docs/applications/failover.md", [];
    database_examples_match: "docs/applications/databases.md", [];
    schema_change_examples_match: "docs/applications/schema-changes.md", ["page"];
    driver_examples_match: "docs/applications/drivers.md", ["page"];
    guarantee_examples_match: "docs/reference/guarantees.md", ["page"];
    change_feed_examples_match: "docs/applications/change-feed.md", [];
    extension_examples_match: "docs/applications/extensions.md", ["page", "statement"];
    production_guide_runs_from_start_to_end: "docs/operating/production.md", [];
    a_clusters_life_runs_from_start_to_end: "tests/tests/cluster/transcripts/rehearsal.md", [];
    monitoring_examples_match: "docs/operating/monitoring.md", ["page"];
    maintenance_examples_match: "docs/operating/maintenance.md", ["page"];
    upgrade_examples_match: "docs/operating/upgrading.md", ["page"];
    backup_guide_runs_from_start_to_end: "docs/backups/set-up.md", [];
    provider_examples_match: "docs/backups/providers.md", [];
    http_api_examples_match: "docs/applications/http.md", ["page", "statement"];
    shell_examples_match: "docs/reference/shell.md", ["statement"];
}

#[test]
fn security_examples_match_and_replace_a_leaked_secret() {
    let mut terminal = Terminal::open(free_addresses(6));
    terminal.run_page("tests/tests/cluster/transcripts/security-before.md");
    terminal.run_page("docs/operating/security.md");
    terminal.run_page("tests/tests/cluster/transcripts/security-after.md");
}

#[test]
fn shell_page_lists_every_dot_command() {
    let cluster = Cluster::start(1);
    let (succeeded, help) = Terminal::for_cluster(&cluster).execute("sqlrep shell -c .help");
    assert!(succeeded && help.contains(".quit"), "{help}");
    let page = read("docs/reference/shell.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    let listed: String = rows.filter_map(|row| row.split('|').next()).collect();
    for line in help.lines().filter(|line| line.starts_with('.')) {
        let name = line.split(' ').next().unwrap();
        assert!(listed.contains(&format!("`{name}`")), "{name} is missing");
    }
}

#[test]
fn migration_from_rqlite_runs_from_start_to_end() {
    let mut terminal = Terminal::open(free_addresses(6));
    crate::compatibility::rqlite_start::unpack_rqlite_data(terminal.directory.path());
    terminal.run_page("docs/migrating/rqlite.md");
}

/// `cargo xtask backups` sets `LITESTREAM_BIN`. Without it, sqlrep runs under Litestream's name.
#[test]
fn litestream_guide_runs_from_start_to_end() {
    let litestream = std::env::var_os("LITESTREAM_BIN").unwrap_or_else(|| binary().into());
    let mut terminal = Terminal::open(free_addresses(2));
    let link = terminal.directory.path().join("litestream");
    std::os::unix::fs::symlink(litestream, link).unwrap();
    terminal.execute("PATH=$PWD:$PATH");
    terminal.run_page("docs/migrating/litestream.md");
}

/// No package provides sqld, so the test creates a directory in sqld's layout, with the newest row
/// only in the WAL.
#[test]
fn dqlite_libsql_and_litefs_guide_runs_from_start_to_end() {
    let mut terminal = Terminal::open(free_addresses(3));
    let root = terminal.directory.path().to_owned();
    let namespace = root.join("data.sqld/dbs/default");
    fs::create_dir_all(&namespace).unwrap();
    let sqld = Connection::open(namespace.join("data")).unwrap();
    let sql = "CREATE TABLE notes (body); INSERT INTO notes VALUES (1);
               PRAGMA journal_mode = wal; INSERT INTO notes VALUES (2)";
    sqld.execute_batch(sql).unwrap();
    sqld.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .unwrap();
    drop(sqld);
    fs::write(namespace.join("wallog"), "SQLDWAL\0").unwrap();
    let files = || ["data", "data-wal", "wallog"].map(|name| fs::read(namespace.join(name)).ok());
    let before = files();

    terminal.run_page("docs/migrating/dqlite.md");
    assert!(files() == before, "sqld's files were changed");
    let returned = Connection::open(root.join("returned.sqld/dbs/default/data")).unwrap();
    let state = "SELECT group_concat(body), page_size FROM notes, pragma_page_size";
    let state = returned.query_row(state, [], |row| <(String, u32)>::try_from(row));
    assert_eq!(state.unwrap(), ("1,2,3".to_owned(), 4096));
}

/// Removes the indentation and doc comment markers from each line.
fn bare_lines(code: &str) -> String {
    let markers = [' ', '/', '!'];
    let lines = code.lines().map(|line| line.trim_start_matches(markers));
    lines.collect::<Vec<_>>().join("\n")
}

/// Each Rust block of the page follows a comment that names a source file, and must be an excerpt
/// of an example or doctest in that file. The tests of the file's own crate compile and run it.
#[test]
fn embedding_page_quotes_tested_examples() {
    let names = ["embedding", "crates"];
    let page = names
        .map(|name| read(&format!("docs/applications/{name}.md")))
        .concat();
    let parts: Vec<&str> = page.split("\n```rust\n").collect();
    assert!(parts.len() > 1, "the page has no Rust blocks");
    for pair in parts.windows(2) {
        let comment = pair[0].lines().last().unwrap();
        let path = comment.strip_prefix("<!-- excerpt of ");
        let path = path.and_then(|rest| rest.strip_suffix(" -->"));
        let path = path.unwrap_or_else(|| panic!("no source file is named after: {comment}"));
        let excerpt = pair[1].split("\n```").next().unwrap();
        let is_quoted = bare_lines(&read(path)).contains(&bare_lines(excerpt));
        assert!(is_quoted, "{path} doesn't contain:\n{excerpt}");
    }
}

#[test]
fn readmes_of_the_crates_quote_tested_examples() {
    let page = read("crates/host/examples/sql_cluster.rs");
    let statement = page.replace("PageMachine", "StatementMachine");
    let store = read("crates/host/examples/key_value.rs");
    for (name, example) in [
        ("core", store),
        ("wal-sm", page),
        ("statement-sm", statement),
    ] {
        let readme = read(&format!("crates/{name}/README.md"));
        let program = readme
            .split("```")
            .nth(1)
            .unwrap()
            .strip_prefix("rust")
            .unwrap();
        assert!(
            program.contains("fn main") && example.contains(program),
            "{name}"
        );
    }
}

/// Follows "Removing a node" and "Adding a node" in `docs/operating/membership.md`.
#[test]
fn lost_node_is_replaced_as_documented() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let mut lost = cluster.nodes.pop().unwrap();
    lost.kill();
    fs::remove_dir_all(&lost.directory).unwrap();
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (1)");
    Terminal::for_cluster(&cluster).run_page("docs/operating/membership.md");
    let joining = cluster.join_flags();
    let mut new = cluster.new_node(4);
    new.spawn(&joining);
    cluster.nodes.push(new);
    cluster.wait_until_ready();
    until("the cluster has three voters", || {
        let (_, nodes) = cluster.nodes[1].get("/nodes?ver=2")?;
        (nodes.matches("\"voter\":true").count() == 3).then_some(())
    });
    cluster.nodes[2].execute_ok("INSERT INTO t VALUES (2)");
    cluster.query_all("SELECT x FROM t ORDER BY x");
    cluster.assert_same_checksums();
}
