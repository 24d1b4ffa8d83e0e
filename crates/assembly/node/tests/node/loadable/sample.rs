//! Compiles `sample.c` against the headers of the SQLite that sqlrep links.

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

static LIBRARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let [source, library] = ["sample.c", "sample"].map(|name| directory.path().join(name));
    std::fs::write(&source, include_str!("sample.c")).unwrap();
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-I"]).arg(headers());
    run(cc.arg("-o").args([&library, &source]));
    std::fs::read(library).unwrap()
});

/// Writes the library to `directory`, and returns its path. `name` selects the entry point.
pub(crate) fn library(directory: &Path, name: &str) -> PathBuf {
    std::fs::create_dir_all(directory).unwrap();
    let path = directory.join(name);
    std::fs::write(&path, &*LIBRARY).unwrap();
    path
}

fn headers() -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version=1", "--locked"]);
    let output = run(cargo.arg("--filter-platform=host-tuple"));
    let metadata: Value = serde_json::from_slice(&output).unwrap();
    let mut packages = metadata["packages"].as_array().unwrap().iter();
    let package = packages.find(|package| package["name"] == "libsqlite3-sys");
    Path::new(package.unwrap()["manifest_path"].as_str().unwrap()).with_file_name("sqlite3")
}

fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    output.stdout
}
