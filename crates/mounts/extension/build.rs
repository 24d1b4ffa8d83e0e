//! Compiles this crate a second time, as the shared library that `LIBRARY` embeds.
//!
//! `cargo install` installs no libraries, and Cargo can't make one package's `cdylib` an input of
//! another package. The script therefore calls the compiler itself. The library is optimized and
//! unwinds in every profile, because it must catch its own panics.
//!
//! `SQLREP_LIBRARY_TARGET` selects the library's target, if applications run on another C library
//! than the `sqlrep` binary.
//!
//! `SQLREP_PORTABLE_LIBRARY=1` is for packages. It builds one library for glibc and one for musl,
//! and links them with Zig, so that they need neither a recent glibc nor `libgcc_s`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The oldest glibc that loads a portable library. RHEL 8 and Debian 10 have this version.
const GLIBC_MIN: &str = "2.28";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    println!("cargo::rustc-check-cfg=cfg(shared_library)");
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-env-changed=SQLREP_LIBRARY_TARGET");
    println!("cargo::rerun-if-env-changed=SQLREP_PORTABLE_LIBRARY");
    let (host, binary_target) = (env::var("HOST")?, env::var("TARGET")?);
    let requested = env::var("SQLREP_LIBRARY_TARGET").ok();
    let target = match &requested {
        Some(target) => target,
        // A static binary that is built on a glibc system serves that system's applications.
        None if binary_target.replace("-musl", "-gnu") == host => &host,
        None => &binary_target,
    };
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    let (library, second_library) = (directory.join("library"), directory.join("second-library"));
    println!("cargo::rustc-env=LIBRARY_TARGET={target}");
    if is_portable()? {
        let second = with_other_libc(target)?;
        println!("cargo::rustc-env=SECOND_LIBRARY_TARGET={second}");
        check_portable_toolchain([target, &second])?;
        for (target, library) in [(target, library), (&second, second_library)] {
            let linker = write_zig_linker(target, &directory)?;
            compile(target, Some(&linker), &library)
                .map_err(|error| format!("failed to compile libsqlrep for {target}: {error}"))?;
        }
        return Ok(());
    }
    println!("cargo::rustc-env=SECOND_LIBRARY_TARGET=");
    fs::write(second_library, [])?;
    let linker = env::var("RUSTC_LINKER").ok();
    let linker = linker.filter(|_| *target == binary_target);
    match compile(target, linker.as_deref(), &library) {
        Ok(()) => {}
        // Toolchains for static or foreign binaries often can't link shared libraries, and the
        // rest of the binary is useful without the library.
        Err(error) if requested.is_none() && (*target != host || target.contains("-musl")) => {
            println!("cargo::warning=libsqlrep for {target} is omitted: {error}");
            fs::write(&library, [])?;
        }
        Err(error) => return Err(format!("failed to compile libsqlrep: {error}").into()),
    }
    Ok(())
}

fn is_portable() -> Result<bool> {
    let value = env::var_os("SQLREP_PORTABLE_LIBRARY").unwrap_or_default();
    match &*value.to_string_lossy() {
        "" | "0" => Ok(false),
        "1" => Ok(true),
        value => Err(format!("invalid SQLREP_PORTABLE_LIBRARY={value}: expected 0 or 1").into()),
    }
}

fn with_other_libc(target: &str) -> Result<String> {
    match target.split_once("-unknown-linux-") {
        Some((processor, "gnu")) => Ok(format!("{processor}-unknown-linux-musl")),
        Some((processor, "musl")) => Ok(format!("{processor}-unknown-linux-gnu")),
        _ => Err(format!("SQLREP_PORTABLE_LIBRARY doesn't support {target}; unset it").into()),
    }
}

fn check_portable_toolchain(targets: [&str; 2]) -> Result<()> {
    let missing = |what: &str| Err(format!("SQLREP_PORTABLE_LIBRARY needs {what}").into());
    for target in targets {
        let mut rustc = Command::new(env::var("RUSTC")?);
        rustc.args(["--print=target-libdir", "--target", target]);
        if !Path::new(String::from_utf8(rustc.output()?.stdout)?.trim_end()).is_dir() {
            return missing(&format!(
                "another Rust target; run `rustup target add {target}`"
            ));
        }
    }
    let mut zig = Command::new("cargo-zigbuild");
    match zig.args(["zig", "cc", "--", "--version"]).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => missing("Zig, which cargo-zigbuild failed to run; run `pip install ziglang`"),
        Err(error) => missing(&format!(
            "cargo-zigbuild on the PATH: {error}; run `pip install cargo-zigbuild ziglang`"
        )),
    }
}

/// Returns the path of a new script that links for `target`. `-Clinker` takes no arguments.
fn write_zig_linker(target: &str, directory: &Path) -> Result<String> {
    let target = target.replace("-unknown-", "-");
    let target = target.replace("-gnu", &format!("-gnu.{GLIBC_MIN}"));
    let path = directory.join("zig-cc");
    // With `-z defs`, a function that this C library lacks fails the build, not the application.
    // Zig links a `pthread_atfork` whose handlers outlive `dlclose`, so the library must too.
    let command = format!("cargo-zigbuild zig cc -- -target {target} -Wl,-z,defs,-z,nodelete");
    fs::write(&path, format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
    #[cfg(unix)]
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    Ok(path.display().to_string())
}

fn compile(target: &str, linker: Option<&str>, library: &Path) -> Result<()> {
    let compiler = env::var("RUSTC")?;
    let rustc = |name: &str, crate_type: &str, directory: &Path, output: &Path| {
        let mut command = Command::new(&compiler);
        command
            .args(["--edition=2024", "--cap-lints=allow", "--target", target])
            .args(["--crate-name", name, "--crate-type", crate_type])
            .args(["-Copt-level=3", "-Cpanic=unwind", "-Ccodegen-units=1"])
            .args(["-Coverflow-checks", "-Ctarget-feature=-crt-static"])
            .arg(directory.join("src/lib.rs"))
            .arg("-o")
            .arg(output);
        command
    };
    let mut link = rustc("sqlrep", "cdylib", Path::new(""), library);
    for (name, directory) in [
        ("sqlrep_file_format", sqlrep_file_format::PACKAGE_DIRECTORY),
        ("sqlrep_lexer", sqlrep_lexer::PACKAGE_DIRECTORY),
        ("sqlrep_pages_wire", sqlrep_pages_wire::PACKAGE_DIRECTORY),
    ] {
        let rlib = library.with_file_name(format!("lib{name}.rlib"));
        run(&mut rustc(name, "rlib", Path::new(directory), &rlib))?;
        link.arg(format!("--extern={name}={}", rlib.display()));
    }
    run(link
        .args(["--cfg=shared_library", "-Cstrip=debuginfo"])
        .args(linker.map(|linker| format!("-Clinker={linker}"))))
}

fn run(command: &mut Command) -> Result<()> {
    match command.status()? {
        status if status.success() => Ok(()),
        status => Err(format!("rustc ended with {status}").into()),
    }
}
