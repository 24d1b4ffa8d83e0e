//! Checks the conventions for source files: each starts with a module comment and has a limited
//! length, unsafe code is confined, and the operating system is accessed through traits.

use crate::tree::{Crate, SourceFile, Tree};

/// Maximum number of lines in a file.
const LINES_MAX: usize = 700;

/// Restricted calls: the call, the path prefixes that may use it, and the reason. Tests are exempt.
///
/// Calls that clippy must resolve by type are restricted in clippy.toml instead. For example, std's
/// `Instant::now` is banned, but tokio's is allowed because it follows a paused clock.
const BANNED: [(&str, &[&str], &str); 6] = [
    (
        "DatabaseId::DEFAULT",
        &[
            // These have formats and files that differ for the default database.
            "crates/core/",
            "crates/assembly/engine/",
            "crates/change-feed/feed/",
            "crates/assembly/node/",
            "crates/mounts/page-server/",
            "crates/backups/uploader/",
            "crates/storage/state-machine/",
            "crates/tools/sim/",
            "crates/storage/store/",
            "crates/platform/env/src/pool.rs",
            "crates/platform/access/src/databases.rs",
            "crates/protocols/service/src/catalog.rs",
            "crates/protocols/http-api/src/admin/backup.rs",
            "crates/assembly/server/src/maintenance.rs",
            "crates/mounts/mount-files/src/directory/names/state.rs",
        ],
        "protocols must treat all databases alike, through sqlrep_service::catalog::Handle",
    ),
    (
        "std::fs::",
        &[
            "crates/platform/access/",
            "crates/backups/backup/",
            "crates/platform/disk/",
            "crates/platform/env/src/memory.rs",
            "crates/mounts/extension/",
            "crates/mounts/fuse/",
            "crates/mounts/user-file/",
            "crates/mounts/mount-files/",
            "crates/assembly/server/",
            "crates/cli/",
            "crates/tools/bench/",
            "crates/change-feed/mirror/",
            // The dynamic linker loads an extension by path.
            "crates/assembly/node/src/extensions/stage.rs",
            "crates/sqlite/vfs/src/loadable.rs",
            // The file is an application's.
            "crates/sqlite/vfs/src/file_lease.rs",
            // The file defines the time zone of the machine.
            "crates/sqlite/vfs/src/machine_zone.rs",
            "crates/sqlite/vfs/examples/",
            "crates/host/examples/",
            "crates/sqlrep/examples/",
            // The directory is that of an application's mount.
            "crates/sqlrep/src/server.rs",
            "xtask/",
        ],
        "files in a data directory must be accessed through sqlrep_disk",
    ),
    (
        "SystemTime::now(",
        &["crates/platform/env/src/real.rs", "crates/mounts/fuse/"],
        "time must come from sqlrep_env::Clock",
    ),
    (
        "thread::sleep(",
        &[
            "crates/tools/launcher/",
            "crates/mounts/fuse/src/neighbors.rs",
            "crates/cli/src/commands/files/mounted.rs",
            // A signal handler waits for the log, and can take no lock.
            "crates/cli/src/output/logging/queue.rs",
            "crates/cli/src/commands/migration/database.rs",
            "crates/cli/src/commands/shell/connection.rs",
            "crates/mounts/extension/src/client.rs",
            "xtask/src/relay.rs",
        ],
        "threads must not wait by sleeping",
    ),
    (
        "tokio::net::",
        &[
            "crates/platform/access/src/http/",
            "crates/backups/backup/",
            "crates/transport-tcp/",
            "crates/protocols/dqlite/",
            "crates/protocols/http-api/",
            "crates/protocols/service/",
            "crates/assembly/engine/",
            "crates/change-feed/feed/",
            "crates/assembly/node/",
            "crates/mounts/page-server/",
            "crates/backups/uploader/",
            "crates/mounts/mount-files/",
            "crates/assembly/server/",
            "crates/cli/",
            "crates/tools/bench/",
            "crates/protocols/otlp/",
            "crates/change-feed/webhook/",
            "crates/host/examples/",
            "crates/sqlrep/examples/",
            "examples/",
        ],
        "only the networking crates may use sockets",
    ),
    ("unimplemented!(", &[], "unfinished code must not be merged"),
];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for file in tree.rust() {
        check_header(file, &mut problems);
        check_unsafe(file, &mut problems);
        check_calls(file, &mut problems);
        let lines = file.text.lines().count();
        if lines > LINES_MAX {
            problems.push(format!(
                "{} has {lines} lines, more than {LINES_MAX}; split it by topic",
                file.path
            ));
        }
    }
    for Crate { name, directory } in tree.crates() {
        let path = format!("{directory}/src/lib.rs");
        let text = tree.text(&path).unwrap_or_default();
        let attribute = match name {
            "vfs" => continue,
            "extension" => "#![deny(unsafe_code)]",
            _ => "#![forbid(unsafe_code)]",
        };
        if !text.contains(attribute) {
            problems.push(format!("{path} lacks {attribute}"));
        }
    }
    problems
}

fn check_header(file: &SourceFile, problems: &mut Vec<String>) {
    let first = file
        .text
        .lines()
        .find(|line| !line.trim().is_empty() && !line.starts_with("#!["));
    if !first.is_some_and(|line| line.starts_with("//!")) {
        problems.push(format!(
            "{} does not start with a module comment (`//!`)",
            file.path
        ));
    }
}

/// Returns the lines of a file, without comments and without its inline `mod tests {`. A
/// `mod tests;` declaration refers to another file, so production code may follow it.
fn product_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().zip(text.lines().skip(1).chain([""]));
    lines
        .take_while(|(line, next)| !line.starts_with("#[cfg(test)]") || next.ends_with(';'))
        .map(|(line, _)| line)
        .filter(|line| !line.trim_start().starts_with("//"))
}

fn check_unsafe(file: &SourceFile, problems: &mut Vec<String>) {
    let allowed = [
        "crates/sqlite/vfs/",
        "crates/mounts/extension/src/ffi/",
        "xtask/",
    ];
    if allowed.iter().any(|prefix| file.path.starts_with(prefix)) {
        return;
    }
    let words = |line: &str| line.contains("unsafe {") || line.contains("unsafe fn");
    if file.text.lines().any(words) {
        problems.push(format!(
            "{} contains unsafe code, which is allowed only in crates/sqlite/vfs and \
             crates/mounts/extension/src/ffi",
            file.path
        ));
    }
}

fn is_test(path: &str) -> bool {
    path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs")
}

fn check_calls(file: &SourceFile, problems: &mut Vec<String>) {
    if is_test(&file.path) || file.path == "xtask/src/source.rs" {
        return;
    }
    for (call, places, reason) in BANNED {
        let allowed = places.iter().any(|place| file.path.starts_with(place));
        if !allowed && product_lines(&file.text).any(|line| line.contains(call)) {
            problems.push(format!("{} uses {call}…: {reason}", file.path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        let file = SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let mut problems = Vec::new();
        check_header(&file, &mut problems);
        check_unsafe(&file, &mut problems);
        check_calls(&file, &mut problems);
        problems
    }

    #[test]
    fn missing_module_comment_is_reported() {
        assert!(found("crates/a/src/x.rs", "//! Header.\nfn a() {}\n").is_empty());
        assert_eq!(found("crates/a/src/x.rs", "fn a() {}\n").len(), 1);
    }

    #[test]
    fn unsafe_code_outside_vfs_is_reported() {
        assert_eq!(
            found("crates/a/src/x.rs", "//! S.\nunsafe fn a() {}\n").len(),
            1
        );
        let text = "//! S.\nunsafe fn a() {}\n";
        assert!(found("crates/sqlite/vfs/src/x.rs", text).is_empty());
        assert!(found("crates/mounts/extension/src/ffi/x.rs", text).is_empty());
        assert_eq!(found("crates/mounts/extension/src/x.rs", text).len(), 1);
    }

    #[test]
    fn restricted_calls_are_allowed_only_in_listed_paths() {
        let text = "//! S.\nfn a() { SystemTime::now(); }\n";
        assert_eq!(found("crates/core/src/x.rs", text).len(), 1);
        assert!(found("crates/platform/env/src/real.rs", text).is_empty());
        assert!(
            found(
                "crates/core/src/x.rs",
                "//! S.\n#[cfg(test)]\nmod t { SystemTime::now( }"
            )
            .is_empty()
        );
        let rest = "//! S.\n#[cfg(test)]\nmod tests;\nfn a() { SystemTime::now(); }\n";
        assert_eq!(found("crates/core/src/x.rs", rest).len(), 1);
    }
}
