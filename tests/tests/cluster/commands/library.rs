//! `sqlrep library` and `sqlrep run`. These tests need `python3`.

use crate::harness::command::{Run, program, run};
use sqlrep_extension::LIBRARY;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Runs `sqlrep` with all of its cache directories inside `home`.
fn sqlrep_in(home: &Path, arguments: &[&str]) -> Run {
    let mut command = program();
    command.args(arguments).current_dir(home);
    command.env("XDG_CACHE_HOME", home.join("with space"));
    command.env("HOME", home).env("TMPDIR", home);
    command.env("NODE_OPTIONS", "--no-warnings");
    run(command, "")
}

#[test]
fn library_is_written_to_a_file_a_directory_or_a_private_cache() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let written = |arguments: &[&str]| {
        let run = sqlrep_in(home, arguments);
        assert_eq!(run.code, Some(0), "{run:?}");
        let path = home.join(run.out.trim_end());
        assert!(fs::read(&path).unwrap() == LIBRARY);
        path
    };
    assert_eq!(written(&["library", "a.so"]), home.join("a.so"));
    assert_eq!(written(&["library", "."]), home.join("libsqlrep.so"));
    let failed = sqlrep_in(home, &["library", "absent/"]);
    assert!(failed.err.contains("failed to write absent/"), "{failed:?}");

    let (cached, cache) = (written(&["library"]), home.join(".cache/sqlrep"));
    assert!(cached.starts_with(&cache));
    fs::write(&cached, "damaged").unwrap();
    assert_eq!(written(&["library"]), cached);
    fs::set_permissions(&cache, fs::Permissions::from_mode(0o777)).unwrap();
    assert!(!written(&["library"]).starts_with(&cache));
}

#[test]
fn run_preloads_the_library_and_passes_on_arguments_and_status() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("app.db"), "sqlrep marker 9\n").unwrap();
    let script = "import os, sqlite3, sys\n\
                  print(sys.argv[1:], os.environ['NODE_OPTIONS'])\n\
                  try: sqlite3.connect('app.db')\n\
                  except sqlite3.OperationalError: sys.exit(42)";
    let run = sqlrep_in(home.path(), &["run", "--", "python3", "-c", script, "-h"]);
    assert_eq!(run.code, Some(42), "{run:?}");
    assert!(run.out.starts_with("['-h'] --no-warnings --require=/"));
    assert!(run.err.contains("app.db: invalid marker file"), "{run:?}");

    let run = sqlrep_in(home.path(), &["run", "./absent"]);
    assert_eq!(run.code, Some(1));
    assert!(run.err.contains("failed to run ./absent"), "{run:?}");
}

#[test]
fn run_keeps_libuv_from_bypassing_the_library_unless_told_otherwise() {
    let home = tempfile::tempdir().unwrap();
    for (given, expected) in [(None, "0\n"), (Some("1"), "1\n")] {
        let mut command = program();
        command.args(["run", "printenv", "UV_USE_IO_URING"]);
        command.env("XDG_CACHE_HOME", home.path());
        command.env_remove("UV_USE_IO_URING");
        command.envs(given.map(|value| ("UV_USE_IO_URING", value)));
        assert_eq!(run(command, "").out, expected);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn library_for_a_named_c_library_is_never_another_one() {
    let home = tempfile::tempdir().unwrap();
    let embedded = sqlrep_extension::libraries();
    for (libc, suffix) in [("glibc", "-gnu"), ("musl", "-musl")] {
        let run = sqlrep_in(home.path(), &["library", "--libc", libc, libc]);
        let expected = embedded.iter().find(|it| it.0.ends_with(suffix));
        let written = fs::read(home.path().join(libc)).ok();
        assert!(written.as_deref() == expected.map(|it| it.1), "{run:?}");
        assert_eq!(run.err.contains("has no libsqlrep"), expected.is_none());
    }
}
