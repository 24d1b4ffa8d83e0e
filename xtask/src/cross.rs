//! `cargo xtask cross`: tests other targets on x86-64 Linux, as far as that is possible for each.
//!
//! - `cross-static` runs programs on glibc and on musl under `sqlrep run`, the smoke test, and the
//!   quick end-to-end tests.
//! - `cross-arm` lets a node under qemu-user join two x86-64 nodes, lead, be killed and restore
//!   their backup. The writes store floats, dates and FTS5 ranks, and the checksums must agree
//!   without a repair.
//! - `cross-check` type-checks macOS and FreeBSD, without the C code.

use crate::cargo::{cargo, package_directory};
use crate::targets::{TARGETS, Target, Test};
use crate::task::{
    TaskResult, build_sqlrep, exit_code, given_or_built, run_command, take_option, target_dir,
    temporary_directory,
};
use crate::toolchain::{build_portable, emulator, require_target, require_tool};
use crate::tree::Tree;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The quick end-to-end tests that a static binary can't pass, and the reasons.
const SKIPPED: &[(&str, &str)] = &[
    (
        "replication::faults::page::cluster_survives_kills_of_a_majority_and_of_all_nodes",
        PRELOADS,
    ),
    (
        "extension::failures::commit_survives_a_kill_while_it_is_in_flight",
        PRELOADS,
    ),
    (
        "clients::idempotency::page::retry_of_a_write_in_flight_is_replayed_after_failover",
        PRELOADS,
    ),
    (
        "clients::idempotency::statement::retry_of_a_write_in_flight_is_replayed_after_failover",
        PRELOADS,
    ),
    (
        "clients::idempotency::named::retry_of_a_write_in_flight_is_replayed_after_failover",
        PRELOADS,
    ),
    (
        "clients::loadable::nested::the_write_of_a_function_is_stored_on_every_path",
        "loads a SQLite extension into a node",
    ),
    (
        "commands::library::library_is_written_to_a_file_a_directory_or_a_private_cache",
        COMPARES,
    ),
    (
        "commands::library::library_for_a_named_c_library_is_never_another_one",
        COMPARES,
    ),
];
const COMPARES: &str = "expects the libraries of the test's own build";
const PRELOADS: &str = "pauses a node with a preloaded library";

/// Tests the targets that `words` name, or all targets.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    exit_code("cross", test_targets(&tree.root, words.to_vec()))
}

fn test_targets(root: &Path, mut words: Vec<&str>) -> TaskResult<()> {
    if !cfg!(all(target_os = "linux", target_arch = "x86_64")) {
        return Err("this task needs x86-64 Linux; `cargo test` tests this platform".to_owned());
    }
    let program = take_option(&mut words, "--program")?;
    let native = take_option(&mut words, "--native")?;
    let find = |triple| Target::find(triple, |target| target.test.is_some());
    let targets: Vec<_> = match words[..] {
        [] => TARGETS.iter().collect(),
        _ => words.into_iter().map(find).collect::<TaskResult<_>>()?,
    };
    if program.is_some() && !matches!(targets[..], [target] if target.is_static()) {
        return Err("--program needs exactly one target, which must be static".to_owned());
    }
    for target in targets {
        match target.test {
            Some(Test::Run) => test_static(root, target, program)?,
            Some(Test::Emulate) => test_emulated(root, target, program, native)?,
            Some(Test::TypeCheck) => type_check(root, target.triple)?,
            None => continue,
        }
        println!("cross {}: ok", target.triple);
    }
    Ok(())
}

fn test_static(root: &Path, target: &Target, program: Option<&str>) -> TaskResult<()> {
    require_tool("musl-gcc", "musl-tools")?;
    let built = given_or_built(program, || build_portable(root, target, "dev"))?;
    let directory = temporary_directory()?;
    // The manual's commands find the binary by this name.
    let program = directory.path().join("sqlrep");
    fs::copy(&built, &program).map_err(|error| format!("{}: {error}", built.display()))?;
    let client = build_client(root, "musl-gcc", directory.path())?;
    run_script(root, "c_libraries.py", &[&program, &client])?;
    run_script(root, "smoke.py", &[&program])?;
    // The README's demonstration is one of the quick tests.
    let mut tests = cargo(root);
    tests.args(["test", "--locked", "--test", "cluster", "--"]);
    for (test, reason) in SKIPPED {
        println!("skipping {test}, which {reason}");
        tests.args(["--skip", test]);
    }
    run_command("cargo test", tests.env("SQLREP_TEST_PROGRAM", program))
}

fn test_emulated(
    root: &Path,
    target: &Target,
    program: Option<&str>,
    native: Option<&str>,
) -> TaskResult<()> {
    emulator(target)?;
    let compiler = "aarch64-linux-gnu-gcc";
    require_tool(compiler, "crossbuild-essential-arm64")?;
    let program = given_or_built(program, || build_portable(root, target, "dev"))?;
    let native = given_or_built(native, || build_sqlrep(root))?;
    let directory = temporary_directory()?;
    let client = build_client(root, compiler, directory.path())?;
    run_script(root, "mixed_cluster.py", &[&native, &program, &client])
}

/// Checks the Rust code without compiling or linking C, which would need the target's SDK.
fn type_check(root: &Path, triple: &str) -> TaskResult<()> {
    require_target(root, triple)?;
    let compiler = root.join("tests/platforms/skip-cc");
    // jemalloc's build script runs `configure` unless it is given a library.
    let jemalloc = target_dir(root)?.join("libjemalloc.so");
    fs::write(&jemalloc, "").map_err(|error| format!("{}: {error}", jemalloc.display()))?;
    let name = triple.to_uppercase().replace('-', "_");
    let mut cargo = cargo(root);
    cargo
        .args(["check", "--locked", "--all-targets", "--target", triple])
        .env(format!("CARGO_TARGET_{name}_LINKER"), &compiler)
        .env(format!("CC_{triple}"), &compiler)
        .env(format!("AR_{triple}"), "ar")
        .env("JEMALLOC_OVERRIDE", jemalloc);
    run_command(&format!("cargo check for {triple}"), &mut cargo)
}

/// Builds an application that is dynamically linked to SQLite, and returns its path.
fn build_client(root: &Path, compiler: &str, directory: &Path) -> TaskResult<PathBuf> {
    let sqlite = package_directory(root, "libsqlite3-sys")?.join("sqlite3");
    let mut library = Command::new(compiler);
    library
        .args(["-shared", "-fPIC", "-o", "libsqlite3.so"])
        .arg(sqlite.join("sqlite3.c"));
    run_command(compiler, library.current_dir(directory))?;
    let mut client = Command::new(compiler);
    client
        .arg(root.join("tests/platforms/client.c"))
        .args([
            "-o",
            "client",
            "-L.",
            "-lsqlite3",
            "-Wl,-rpath,$ORIGIN",
            "-I",
        ])
        .arg(sqlite);
    run_command(compiler, client.current_dir(directory))?;
    Ok(directory.join("client"))
}

fn run_script(root: &Path, name: &str, arguments: &[&Path]) -> TaskResult<()> {
    let mut script = Command::new(root.join("tests/platforms").join(name));
    run_command(name, script.args(arguments))
}
