//! Tests of the shell against a mock node that records its requests.

use super::*;
use sqlrep_env::SystemClock;
use std::cell::RefCell;

/// A mock node that returns `n` for `SELECT n`, and an error for a statement that contains `bad`.
/// It records each statement with its level, and the size of each batch.
#[derive(Default)]
struct MockNode(RefCell<Vec<(String, String)>>, RefCell<Vec<usize>>);

impl MockNode {
    fn record(&self, what: &str, file: &Path) -> Result<(), FileError> {
        let requests = (what.to_owned(), file.display().to_string());
        self.0.borrow_mut().push(requests);
        Ok(())
    }
}

impl Node for &MockNode {
    fn execute(
        &mut self,
        sql: &str,
        parameters: &[&str],
        level: Level,
    ) -> Result<Rows, ShellError> {
        let text = serde_json::json!([&[sql], parameters].concat()).to_string();
        self.0.borrow_mut().push((text, level.name().to_owned()));
        if sql.contains("bad") {
            return Err(ShellError::Sql("no such table: bad".to_owned()));
        }
        if !sql.contains("SELECT") {
            return Ok(Rows::default());
        }
        let digits: String = sql.chars().filter(char::is_ascii_digit).collect();
        Ok(Rows {
            columns: vec!["x".to_owned()],
            values: vec![vec![Value::Text(digits)]],
        })
    }

    fn execute_batch(&mut self, statements: &[String], level: Level) -> Result<(), BatchError> {
        self.1.borrow_mut().push(statements.len());
        for (step, sql) in statements.iter().enumerate() {
            let result = self.execute(sql, &[], level);
            result.map_err(|error| BatchError { step, error })?;
        }
        Ok(())
    }

    fn in_transaction(&self) -> bool {
        let mut requests = self.0.borrow().clone();
        requests.retain(|(text, _)| !text.starts_with("load "));
        let last = |word: &str| requests.iter().rposition(|(text, _)| text.contains(word));
        last("BEGIN") > last("COMMIT").max(last("ROLLBACK"))
    }

    fn status(&self) -> Result<String, ClientError> {
        Ok("fine\n".to_owned())
    }

    fn nodes(&self) -> Result<String, ClientError> {
        Err(ClientError::Rejected("leader not found".to_owned()))
    }

    fn extensions(&self) -> Result<String, ClientError> {
        Ok("a.so\n".to_owned())
    }

    fn save(&self, file: &Path) -> Result<(), FileError> {
        self.record("save", file)
    }

    fn dump(&mut self, tables: &[String], out: &mut dyn Write) -> Result<(), ShellError> {
        writeln!(out, "dump of {tables:?}").unwrap();
        Ok(())
    }

    fn restore(&self, file: &Path) -> Result<(), FileError> {
        self.record("restore", file)
    }

    fn load(&self, dump: &mut dyn Read) -> Result<(), FileError> {
        let text = std::io::read_to_string(dump).unwrap();
        self.record(&format!("load {text}"), Path::new(""))
    }

    fn import(&mut self, import: &Import) -> Result<(), ShellError> {
        Ok(self.record(&format!("import into {}", import.table), &import.file)?)
    }
}

fn session<'a>(
    node: &'a MockNode,
    clock: &'a SystemClock,
    out: &'a mut Vec<u8>,
) -> Session<'a, &'a MockNode> {
    Session {
        node,
        clock,
        out,
        file: None,
        interrupts: Arc::default(),
        format: Format::Csv,
        layout: Layout::default(),
        level: Level::Weak,
        encoding: None,
        timer: false,
        depth: 0,
    }
}

fn shell(script: &str) -> (String, Result<Next, ShellError>, Vec<(String, String)>) {
    let node = MockNode::default();
    let mut out = Vec::new();
    let clock = SystemClock::start();
    let mut session = session(&node, &clock, &mut out);
    let end = session.script(script.as_bytes());
    session.close().unwrap();
    (String::from_utf8(out).unwrap(), end, node.0.into_inner())
}

#[test]
fn statements_run_in_order_and_the_last_needs_no_semicolon() {
    let (out, end, requests) = shell("SELECT 1; SELECT\n2;\n-- done\nSELECT 3");
    assert_eq!(out, "x\n1\nx\n2\nx\n3\n");
    assert_eq!(end.unwrap(), Next::Continue);
    assert_eq!(requests[1].0, r#"["SELECT\n2;"]"#);
}

#[test]
fn the_first_error_ends_a_script() {
    let (out, end, requests) = shell("SELECT 1; SELECT bad; SELECT 2;");
    assert_eq!(out, "x\n1\n");
    assert_eq!(end.unwrap_err().to_string(), "no such table: bad");
    assert_eq!(requests.len(), 2);
}

#[test]
fn dot_commands_work_between_statements_only() {
    let (out, end, requests) = shell(
        ".mode json\n.consistency strong\nSELECT '\n.quit\n1';\n.mode\n.status\n.quit\nSELECT 9;",
    );
    assert_eq!(out, "[{\"x\":\"1\"}]\njson\nfine\n");
    assert_eq!(end.unwrap(), Next::Quit);
    assert_eq!(
        requests,
        [(
            r#"["SELECT '\n.quit\n1';"]"#.to_owned(),
            "strong".to_owned()
        )]
    );
}

#[test]
fn statements_and_commands_can_share_a_line() {
    let (out, end, requests) = shell("SELECT 1; .mode json\nSELECT 2; .mode");
    assert_eq!(out, "x\n1\n[{\"x\":\"2\"}]\njson\n");
    assert_eq!((end.unwrap(), requests.len()), (Next::Continue, 2));
}

#[test]
fn comments_and_byte_order_marks_may_precede_commands() {
    let (out, end, requests) = shell(
        "\u{feff}-- first\n/* of\ntwo lines */ .mode\n-- a\nBEGIN; SELECT 1; SELECT 2;\n/* b */ COMMIT;\n\u{feff}.mode",
    );
    assert_eq!(out, "csv\nx\n1\nx\n2\ncsv\n");
    assert!(end.is_ok(), "{end:?}");
    let requests: Vec<&str> = requests.iter().map(|(text, _)| text.as_str()).collect();
    assert_eq!(
        (requests[0], requests[3]),
        (r#"["-- a\nBEGIN;"]"#, r#"["/* b */ COMMIT;"]"#)
    );
    let (_, _, requests) = shell("\u{feff}BEGIN; SELECT 1; SELECT 2; -- x\nROLLBACK");
    assert_eq!(requests.last().unwrap().0, r#"["-- x\nROLLBACK"]"#);
}

#[test]
fn several_texts_run_in_order_until_one_quits() {
    let node = MockNode::default();
    let mut out = Vec::new();
    let clock = SystemClock::start();
    let mut session = session(&node, &clock, &mut out);
    let texts = ["SELECT 1", ".mode json", "SELECT 2; .quit", "SELECT 3"];
    session.texts(&texts.map(str::to_owned)).unwrap();
    let out = String::from_utf8(out).unwrap();
    assert_eq!(out, "x\n1\n[{\"x\":\"2\"}]\n");
}

#[test]
fn a_failing_command_returns_its_error() {
    let (_, end, _) = shell(".nodes");
    assert!(end.unwrap_err().to_string().contains("leader not found"));
    let (_, end, _) = shell(".read /nonexistent.sql");
    assert!(end.unwrap_err().to_string().contains("/nonexistent.sql"));
}

#[test]
fn the_table_name_of_schema_is_sent_as_a_parameter() {
    let (_, _, requests) = shell(".schema x'y");
    assert!(requests[0].0.ends_with(r#","x'y"]"#), "{}", requests[0].0);
}

#[test]
fn a_file_that_reads_itself_fails() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("loop.sql");
    let line = format!(".read {}\n", path.display());
    std::fs::write(&path, &line).unwrap();
    let (_, end, _) = shell(&line);
    assert!(end.unwrap_err().to_string().contains("too deep"));
}

/// Runs `.read` on a file, and returns its error and the requests to the node.
fn read_file(bytes: &[u8]) -> (String, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("my file.sql");
    std::fs::write(&path, bytes).unwrap();
    let (_, end, requests) = shell(&format!(".read '{}'", path.display()));
    let error = end.err().map(|error| error.to_string()).unwrap_or_default();
    (error, requests.into_iter().map(|(text, _)| text).collect())
}

#[test]
fn read_decodes_files_as_a_load_does() {
    let wide = "\u{feff}SELECT 'é';\r\n".encode_utf16();
    let wide: Vec<u8> = wide.flat_map(u16::to_le_bytes).collect();
    for (bytes, request) in [
        (&wide[..], r#"["SELECT 'é';"]"#),
        (b"PRAGMA writable_schema=ON; INSERT INTO x;", "restore"),
    ] {
        assert_eq!(read_file(bytes), (String::new(), vec![request.to_owned()]));
    }
}

#[test]
fn errors_of_read_name_the_file() {
    for (bytes, cause) in [
        (&b"-- tables\rCREATE TABLE t (x);\r"[..], "the file uses CR"),
        (b"\nSELECT bad;", "line 2: no such table"),
        (b"\nSELECT caf\xe9\n;", "line 2: invalid UTF-8"),
        (b"\nINSERT INTO t VALUES('\xe9');", "line 2: invalid UTF-8"),
        (b"\n.import a.csv caf\xe9", "line 2: invalid UTF-8"),
        (b"SQLite format 3\0", "line 1: unexpected NUL"),
    ] {
        let (error, _) = read_file(bytes);
        assert!(error.contains(&format!("file.sql: {cause}")), "{error}");
    }
}

const DUMP_START: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";

#[test]
fn a_row_of_a_dump_keeps_its_bytes() {
    let dump = [DUMP_START.as_bytes(), b"INSERT INTO t VALUES('\xe9');"].concat();
    let (error, requests) = read_file(&dump);
    let expected = r#"["INSERT INTO t VALUES( CAST(X'E9' AS TEXT) );"]"#;
    assert_eq!((&*error, &*requests[2]), ("", expected));
}

#[test]
fn a_dump_that_a_connection_cannot_run_is_loaded_with_its_line_numbers() {
    let schema = "PRAGMA writable_schema=ON;\n\nDELETE\nFROM x;PRAGMA writable_schema=OFF;";
    let large = format!("INSERT INTO t VALUES('{}');", "x".repeat(1 << 20));
    for dump in [
        format!("{DUMP_START}{schema}\nCOMMIT;"),
        format!("{DUMP_START}{large}\nCOMMIT;"),
        schema.to_owned(),
    ] {
        let (out, end, requests) = shell(&format!("SELECT 1;\n{dump}\nSELECT 2;"));
        assert_eq!((&*out, end.unwrap()), ("x\n1\nx\n2\n", Next::Continue));
        assert_eq!(requests.len(), 3);
        assert!(requests[1].0 == format!("load \n{dump}"), "{dump:.80}");
    }
}

#[test]
fn the_output_of_recover_is_loaded() {
    let dump = "BEGIN;\nPRAGMA writable_schema = on;\nPRAGMA writable_schema = off;\nCOMMIT;";
    for first_line in ["", DEFENSIVE_OFF] {
        let (_, end, requests) = shell(&format!("{first_line}\n{dump}\n"));
        assert_eq!(end.unwrap(), Next::Continue);
        assert_eq!(requests, [(format!("load \n{dump}"), String::new())]);
    }
}

#[test]
fn any_other_dump_runs_on_the_connection() {
    for (middle, printed) in [
        ("DELETE FROM t;", ""),
        ("PRAGMA writable_schema=ON; SELECT 1;", "x\n1\n"),
        ("PRAGMA writable_schema=ON; .mode", "csv\n"),
        ("PRAGMA writable_schema=ON; DELETE FROM t RETURNING x;", ""),
    ] {
        let (out, end, requests) = shell(&format!("{DUMP_START}{middle}\nCOMMIT;"));
        assert_eq!((&*out, end.unwrap()), (printed, Next::Continue));
        assert_eq!(requests.len(), 3 + middle.matches(';').count(), "{middle}");
    }
    let (error, _) = read_file(format!("{DUMP_START}\nDELETE FROM bad;").as_bytes());
    assert!(error.ends_with("line 4: no such table: bad"), "{error}");
}

#[test]
fn the_timer_shows_a_time() {
    let (out, _, _) = shell(".timer on\nSELECT 1;");
    assert!(out.ends_with(" ms\n"), "{out}");
}

/// Rule 41: a script that ends or fails inside a transaction rolls it back.
#[test]
fn only_an_open_transaction_is_rolled_back_at_exit() {
    for (script, last) in [
        ("BEGIN; SELECT 1;", "ROLLBACK"),
        ("BEGIN; SELECT bad; COMMIT;", "ROLLBACK"),
        ("BEGIN; SELECT 1; COMMIT;", "COMMIT;"),
    ] {
        let (_, _, requests) = shell(script);
        let sent: Vec<&str> = requests.iter().map(|(text, _)| text.as_str()).collect();
        assert_eq!(sent[2..], [format!("[\"{last}\"]")], "{script}");
    }
}

#[test]
fn file_commands_reach_the_node_but_cannot_load_inside_a_transaction() {
    let (node, clock, mut out) = (MockNode::default(), SystemClock::start(), Vec::new());
    let mut shell = session(&node, &clock, &mut out);
    let text = ".backup a.db\n.restore b c.sql\n.import d.csv t\n.dump t u\nBEGIN;\n.restore e";
    let error = shell.texts(&[text.to_owned()]).unwrap_err().to_string();
    assert!(error.contains("a transaction is open"), "{error}");
    let requests = |what: &str, with: &str| (what.to_owned(), with.to_owned());
    let expected = [
        requests("save", "a.db"),
        requests("restore", "b c.sql"),
        requests("import into t", "d.csv"),
        requests(r#"["BEGIN;"]"#, "weak"),
    ];
    assert_eq!(*node.0.borrow(), expected);
    assert_eq!(out, b"dump of [\"t\", \"u\"]\n");
}

/// Returns the sizes of the batches of a script, the number of statements that ran, and its error.
fn batches(script: impl Read) -> (Vec<usize>, usize, String) {
    let (node, clock, mut out) = (MockNode::default(), SystemClock::start(), Vec::new());
    let mut session = session(&node, &clock, &mut out);
    session.depth = 1;
    let error = session.script(script).err().map(|error| error.to_string());
    (
        node.1.take(),
        node.0.take().len(),
        error.unwrap_or_default(),
    )
}

#[test]
fn only_silent_writes_in_a_transaction_share_a_request() {
    let two = "INSERT INTO t VALUES (1);\nDELETE FROM t;\n";
    for (script, expected) in [
        (format!("{two}BEGIN;\n{two}{two}COMMIT;\n{two}"), &[4][..]),
        (
            format!("BEGIN;{two}SELECT 1;{two}.tables\n{two}"),
            &[2, 2, 2],
        ),
        (
            format!("BEGIN;{two}DELETE FROM t RETURNING 1;{two}"),
            &[2, 2],
        ),
        (format!("BEGIN;\n.timer on\n{two}"), &[]),
        (format!("BEGIN;{}", two.repeat(300)), &[500, 100]),
        (
            format!("PRAGMA foreign_keys=OFF;BEGIN TRANSACTION;{two}COMMIT;"),
            &[2],
        ),
    ] {
        let (sizes, _, error) = batches(script.as_bytes());
        assert_eq!((&sizes[..], &*error), (expected, ""), "{script}");
    }
}

#[test]
fn an_error_in_or_after_a_batch_names_its_line_and_follows_the_earlier_statements() {
    let start = "BEGIN;\nDELETE FROM a;\nDELETE\nFROM b;\n";
    let failed = batches(format!("{start}DELETE FROM bad;\nDELETE FROM c;\n").as_bytes());
    assert_eq!(
        failed,
        (vec![4], 4, "line 5: no such table: bad".to_owned())
    );
    let (sizes, statements, error) = batches(
        [start.as_bytes(), b"DELETE FROM \xff;\n"]
            .concat()
            .as_slice(),
    );
    assert_eq!((sizes, statements), (vec![2], 3));
    assert!(error.contains("line 5"), "{error}");
}

#[test]
fn a_batch_never_waits_for_more_input() {
    // Each slice is the result of one read, and the first ends within a statement.
    let first = &b"BEGIN;\nDELETE FROM a;\nDELETE FROM b;\nDELETE\nFROM"[..];
    let second = &b" c;\nDELETE FROM d;\nDELETE FROM e;\n"[..];
    assert_eq!(batches(first.chain(second)), (vec![2, 3], 6, String::new()));
}
