//! Compiles this crate a second time, as the shared library that `LIBRARY` embeds.
//!
//! `cargo install` installs no libraries, and Cargo can't make one package's `cdylib` an input of
//! another package. The script therefore calls the compiler itself. The library is optimized and
//! unwinds in every profile, because it must catch its own panics.
//!
//! `SQLREP_LIBRARY_TARGET` selects the library's target, if applications run on another C library
//! than the `sqlrep` binary.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rustc-check-cfg=cfg(shared_library)");
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-env-changed=SQLREP_LIBRARY_TARGET");
    let (host, binary_target) = (env::var("HOST")?, env::var("TARGET")?);
    let requested = env::var("SQLREP_LIBRARY_TARGET").ok();
    let target = match &requested {
        Some(target) => target,
        // A static binary that is built on a glibc system serves that system's applications.
        None if binary_target.replace("-musl", "-gnu") == host => &host,
        None => &binary_target,
    };
    let linker = env::var("RUSTC_LINKER").ok();
    let linker = linker.filter(|_| *target == binary_target);
    let directory = env::var("OUT_DIR")?;
    let library = Path::new(&directory).join("library");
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

fn compile(
    target: &str,
    linker: Option<&str>,
    library: &Path,
) -> Result<(), Box<dyn std::error::Error>> {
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

fn run(command: &mut Command) -> Result<(), Box<dyn std::error::Error>> {
    match command.status()? {
        status if status.success() => Ok(()),
        status => Err(format!("rustc ended with {status}").into()),
    }
}
