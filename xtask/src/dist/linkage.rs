//! Checks what the packaged files need from the system that runs them.

use crate::task::{TaskResult, output_of};
use std::path::Path;
use std::process::Command;

/// The oldest glibc that must load libsqlrep, which is that of Debian 10 and RHEL 8.
const GLIBC: [u32; 2] = [2, 28];

#[derive(Clone, Copy, Debug)]
pub(super) enum Linkage {
    StaticBinary,
    GlibcBinary,
    GlibcLibrary,
    MuslLibrary,
}

impl Linkage {
    pub(super) fn check(self, file: &Path) -> TaskResult<()> {
        let mut readelf = Command::new("readelf");
        readelf.args(["--wide", "--program-headers", "--dynamic", "--version-info"]);
        let listing = output_of("readelf", readelf.arg(file).env("LC_ALL", "C"))?;
        match self.find_problem(&listing) {
            None => Ok(()),
            Some(problem) => Err(format!(
                "{} {problem}; build it for this target as in docs/internals/testing.md#packages",
                file.display()
            )),
        }
    }

    fn find_problem(self, listing: &str) -> Option<String> {
        let mut versions = listing
            .split_whitespace()
            .filter_map(|word| word.strip_prefix("GLIBC_"));
        let has = |text| listing.contains(text);
        match self {
            Self::StaticBinary => (has("INTERP") || has("(NEEDED)")).then(|| "isn't static".into()),
            Self::GlibcBinary | Self::GlibcLibrary if !has("[libc.so.6]") => {
                Some("isn't linked to glibc".into())
            }
            Self::GlibcBinary => None,
            _ if has("[libgcc_s") => Some("needs libgcc_s".into()),
            Self::GlibcLibrary => {
                let newer = versions.find(|version| !is_old_enough(version))?;
                Some(format!("needs glibc {newer}"))
            }
            Self::MuslLibrary => has("[libc.so.6]").then(|| "needs glibc".into()),
        }
    }
}

/// A version without a number, such as `ABI_DT_RELR`, is too new.
fn is_old_enough(version: &str) -> bool {
    let numbers: Result<Vec<u32>, _> = version.split('.').map(str::parse).collect();
    numbers.is_ok_and(|numbers| numbers[..] <= GLIBC[..])
}

#[cfg(test)]
mod tests {
    use super::Linkage::*;

    #[test]
    fn requirements_that_a_system_may_lack_are_reported() {
        for (linkage, listing, expected) in [
            (StaticBinary, "LOAD DYNAMIC", ""),
            (StaticBinary, "INTERP LOAD", "isn't static"),
            (GlibcBinary, "[libgcc_s.so.1] [libc.so.6] GLIBC_2.34", ""),
            (GlibcBinary, "LOAD", "isn't linked to glibc"),
            (GlibcLibrary, "[libc.so.6] GLIBC_2.3.4 GLIBC_2.28", ""),
            (GlibcLibrary, "[libc.so.6] GLIBC_2.29", "needs glibc 2.29"),
            (GlibcLibrary, "[libc.so.6] GLIBC_ABI", "needs glibc ABI"),
            (MuslLibrary, "[libc.so]", ""),
            (MuslLibrary, "[libc.so.6]", "needs glibc"),
            (MuslLibrary, "[libgcc_s.so.1] [libc.so]", "needs libgcc_s"),
        ] {
            assert_eq!(linkage.find_problem(listing).unwrap_or_default(), expected);
        }
    }
}
