//! Detects backups that Litestream can restore from a destination but sqlrep can't.
//!
//! Such a destination must not count as empty, because a startup script would then begin with an
//! empty database.

use super::KeyLayout;

/// The directory in which Litestream 0.3 keeps its files.
pub(crate) const GENERATIONS: &str = "generations";

/// Description of a Litestream 0.3 backup, for error messages.
pub(crate) const VERSION_0_3: &str =
    "a Litestream 0.3 backup, which sqlrep can't read; restore it with `litestream restore`";

/// Returns whether `name` is a valid name for a directory below [`GENERATIONS`].
pub(crate) fn is_generation(name: &str) -> bool {
    name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the key prefixes that Litestream uses for its levels, if they differ from sqlrep's for
/// the same path setting.
///
/// sqlrep's keys begin with `path`, which has no slash at either end. Litestream uses `spelling`,
/// the setting as the user wrote it. It uses that value verbatim on S3, and keeps a leading slash
/// on other stores. The object store client can list such keys, but can't read them.
pub(crate) fn level_prefixes(names: KeyLayout, path: &str, spelling: &str) -> Vec<String> {
    match names {
        KeyLayout::Hexadecimal if spelling != path || path.is_empty() => {
            vec![format!("{spelling}/000")]
        }
        KeyLayout::Decimal if spelling.starts_with('/') => vec![format!("/{}", join(path, "ltx/"))],
        _ => Vec::new(),
    }
}

/// Returns the key prefixes below which Litestream looks for the generations of version 0.3.
pub(crate) fn generation_prefixes(path: &str, spelling: &str) -> Vec<String> {
    let prefix = join(path, &format!("{GENERATIONS}/"));
    let absolute = spelling.starts_with('/').then(|| format!("/{prefix}"));
    [prefix].into_iter().chain(absolute).collect()
}

fn join(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        path => format!("{path}/{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_match_those_that_litestream_writes() {
        for (path, spelling, prefix) in [
            ("db/app", "/db/app", "/db/app/000"),
            ("db", "db/", "db//000"),
            ("", ".", "./000"),
            ("", "", "/000"),
        ] {
            assert_eq!(
                level_prefixes(KeyLayout::Hexadecimal, path, spelling),
                [prefix]
            );
        }
        assert!(level_prefixes(KeyLayout::Hexadecimal, "db", "db").is_empty());
        assert!(level_prefixes(KeyLayout::Decimal, "db", "db/").is_empty());
        assert_eq!(
            level_prefixes(KeyLayout::Decimal, "db", "/db"),
            ["/db/ltx/"]
        );
        assert_eq!(generation_prefixes("", "."), ["generations/"]);
        let both = ["db/generations/", "/db/generations/"];
        assert_eq!(generation_prefixes("db", "/db"), both);
    }
}
