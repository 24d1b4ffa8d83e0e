//! Chooses among the embedded libraries, and explains why one doesn't fit a program.

use super::elf::Elf;
use super::program::Program;
use clap::ValueEnum;
use std::path::Path;
use std::{fs, io};

const OTHER_BINARY: &str = "for musl, or glibc 2.28 or newer, use a release of sqlrep for the \
                            application's processor; otherwise build sqlrep on the application's \
                            platform, or use `sqlrep mount`";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Libc {
    Glibc,
    Musl,
}

impl Libc {
    pub(super) fn of_loader(loader: &Path) -> Option<Self> {
        match loader.file_name()?.to_str()? {
            name if name.starts_with("ld-musl-") => Some(Self::Musl),
            name if name.starts_with("ld-linux") => Some(Self::Glibc),
            _ => None,
        }
    }

    /// Either kind of system can have the other's loader too, so the shell decides if it exists.
    pub(super) fn of_system() -> Self {
        let of_shell = Program::shell().and_then(|shell| Self::of_loader(&shell.loader));
        of_shell.unwrap_or_else(|| {
            let files = ["/lib", "/lib64"]
                .into_iter()
                .flat_map(fs::read_dir)
                .flatten();
            let installed = files.filter_map(|file| Self::of_loader(&file.ok()?.path()));
            installed
                .min_by_key(|it| *it != Self::Glibc)
                .unwrap_or(Self::Glibc)
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Glibc => "glibc",
            Self::Musl => "musl",
        }
    }
}

/// One build of libsqlrep.
pub(super) struct Embedded {
    target: &'static str,
    pub(super) contents: &'static [u8],
}

impl Embedded {
    /// Returns the library for `libc`, or else the only library.
    pub(super) fn preferring(libc: Libc) -> io::Result<Self> {
        let all = sqlrep_extension::libraries().into_iter();
        let all = all.map(|(target, contents)| Self { target, contents });
        all.min_by_key(|it| !it.is_for(libc)).ok_or_else(|| {
            io::Error::other(format!(
                "this binary was built without libsqlrep, because its toolchain can't link shared \
                 libraries; {OTHER_BINARY}"
            ))
        })
    }

    pub(super) fn requiring(libc: Libc) -> io::Result<Self> {
        match Self::preferring(libc)? {
            library if library.is_for(libc) => Ok(library),
            Self { target, .. } => Err(io::Error::other(format!(
                "this binary has no libsqlrep for {}, only for {target}; {OTHER_BINARY}",
                libc.name()
            ))),
        }
    }

    fn is_for(&self, libc: Libc) -> bool {
        self.target.contains(match libc {
            Libc::Glibc => "-linux-gnu",
            Libc::Musl => "-linux-musl",
        })
    }

    /// Fails if `program` can't preload this library from the file `stored`. A loader skips some
    /// such libraries, and the program would then create databases that aren't replicated.
    pub(super) fn check(&self, program: &Program, stored: &Path) -> io::Result<()> {
        self.obstacle(program, stored).map_or(Ok(()), |obstacle| {
            let (program, target) = (program.path.display(), self.target);
            let message = format!("{program} can't load libsqlrep for {target}: {obstacle}");
            Err(io::Error::other(message))
        })
    }

    fn obstacle(&self, program: &Program, stored: &Path) -> Option<String> {
        if Elf::read(io::Cursor::new(self.contents))?.processor != program.processor {
            return Some(format!(
                "the program is for another processor; {OTHER_BINARY}"
            ));
        }
        let libc = Libc::of_loader(&program.loader)?;
        let error = program.preload_error(stored)?;
        if !self.is_for(libc) {
            let remedy = match Self::requiring(libc) {
                Ok(_) => "start it directly, instead of through a program with another C library",
                Err(_) => OTHER_BINARY,
            };
            return Some(format!("the program uses {}; {remedy}", libc.name()));
        }
        #[cfg(target_os = "linux")]
        if let Ok(file_system) = rustix::fs::statvfs(stored)
            && (file_system.f_flag).contains(rustix::fs::StatVfsMountFlags::NOEXEC)
        {
            return Some(format!(
                "{} is on a noexec file system; set XDG_CACHE_HOME to a writable directory that \
                 allows execution",
                stored.display()
            ));
        }
        Some(format!("{error}; {OTHER_BINARY}"))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn loader_names_the_c_library() {
        let of = |loader| Libc::of_loader(Path::new(loader));
        assert_eq!(of("/lib/ld-musl-aarch64.so.1"), Some(Libc::Musl));
        assert_eq!(of("/musl/ld-linux-x86-64.so.2"), Some(Libc::Glibc));
        assert_eq!(of("/system/bin/linker64"), None);
    }

    #[test]
    fn library_that_does_not_fit_is_rejected_with_a_remedy() {
        let library = Embedded::preferring(Libc::of_system()).unwrap();
        let stored = tempfile::NamedTempFile::new().unwrap();
        let obstacle = |program: &Program, contents: &[u8]| {
            fs::write(&stored, contents).unwrap();
            library.obstacle(program, stored.path())
        };
        let mut program = Program::shell().unwrap();
        assert_eq!(obstacle(&program, library.contents), None);
        assert!(obstacle(&program, b"").unwrap().ends_with(OTHER_BINARY));
        if library.is_for(Libc::Glibc) {
            let mut newer = library.contents.to_vec();
            let version = newer.windows(10).position(|it| it == b"GLIBC_2.17");
            newer[version.unwrap() + 6] = b'9';
            assert!(obstacle(&program, &newer).unwrap().contains("GLIBC_9.17"));
        }

        program.loader = "/absent/ld-linux.so.2".into();
        assert_eq!(obstacle(&program, library.contents), None);
        program.processor += 1;
        let foreign = obstacle(&program, library.contents).unwrap();
        assert!(foreign.contains("another processor"), "{foreign}");
    }
}
