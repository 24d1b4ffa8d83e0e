//! Tests of `.cargo/test_sets.py`, which list the tests of this binary through a copy of the
//! runner.

use crate::cargo::workspace_metadata;
use crate::task::{TaskResult, output_of};
use std::fs;
use std::path::Path;
use std::process::Command;

const RULES: &str = "[other xtask]\nslow *\n\n[xtask xtask] # Ours\r\n\
                     slow test_sets_tests::*\r\nquick *::mistakes_are_reported\n\
                     long *::each_heading_names_a_test_binary\n";

fn list(rules: &str, set: Option<&str>, arguments: &[&str]) -> TaskResult<Vec<String>> {
    let root = tempfile::tempdir().unwrap();
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.cargo");
    output_of(
        "cp",
        Command::new("cp").arg("-R").arg(scripts).arg(root.path()),
    )
    .unwrap();
    fs::create_dir(root.path().join("tests")).unwrap();
    fs::write(root.path().join("tests/sets.txt"), rules).unwrap();
    let mut runner = Command::new(root.path().join(".cargo/runner"));
    runner
        .arg(std::env::current_exe().unwrap())
        .arg("--list")
        .args(arguments);
    runner
        .env_remove("SQLREP_TEST_SET")
        .envs(set.map(|set| ("SQLREP_TEST_SET", set)));
    let listed = output_of("the runner", &mut runner)?;
    let names = listed
        .lines()
        .filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}

#[test]
fn each_test_is_in_one_set() {
    let [mut quick, slow, long, all] = [None, Some("slow"), Some("long"), Some("all")]
        .map(|set| list(RULES, set, &["--test-threads", "2"]).unwrap());
    assert_eq!(slow.len(), 2, "{slow:?}");
    assert_eq!(long.len(), 1, "{long:?}");
    quick.extend(slow);
    quick.extend(long);
    quick.sort();
    assert_eq!(quick, all);
    assert_eq!(list("", None, &[]), Ok(all));
    assert_eq!(list("", Some("slow"), &[]), Ok(Vec::new()));
}

#[test]
fn filters_keep_their_meaning() {
    let count = |set, arguments: &[&str]| list(RULES, set, arguments).unwrap().len();
    assert_eq!(count(None, &["test_sets"]), 4);
    assert_eq!(count(Some("quick"), &["test_sets"]), 1);
    assert_eq!(count(Some("slow"), &["--skip", "filters"]), 1);
    assert_eq!(count(None, &["--"]), count(None, &[]));
    assert_eq!(count(None, &["--include-ignored"]), count(Some("all"), &[]));
}

#[test]
fn mistakes_are_reported() {
    for (rules, set, expected) in [
        (RULES, Some("fast"), "invalid SQLREP_TEST_SET 'fast'"),
        ("[xtask xtask]\nslow gone", None, "gone matches no test"),
        ("[xtask xtask]\nslwo *", None, "sets.txt:2: expected quick"),
    ] {
        let error = list(rules, set, &[]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn each_heading_names_a_test_binary() {
    let metadata = workspace_metadata(Path::new(env!("CARGO_MANIFEST_DIR"))).unwrap();
    let mut headings = Vec::new();
    for package in metadata["packages"].as_array().unwrap() {
        for target in package["targets"].as_array().unwrap() {
            let [package, binary] = [package, target].map(|it| it["name"].as_str().unwrap());
            headings.push(format!("[{package} {}]", binary.replace('-', "_")));
        }
    }
    let lines = include_str!("../../tests/sets.txt").lines().map(str::trim);
    for line in lines.filter(|line| line.starts_with('[')) {
        assert!(headings.iter().any(|it| line.starts_with(it)), "{line}");
    }
}
