//! Builds and starts the binary of a released target, and names any tool that is missing for that.

use crate::cargo::cargo;
use crate::features::PRODUCT;
use crate::targets::Target;
use crate::task::{TaskResult, output_of, run_command, target_dir};
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Fails unless `program` can be started. `package` is the Debian package that has it.
pub(crate) fn require_tool(program: &str, package: &str) -> TaskResult<()> {
    let version = output_of(program, Command::new(program).arg("--version"));
    version
        .map(drop)
        .map_err(|error| format!("{error}; install Debian's {package} or its equivalent"))
}

/// Fails unless rustc has the standard library for `triple`.
pub(crate) fn require_target(root: &Path, triple: &str) -> TaskResult<()> {
    let mut rustc = Command::new(env::var_os("RUSTC").unwrap_or("rustc".into()));
    rustc.args(["--print=target-libdir", "--target", triple]);
    let directory = output_of("rustc", rustc.current_dir(root))?;
    match Path::new(directory.trim_end()).is_dir() {
        true => Ok(()),
        false => Err(format!(
            "rustc lacks a target; run `rustup target add {triple}`"
        )),
    }
}

/// Returns a `PATH` with cargo-zigbuild and Zig, preferably those of `.ci/install`.
fn path_with_zig(target_dir: &Path) -> TaskResult<OsString> {
    let mut path = target_dir.join("zig/bin").into_os_string();
    path.extend([":".into(), env::var_os("PATH").unwrap_or_default()]);
    let mut zig = Command::new("cargo-zigbuild");
    zig.args(["zig", "cc", "--", "--version"])
        .env("PATH", &path);
    match output_of("cargo-zigbuild", &mut zig) {
        Ok(_) => Ok(path),
        Err(error) => Err(format!("{error}; `.ci/install dist` installs it and Zig")),
    }
}

/// Builds a binary that embeds libsqlrep for both C libraries, and returns its path. A target with
/// glibc must be that of this machine.
pub(crate) fn build_portable(root: &Path, target: &Target, profile: &str) -> TaskResult<PathBuf> {
    for libc in ["gnu", "musl"] {
        require_target(
            root,
            &format!("{}-unknown-linux-{libc}", target.processor()),
        )?;
    }
    let (mut cargo, mut output) = (cargo(root), target_dir(root)?);
    cargo
        .env("PATH", path_with_zig(&output)?)
        .env("SQLREP_PORTABLE_LIBRARY", "1");
    if target.is_static() {
        cargo.args(["zigbuild", "--target", target.triple]);
        output.push(target.triple);
    } else {
        cargo.arg("build");
    }
    cargo.args(["--locked", PRODUCT, "--profile", profile]);
    run_command(&format!("the build for {}", target.triple), &mut cargo)?;
    output.push(if profile == "dev" { "debug" } else { profile });
    Ok(output.join("sqlrep"))
}

/// Returns the emulator that this machine needs for the programs of `target`, if any.
pub(crate) fn emulator(target: &Target) -> TaskResult<Option<String>> {
    if target.is_native() {
        return Ok(None);
    }
    let qemu = format!("qemu-{}", target.processor());
    require_tool(&qemu, "qemu-user")?;
    Ok(Some(qemu))
}
