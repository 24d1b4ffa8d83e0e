//! `cargo xtask migrations`: runs published migration tools on populated tables, and compares the
//! results with those in an ordinary SQLite file.
//!
//! ```text
//!   build sqlrep ─► install the tools ─► three nodes in each mode ─► tests/migrations/compare.py
//! ```
//!
//! The clusters have default settings, and the tools connect to a follower. Requires npm, go,
//! curl, FUSE, and either Python 3.13 or micromamba to install it. Only Go's build cache is kept.
//!
//! Each tool rebuilds two parent tables whose children have CASCADE, SET NULL and NO ACTION, in
//! both modes and on mounts. The schema and every row must be equal, apart from the tools'
//! timestamps.

use crate::clients::nodes::Nodes;
use crate::clients::packages::{Client, PendingBuild, javascript, libsql_python_tools};
use crate::drivers::{GO, GORM};
use crate::task::{
    TaskResult, build_sqlrep, exit_code, given_or_built, output_of, run_command, target_dir,
    temporary_directory,
};
use crate::tree::Tree;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

const PYTHON: [&str; 5] = [
    "alembic==1.20.1",
    "libsql==0.1.11",
    "libsql-experimental==0.0.55",
    "SQLAlchemy==2.1.10",
    "sqlalchemy-libsql==0.2.0",
];

const JAVASCRIPT: [&str; 11] = [
    "@libsql/client@0.18.0",
    "@libsql/knex-libsql@0.1.0",
    "@libsql/kysely-libsql@0.4.1",
    "@tursodatabase/serverless@1.4.1",
    "@types/node@26.6.13",
    "drizzle-kit@0.31.11",
    "drizzle-orm@0.45.4",
    "knex@3.3.0",
    "kysely@0.29.10",
    "libsql@0.5.29",
    "typescript@5.9.3",
];

const GO_TOOLS: &str = "require github.com/golang-migrate/migrate/v4 v4.20.1
require github.com/pressly/goose/v3 v3.30.2
";

/// Runs the cases of the tools that `words` name, or all cases.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let (program, tools) = match *words {
        ["--program", path, ref tools @ ..] => (Some(path), tools),
        _ => (None, words),
    };
    let program = given_or_built(program, || build_sqlrep(&tree.root));
    let result = program.and_then(|program| run_tests(&tree.root, &program, tools));
    exit_code(
        "migrations",
        result.inspect(|()| println!("migrations: ok")),
    )
}

fn run_tests(root: &Path, program: &Path, tools: &[&str]) -> TaskResult<()> {
    let temporary = temporary_directory()?;
    let directory = temporary.path();
    // ES modules ignore NODE_PATH, so the scripts run from the directory with npm's packages.
    let project = directory.join("javascript");
    let python = install(root, directory, &project)?;
    lint(&project)?;

    let mounts = [
        temporary_directory()?,
        temporary_directory()?,
        temporary_directory()?,
    ];
    let mount = |index: usize| format!("--mount={}/app.db", mounts[index].path().display());
    let statement = Nodes::start_with(program, "statement", directory, &|_| Vec::new())?;
    let page = Nodes::start_with(program, "page", directory, &|index| vec![mount(index)])?;
    let page_follower = find_follower(&page)?;
    let mut compare = python.command();
    compare
        .arg(project.join("compare.py"))
        .arg("--program")
        .arg(program)
        .args([
            "--statement",
            &statement.addresses[find_follower(&statement)?],
        ])
        .args(["--page", &page.addresses[page_follower]])
        .arg(mount(page_follower))
        .args(tools);
    run_command("compare.py", &mut compare)?;
    statement.stop()?;
    page.stop()
}

fn find_follower(nodes: &Nodes) -> TaskResult<usize> {
    Ok((nodes.leader()? + 1) % nodes.addresses.len())
}

/// Installs the tools, and puts the scripts and the Go binary in `project`. Returns the Python
/// interpreter.
fn install(root: &Path, directory: &Path, project: &Path) -> TaskResult<Client> {
    let scripts_dir = root.join("tests/migrations");
    run_command(
        "cp",
        Command::new("cp").arg("-R").arg(&scripts_dir).arg(project),
    )?;
    let go = PendingBuild::cgo(
        &scripts_dir,
        ("Go's migration tools", "tools.go"),
        &[GO, GORM, GO_TOOLS].concat(),
        directory,
        &target_dir(root)?,
    )?;
    let python = javascript(&scripts_dir, directory, &JAVASCRIPT, &[])
        .and_then(|_| libsql_python_tools(directory, &PYTHON));
    fs::rename(go.wait()?.program, project.join("tools"))
        .map_err(|error| format!("failed to move the Go binary: {error}"))?;
    python
}

/// Runs the checks that need Go or the installed packages. `.ci/lint` checks the Python scripts,
/// and `cargo xtask console` runs Biome.
fn lint(project: &Path) -> TaskResult<()> {
    let mut tsc = Command::new(project.join("node_modules/.bin/tsc"));
    run_command("tsc", tsc.current_dir(project))?;
    let mut gofmt = Command::new("gofmt");
    match output_of("gofmt", gofmt.arg("-l").arg(project.join("tools.go")))?.as_str() {
        "" => Ok(()),
        _ => Err("gofmt would change tests/migrations/tools.go".to_owned()),
    }
}
