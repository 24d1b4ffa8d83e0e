//! Predicts whether a program's SQLite will use the library, before that program is set up.

use super::cache::install_for;
use super::elf::Elf;
use memchr::memmem;
use std::fs;
use std::io::Cursor;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const SET_ID_BITS: u32 = 0o6000;

/// Fails with the reason why `program` can't load the library. Returns a warning if that depends on
/// a script that the program will run.
pub(crate) fn check_loads_library(program: &Path) -> Result<Option<String>, String> {
    let shown = program.display();
    let failed = |error| format!("failed to read {shown}: {error}");
    let contents = fs::read(program).map_err(failed)?;
    let contains = |text: &str| memmem::find(&contents, text.as_bytes()).is_some();
    let elf = Elf::read(Cursor::new(&contents));
    // Such a binary loads the library in code, or has it built in.
    if elf.is_some() && (contains("SQLREP_LIBRARY") || contains("SQLREP_MARKERS")) {
        return Ok(None);
    }
    let is_static = elf.as_ref().is_some_and(|elf| elf.loader.is_none());
    let has_own_sqlite = elf.is_some() && contains("SQLite format 3") && !contains("libsqlite3.so");
    let obstacle = if is_static {
        "is statically linked"
    } else if has_own_sqlite && contains(".go.buildinfo") {
        "is a Go program with its own SQLite"
    } else if elf.is_some() && is_privileged(program).map_err(failed)? {
        "gains privileges when it starts, which disables LD_PRELOAD"
    } else {
        install_for(program.as_os_str()).map_err(|error| error.to_string())?;
        // `sqlrep run` has a module for Node's own SQLite.
        let is_doubtful = has_own_sqlite && !contains("NODE_OPTIONS");
        return Ok(is_doubtful.then(|| {
            format!("{shown} contains its own SQLite, which needs a line of code to load libsqlrep")
        }));
    };
    Err(format!("{shown} {obstacle}, so it can't load libsqlrep"))
}

fn is_privileged(program: &Path) -> std::io::Result<bool> {
    #[cfg(target_os = "linux")]
    if rustix::fs::getxattr(program, "security.capability", &mut [0; 64][..]).is_ok() {
        return Ok(true);
    }
    Ok(program.metadata()?.mode() & SET_ID_BITS != 0)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_program_that_would_bypass_the_library_is_recognized() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("program");
        let check = |contents: &[&[u8]], mode| {
            fs::write(&program, contents.concat()).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(mode)).unwrap();
            check_loads_library(&program)
        };
        let shell = fs::read("/bin/sh").unwrap();
        let sqlite = b"SQLite format 3";
        let go = b".go.buildinfo";
        assert_eq!(check(&[&shell], 0o755), Ok(None));
        assert_eq!(check(&[b"#!/bin/sh\n", sqlite, go], 0o755), Ok(None));
        assert_eq!(
            check(&[&shell, sqlite, go, b"SQLREP_LIBRARY"], 0o755),
            Ok(None)
        );
        let warning = check(&[&shell, sqlite], 0o755).unwrap().unwrap();
        assert!(warning.contains("a line of code"), "{warning}");

        let without_segments = [&shell[..6], &[0; 58]].concat();
        for (error, fragment) in [
            (check(&[&without_segments], 0o755), "statically linked"),
            (check(&[&shell, sqlite, go], 0o755), "Go program"),
            (check(&[&shell], 0o4755), "gains privileges"),
        ] {
            assert!(error.unwrap_err().contains(fragment), "{fragment}");
        }
    }
}
