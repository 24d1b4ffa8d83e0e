//! Programs copy a mount's marker as if it were the database, and each must fail.

use super::{DATABASE, Setup};
use crate::task::TaskResult;
use std::path::Path;
use std::process::Command;

/// Shell commands that copy the file `$DB`.
const COPIES: [&str; 9] = [
    r#"php -r 'exit(copy(getenv("DB"), "copy") ? 0 : 1);'"#,
    r#"php -r '$z = new ZipArchive; $z->open("z", ZipArchive::CREATE);
        $z->addFile(getenv("DB")); exit($z->close() ? 0 : 1);'"#,
    r#"ruby -rfileutils -e 'FileUtils.cp(ENV["DB"], "copy")'"#,
    r#"node -e 'fs.copyFileSync(process.env.DB, "copy")'"#,
    r#"node -e 'fs.promises.copyFile(process.env.DB, "copy")'"#,
    r#"node -e 'fs.createReadStream(process.env.DB).pipe(fs.createWriteStream("copy"))'"#,
    r#"gzip -c "$DB" > copy"#,
    r#"sqlite3 :memory: "SELECT writefile('copy', readfile('$DB'))""#,
    r#"sqlite3 "$DB" ".archive -cf copy.sqlar $DB""#,
];

/// The shell opens the file to determine its type, which isn't a copy.
const QUERY: &str = r#"sqlite3 "$DB" .tables"#;

/// Runs the programs in the directory of a mount.
pub(super) fn test(setup: &Setup, directory: &Path) -> TaskResult<()> {
    for script in COPIES.into_iter().chain([QUERY]) {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).env("DB", DATABASE);
        let output = setup.with_library(shell.current_dir(directory)).output();
        let output = output.map_err(|error| format!("{script}: {error}"))?;
        let has_warned = String::from_utf8_lossy(&output.stderr).contains("`sqlrep backup`");
        let is_copy = script != QUERY;
        if output.status.success() == is_copy || has_warned != is_copy {
            return Err(format!("{script}: unexpected result {output:?}"));
        }
    }
    println!("  copies of the marker fail: ok");
    Ok(())
}
