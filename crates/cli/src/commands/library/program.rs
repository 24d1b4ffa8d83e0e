//! Finds the binaries that a command starts, and tests whether they can load a library.

use super::elf::Elf;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Linux follows five `#!` lines, and reads 256 bytes of each.
const SCRIPTS_MAX: usize = 5;
const LINE_BYTES_MAX: u64 = 256;

/// A dynamically linked binary.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) loader: PathBuf,
    pub(super) processor: u64,
}

impl Program {
    /// Returns the shell, which represents the programs of this system.
    pub(super) fn shell() -> Option<Self> {
        Self::read(Path::new("/bin/sh"))
    }

    /// Returns the binaries that `command` is known to start. There are two for a script with
    /// `#!/usr/bin/env`, and none for a static program or a file that can't be read.
    pub(super) fn started_by(command: &OsStr) -> Vec<Self> {
        let (mut programs, mut next) = (Vec::new(), find(command));
        for _ in 0..=SCRIPTS_MAX {
            let Some(path) = next.take() else { break };
            let Some(line) = interpreter_line(&path) else {
                // An emulator passes the library on to a program for another processor.
                let name = path.file_name().unwrap_or_default().as_encoded_bytes();
                programs.extend(Self::read(&path).filter(|_| !name.starts_with(b"qemu-")));
                break;
            };
            let mut words = line.split_ascii_whitespace();
            next = words.next().map(PathBuf::from);
            if let Some(env) = next.take_if(|it| it.ends_with("env")) {
                programs.extend(Self::read(&env));
                next = words
                    .find(|it| *it != "-S")
                    .and_then(|it| find(it.as_ref()));
            }
        }
        programs
    }

    fn read(path: &Path) -> Option<Self> {
        let elf = Elf::read(open(path)?)?;
        Some(Self {
            path: path.into(),
            loader: elf.loader?,
            processor: elf.processor,
        })
    }

    /// Returns the reason why the loader can't preload `library`. The loader must be that of glibc
    /// or musl, whose `--list` doesn't run the program.
    pub(super) fn preload_error(&self, library: &Path) -> Option<String> {
        let error = match self.list_libraries(library.as_os_str()) {
            Ok(list) if list.contains(&*library.to_string_lossy()) => return None,
            Ok(_) => "its loader skips the file".into(),
            Err(error) => error,
        };
        // A failure that also occurs without the library says nothing about the library.
        self.list_libraries(OsStr::new("")).is_ok().then_some(error)
    }

    fn list_libraries(&self, preload: &OsStr) -> Result<String, String> {
        let mut loader = Command::new(&self.loader);
        loader.arg("--list").env("LD_PRELOAD", preload);
        // A program's `$ORIGIN` is its real directory.
        let output = fs::canonicalize(&self.path).and_then(|path| loader.arg(path).output());
        let output = output.map_err(|error| error.to_string())?;
        let [list, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        // glibc's loader reports a missing version without failing.
        let mut lines = errors.lines().chain(list.lines());
        match lines.find(|line| line.contains(" not found")) {
            Some(line) => Err(line.trim().into()),
            None if output.status.success() => Ok(list.to_string()),
            None => Err(errors.lines().next().unwrap_or("its loader failed").into()),
        }
    }
}

/// Searches for a command as `execvp` does.
fn find(command: &OsStr) -> Option<PathBuf> {
    if command.as_encoded_bytes().contains(&b'/') {
        return Some(command.into());
    }
    let directories = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let mut paths = env::split_paths(&directories).map(|it| it.join(command));
    paths.find(|it| it.is_file() && rustix::fs::access(it, rustix::fs::Access::EXEC_OK).is_ok())
}

/// Opens only a regular file, because opening a pipe would block.
fn open(path: &Path) -> Option<File> {
    path.is_file().then(|| File::open(path))?.ok()
}

fn interpreter_line(path: &Path) -> Option<String> {
    let mut start = Vec::new();
    let mut file = open(path)?.take(LINE_BYTES_MAX);
    file.read_to_end(&mut start).ok()?;
    let text = String::from_utf8_lossy(start.strip_prefix(b"#!")?);
    text.lines().next().map(String::from)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_followed_to_their_binaries() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("script");
        let emulator = directory.path().join("qemu-aarch64");
        std::os::unix::fs::symlink("/bin/sh", &emulator).unwrap();
        for (text, expected) in [
            ("#! /bin/sh -e\nexit", &["sh"][..]),
            ("#!/usr/bin/env sh\n", &["env", "sh"]),
            ("#!/usr/bin/env -S sh -e\n", &["env", "sh"]),
            (&format!("#!{}", script.display()), &[]),
            (&format!("#!{}", emulator.display()), &[]),
            ("#!\n/bin/sh", &[]),
            ("exit", &[]),
        ] {
            fs::write(&script, text).unwrap();
            let programs = Program::started_by(script.as_os_str());
            let names = programs.iter().map(|it| it.path.file_name().unwrap());
            assert_eq!(names.collect::<Vec<_>>(), expected, "{text}");
        }
    }
}
