//! Exports the SQLite functions that extensions can't reach through SQLite's table of routines.
//!
//! An extension such as SpatiaLite links to these functions by name. Without the export, it passes
//! our connection to the system's SQLite library, which crashes the process.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=exports.list");
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    let features = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let is_glibc = is("CARGO_CFG_TARGET_OS", "linux") && is("CARGO_CFG_TARGET_ENV", "gnu");
    if is_glibc && !features.contains("crt-static") {
        let package = env::var("CARGO_MANIFEST_DIR").expect("Cargo sets this variable");
        // Unlike `-Wl,`, this form allows a comma in the path.
        println!("cargo::rustc-link-arg-bins=-Xlinker");
        println!("cargo::rustc-link-arg-bins=--dynamic-list={package}/exports.list");
    }
}
