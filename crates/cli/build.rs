//! Records the commit of the source code and the level of optimization, and configures the linker.

#[path = "src/source_commit.rs"]
mod source_commit;

// The manifest says why this is a dependency.
use cc as _;
use std::env;
use std::path::Path;

fn main() {
    let package = env::var("CARGO_MANIFEST_DIR").expect("Cargo sets this variable");
    record_commit(Path::new(&package));
    export_functions(&package);
    let level = env::var("OPT_LEVEL").expect("Cargo sets this variable");
    println!("cargo::rustc-env=OPT_LEVEL={level}");
}

fn record_commit(package: &Path) {
    let mut search = source_commit::Search::default();
    let commit = search.find(package).unwrap_or_default();
    println!("cargo::rustc-env=SOURCE_COMMIT={commit}");
    for path in search.inputs {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

/// Exports the SQLite functions that extensions can't reach through SQLite's table of routines.
///
/// An extension such as SpatiaLite links to these functions by name. Without the export, it passes
/// our connection to the system's SQLite library, which crashes the process.
fn export_functions(package: &str) {
    println!("cargo::rerun-if-changed=exports.list");
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    // Cargo doesn't report the `crt-static` that is musl's default, so the features can't tell.
    let is_glibc = is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu");
    let can_export = is_glibc || is("CARGO_CFG_TARGET_OS", "freebsd");
    if can_export && !features.contains("crt-static") {
        // Unlike `-Wl,`, this form allows a comma in the path.
        println!("cargo::rustc-link-arg-bins=-Xlinker");
        println!("cargo::rustc-link-arg-bins=--dynamic-list={package}/exports.list");
    }
}
