//! Installs client libraries from PyPI, npm, crates.io and Go's module proxy into the temporary
//! directory of a test run.

use crate::task::{TaskResult, output_of, run_command};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The latest releases of the Python clients, and the SQLAlchemy version for the dialect.
const PYTHON: [&str; 4] = [
    "pyrqlite==2.2.3",
    "rqdb==1.6.5",
    "sqlalchemy-rqlite==2.0",
    "SQLAlchemy==2.1.10",
];

/// The latest release of the JavaScript client, and a runtime dependency that it does not declare.
const JAVASCRIPT: [&str; 2] = ["rqlite-js@2.5.7", "@babel/runtime@7.28.4"];

const PYTHON_TESTS: [ClientTest; 3] = [
    ("pyrqlite", "test_pyrqlite.py"),
    ("rqdb", "test_rqdb.py"),
    ("sqlalchemy-rqlite", "test_sqlalchemy.py"),
];

const JAVASCRIPT_TESTS: [ClientTest; 1] = [("rqlite-js", "test_rqlite_js.cjs")];

/// gorqlite has no releases. This version is its main branch as of October 2026.
const GO: &str = "module client

go 1.27

require github.com/rqlite/gorqlite v0.0.0-20261020015727-7224ce2bd419
";

/// An installed client library and its test program.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) name: &'static str,
    pub(crate) program: PathBuf,
    script: Option<PathBuf>,
    /// The environment variable and the path with which the interpreter finds the packages.
    packages: Option<(&'static str, PathBuf)>,
}

impl Client {
    /// Returns the command that runs the test. The caller appends the addresses to connect to.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // Keep Python from writing bytecode files next to the scripts.
        command
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .args(&self.script);
        command.envs(self.packages.clone());
        command
    }
}

/// Installs all rqlite clients. `scripts_dir` contains their tests, and Go's build cache is in
/// `target`.
pub(super) fn install(
    scripts_dir: &Path,
    directory: &Path,
    target: &Path,
) -> TaskResult<Vec<Client>> {
    // Go compiles its standard library on first use, so install the other clients in the meantime.
    let go = PendingBuild::go(
        scripts_dir,
        ("gorqlite", "test_gorqlite.go"),
        GO,
        directory,
        target,
    )?;
    let others = python_tools(directory, &PYTHON).and_then(|interpreter| {
        let mut clients = python(scripts_dir, &interpreter, &PYTHON_TESTS);
        clients.extend(javascript(
            scripts_dir,
            directory,
            &JAVASCRIPT,
            &JAVASCRIPT_TESTS,
        )?);
        Ok(clients)
    });
    let gorqlite = go.wait();
    let mut clients = others?;
    clients.push(gorqlite?);
    Ok(clients)
}

/// The name of a client, and the file name of its test.
pub(crate) type ClientTest = (&'static str, &'static str);

/// Returns a client for each of `scripts`.
pub(crate) fn python(
    scripts_dir: &Path,
    interpreter: &Client,
    scripts: &[ClientTest],
) -> Vec<Client> {
    let client = |(name, script): &ClientTest| Client {
        name,
        script: Some(scripts_dir.join(script)),
        ..interpreter.clone()
    };
    scripts.iter().map(client).collect()
}

/// Installs Python packages into `directory`, using a virtual environment if python3 has no pip.
/// Returns an interpreter that finds the packages.
pub(crate) fn python_tools(directory: &Path, wanted: &[&str]) -> TaskResult<Client> {
    install_for("python3".into(), directory, wanted)
}

/// Like [`python_tools`], for `libsql-experimental`, which has no build for a Python after 3.13.
pub(crate) fn libsql_python_tools(directory: &Path, wanted: &[&str]) -> TaskResult<Client> {
    let mut installed = Command::new("python3.13");
    if output_of("python3.13", installed.args(["-m", "pip", "--version"])).is_ok() {
        return install_for("python3.13".into(), directory, wanted);
    }
    let own = directory.join("python3.13");
    let mut micromamba = Command::new("micromamba");
    micromamba.args(["create", "--quiet", "--yes", "--channel=conda-forge"]);
    micromamba
        .args(["python=3.13", "pip", "--prefix"])
        .arg(&own);
    run_command("micromamba", &mut micromamba).map_err(|problem| {
        format!("python3.13 with pip was not found, and {problem}; install one of the two")
    })?;
    install_for(own.join("bin/python"), directory, wanted)
}

fn install_for(python: PathBuf, directory: &Path, wanted: &[&str]) -> TaskResult<Client> {
    let (packages_dir, own) = (directory.join("python"), directory.join("venv"));
    let install = |python: &Path, more: &[&OsStr]| {
        let mut pip = Command::new(python);
        pip.args(["-m", "pip", "install", "--quiet"])
            .arg("--disable-pip-version-check")
            .env("PIP_ROOT_USER_ACTION", "ignore");
        run_command("pip install", pip.args(more).args(wanted))
    };
    let target = [OsStr::new("--target"), packages_dir.as_os_str()];
    let (program, packages) = match install(&python, &target) {
        Ok(()) => (python, Some(("PYTHONPATH", packages_dir))),
        Err(first) => {
            println!("  {first}; trying python3 -m venv");
            let program = own.join("bin/python");
            let mut venv = Command::new(python);
            run_command("python3 -m venv", venv.args(["-m", "venv"]).arg(&own))
                .and_then(|()| install(&program, &[]))
                .map_err(|second| {
                    format!(
                        "failed to install {} ({first}; {second}); python3 with pip or venv \
                         (Debian: apt-get install python3-pip python3-venv) and access to PyPI \
                         are required",
                        wanted.join(", ")
                    )
                })?;
            (program, None)
        }
    };
    Ok(Client {
        name: "python3",
        program,
        script: None,
        packages,
    })
}

pub(crate) fn javascript(
    scripts_dir: &Path,
    directory: &Path,
    wanted: &[&str],
    scripts: &[ClientTest],
) -> TaskResult<Vec<Client>> {
    let packages_dir = directory.join("javascript");
    let mut npm = Command::new("npm");
    // Skip install scripts: the tests do not use anything that they would compile or download.
    npm.args(["install", "--silent", "--no-audit", "--no-fund"]);
    npm.args(["--ignore-scripts", "--prefix"]);
    run_command("npm install", npm.arg(&packages_dir).args(wanted)).map_err(|problem| {
        format!(
            "{problem}; npm with Node.js (Debian: apt-get install npm) and access to the npm \
             registry are required"
        )
    })?;
    let client = |(name, script): &ClientTest| Client {
        name,
        program: "node".into(),
        script: Some(scripts_dir.join(script)),
        packages: Some(("NODE_PATH", packages_dir.join("node_modules"))),
    };
    Ok(scripts.iter().map(client).collect())
}

/// A running build of a client's test program.
pub(crate) struct PendingBuild {
    name: &'static str,
    /// The build command, for error messages. `registry` is the package registry that it needs.
    command: &'static str,
    registry: &'static str,
    running: std::process::Child,
    program: PathBuf,
}

/// Writes a test program and its manifest into `directory`.
fn write_files(directory: &Path, files: [(&str, &[u8]); 2]) -> TaskResult<()> {
    for (name, bytes) in files {
        let path = directory.join(name);
        let parent = path.parent().unwrap_or(directory);
        std::fs::create_dir_all(parent)
            .and_then(|()| std::fs::write(&path, bytes))
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

fn source(scripts_dir: &Path, script: &str) -> TaskResult<Vec<u8>> {
    let path = scripts_dir.join(script);
    std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))
}

impl PendingBuild {
    /// Starts a cargo build. `manifest` is the `Cargo.toml` of a package named `client`. The build
    /// has its own target directory, separate from the project's.
    pub(crate) fn cargo(
        scripts_dir: &Path,
        (name, script): ClientTest,
        manifest: &str,
        directory: &Path,
        target: &Path,
    ) -> TaskResult<Self> {
        let (package, target) = (directory.join("rust"), target.join("clients"));
        let code = source(scripts_dir, script)?;
        let files = [("Cargo.toml", manifest.as_bytes()), ("src/main.rs", &code)];
        write_files(&package, files)?;
        let mut cargo = Command::new(env!("CARGO"));
        cargo
            .args(["build", "--quiet", "--target-dir"])
            .arg(&target)
            .current_dir(&package)
            .stdin(Stdio::null());
        Ok(Self {
            name,
            command: "cargo build",
            registry: "crates.io",
            running: cargo
                .spawn()
                .map_err(|error| format!("failed to run cargo build: {error}"))?,
            program: target.join("debug/client"),
        })
    }

    /// Starts a Go build. `manifest` is the module's `go.mod`.
    pub(crate) fn go(
        scripts_dir: &Path,
        test: ClientTest,
        manifest: &str,
        directory: &Path,
        target: &Path,
    ) -> TaskResult<Self> {
        Self::go_with(scripts_dir, test, manifest, directory, target, false)
    }

    /// Like [`go`](Self::go), for a module that contains C code.
    pub(crate) fn cgo(
        scripts_dir: &Path,
        test: ClientTest,
        manifest: &str,
        directory: &Path,
        target: &Path,
    ) -> TaskResult<Self> {
        Self::go_with(scripts_dir, test, manifest, directory, target, true)
    }

    fn go_with(
        scripts_dir: &Path,
        (name, script): ClientTest,
        manifest: &str,
        directory: &Path,
        target: &Path,
        cgo: bool,
    ) -> TaskResult<Self> {
        let module = directory.join(script.trim_end_matches(".go"));
        let code = source(scripts_dir, script)?;
        write_files(
            &module,
            [("go.mod", manifest.as_bytes()), ("main.go", &code)],
        )?;
        let program = module.join("client");
        let mut go = Command::new("go");
        go.args(["build", "-mod=mod", "-modcacherw", "-o"])
            .arg(&program)
            .current_dir(&module)
            .env("CGO_ENABLED", if cgo { "1" } else { "0" })
            .env("CGO_CFLAGS", "-O0")
            .env("GOMODCACHE", directory.join("modules"))
            .env("GOCACHE", target.join("go"))
            .stdin(Stdio::null());
        let running = go.spawn().map_err(|error| {
            format!("failed to run go: {error} (Debian: apt-get install golang)")
        })?;
        Ok(Self {
            name,
            command: "go build",
            registry: "Go's module proxy",
            running,
            program,
        })
    }

    pub(crate) fn wait(mut self) -> TaskResult<Client> {
        let command = self.command;
        match self.running.wait() {
            Ok(status) if status.success() => Ok(Client {
                name: self.name,
                program: self.program,
                script: None,
                packages: None,
            }),
            Ok(status) => Err(format!(
                "{command} failed ({status}); it needs access to {}",
                self.registry
            )),
            Err(error) => Err(format!("failed to wait for {command}: {error}")),
        }
    }
}
