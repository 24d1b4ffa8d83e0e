//! The interactive shell on a terminal: line editing, history and recovery from errors.
//!
//! Every expected result is a number that is never typed, so that output can't be confused with
//! echoed input.

use crate::commands::activity::ENDLESS;
use crate::harness::cluster::Cluster;
use crate::harness::command::program;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{LIMIT, until};
use rexpect::process::WaitStatus;
use rexpect::reader::Options;
use rexpect::session::{PtySession, spawn_with_options};
use std::path::Path;

const ENTER: &str = "\r";
const BACKSPACE: &str = "\x7f";
const LEFT: &str = "\x1b[D";
const UP: &str = "\x1b[A";
/// The escape sequences that a terminal sends before and after pasted text.
const PASTE_START: &str = "\x1b[200~";
const PASTE_END: &str = "\x1b[201~";
const PROMPT: &str = "sqlrep> ";
const CONTINUATION_PROMPT: &str = "...> ";

/// A shell on its own pseudoterminal.
struct Terminal(PtySession);

impl Terminal {
    fn start(node: &NodeProcess, home: &Path) -> Self {
        let mut shell = program();
        shell
            .arg("shell")
            .arg(format!("--addr=http://{}", node.http))
            .env("HOME", home)
            .env("TERM", "xterm");
        let limit = u64::try_from(LIMIT.as_millis()).unwrap();
        let options = Options::new()
            .timeout_ms(Some(limit))
            .strip_ansi_escape_codes(true);
        let mut terminal = Self(spawn_with_options(shell, options).unwrap());
        terminal.wait_for(PROMPT);
        terminal
    }

    fn keys(&mut self, keys: &str) {
        self.0.send(keys).unwrap();
        self.0.flush().unwrap();
    }

    fn control(&mut self, letter: char) {
        self.0.send_control(letter).unwrap();
    }

    /// Waits until the shell prints `text`, and returns the output before it.
    fn wait_for(&mut self, text: &str) -> String {
        self.0.exp_string(text).unwrap()
    }

    /// Types a line, and waits for a result and the next prompt.
    fn enter(&mut self, line: &str, result: &str) {
        self.keys(line);
        self.keys(ENTER);
        self.wait_for(result);
        self.wait_for(PROMPT);
    }
}

#[test]
fn interactive_shell_supports_editing_history_and_errors() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(node, home.path());
    node.execute_ok("CREATE TABLE t (x)");
    // Edit the input: change 6 * 8 to 6 * 7, then insert a 1 before the semicolon.
    terminal.enter(&format!("SELECT 6 * 8{BACKSPACE}7;"), "42");
    terminal.enter(&format!("SELECT 700 + 7;{LEFT}1"), "771");
    terminal.keys("SELECT 1000");
    terminal.keys(ENTER);
    terminal.wait_for(CONTINUATION_PROMPT);
    terminal.enter("+ 234;", "1234");
    terminal.enter("SELEC 1;", "syntax error");

    let counts = "SELECT count(*) + 5555 FROM t;";
    terminal.enter(counts, "5555");
    node.execute_ok("INSERT INTO t VALUES (1)");
    terminal.enter(UP, "5556");
    terminal.keys(&format!(
        "{PASTE_START}SELECT 2 * 3500;\nSELECT 2 * 3600;{PASTE_END}{ENTER}"
    ));
    terminal.wait_for("7000");
    terminal.wait_for("7200");
    terminal.wait_for(PROMPT);
    terminal.keys(&format!(".mode csv{ENTER}"));
    terminal.wait_for("csv\r\n");
    terminal.wait_for(PROMPT);
    terminal.enter("SELECT 3 * 111, 'a,b';", "333,\"a,b\"");

    terminal.keys("SELECT 8 * 1000 + 1;");
    terminal.control('c');
    terminal.wait_for(PROMPT);
    terminal.keys(&format!("SELECT 4{ENTER}"));
    terminal.wait_for(CONTINUATION_PROMPT);
    terminal.control('c');
    terminal.wait_for(PROMPT);
    terminal.keys(&format!("SELECT 5 * 1001;{ENTER}"));
    let before = terminal.wait_for("5005");
    assert!(!before.contains("8001"), "{before}");
    terminal.wait_for(PROMPT);

    terminal.control('d');
    terminal.0.exp_eof().unwrap();
    let exited = terminal.0.process().wait().unwrap();
    assert!(matches!(exited, WaitStatus::Exited(_, 0)), "{exited:?}");
    // The history persists across shell sessions.
    let mut terminal = Terminal::start(node, home.path());
    terminal.enter(UP, "5005");
}

#[test]
fn stored_escape_codes_reach_a_pipe_but_not_a_terminal() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    node.execute_ok("CREATE TABLE t AS SELECT char(27, 91) || '35m' || char(155) AS v");
    let address = format!("--addr={}", node.http);
    let csv = ["shell", "--format=csv", "-cSELECT v FROM t"];
    for arguments in [
        &csv[..],
        &["shell", "--format=json", "-cSELECT v FROM t"],
        &["shell", "-cSELECT json_extract('{}', v) FROM t"],
        &["shell", "-c.dump"],
        &["backup", "-"],
    ] {
        let mut command = program();
        command.args(arguments).arg(&address);
        let limit = u64::try_from(LIMIT.as_millis()).unwrap();
        let mut terminal = spawn_with_options(command, Options::new().timeout_ms(Some(limit)));
        let shown = terminal.as_mut().unwrap().exp_eof().unwrap();
        assert!(shown.contains("[35m\\u{9b}"), "{arguments:?}: {shown:?}");
        assert!(!shown.contains('\x1b'), "{arguments:?}: {shown:?}");
    }
    let piped = program().args(csv).arg(&address).output().unwrap();
    assert_eq!(piped.stdout, "v\n\x1b[35m\u{9b}\n".as_bytes());
}

/// Waits until the node is running a statement.
fn wait_for_activity(node: &NodeProcess) {
    until("the statement runs", || {
        let (_, listed) = node.get("/v1/activity")?;
        listed.contains("UNION ALL").then_some(())
    });
}

#[test]
fn ctrl_c_cancels_the_statement_and_the_rest_of_its_line() {
    let mut cluster = Cluster::with_flags(1, &["--mode=page"]);
    cluster.start_all();
    let (node, home) = (&cluster.nodes[0], tempfile::tempdir().unwrap());
    node.execute_ok("CREATE TABLE measurements (x); INSERT INTO measurements VALUES (40), (2)");
    let mut terminal = Terminal::start(node, home.path());
    for start in ["SELECT", "DELETE FROM measurements WHERE x = 40 OR"] {
        terminal.keys(&format!(
            "{start} {ENDLESS}; DROP TABLE measurements;{ENTER}"
        ));
        wait_for_activity(node);
        terminal.control('c');
        terminal.wait_for("error: ");
        terminal.wait_for(PROMPT);
        terminal.enter("SELECT sum(x) * 1001 FROM meas\t;", "42042");
    }
}
