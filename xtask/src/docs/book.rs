//! Builds the manual with mdBook, from a copy that has the repository's layout, so that the same
//! relative links work in both. The table of contents follows the manual's index.

use super::links::{resolve, targets};
use crate::cargo::cargo;
use crate::task::{TaskResult, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

const INDEX: &str = "docs/README.md";
const MDBOOK: &str = "mdbook@0.5.2";

/// The default preprocessors would rename each README without changing the links to it.
const CONFIGURATION: &str = r#"
book = { title = "The sqlrep manual", language = "en" }
build = { create-missing = false, use-default-preprocessors = false }

[output.html]
additional-js = ["copy.js"]
no-section-label = true
smart-punctuation = false
playground.runnable = false
search.chapter."docs/internals".enable = false
search.chapter."CHANGELOG.md".enable = false
"#;

/// Returns mdBook's table of contents: a part for each section of the index, and a chapter for each
/// list item that begins with a link.
fn summary(index: &str) -> String {
    let entry = |line: &str| {
        if let Some(title) = line.strip_prefix("## ") {
            return Some(format!("\n# {title}\n\n"));
        }
        let (title, rest) = line.strip_prefix("- [")?.split_once("](")?;
        Some(format!(
            "- [{title}]({})\n",
            resolve(INDEX, rest.split_once(')')?.0)
        ))
    };
    let entries = String::from_iter(index.lines().filter_map(entry));
    format!("# Summary\n\n[Introduction](README.md)\n[All pages]({INDEX})\n{entries}")
}

fn chapters(summary: &str) -> BTreeSet<String> {
    targets("", summary)
        .into_iter()
        .map(|(path, _)| path)
        .collect()
}

pub(super) fn check_index(tree: &Tree) -> Vec<String> {
    let listed = chapters(&summary(tree.text(INDEX).unwrap_or_default()));
    let paths = tree.files.iter().map(|file| &file.path);
    let unlisted = paths.filter(|path| path.starts_with("docs/") && !listed.contains(*path));
    unlisted
        .map(|path| format!("{INDEX} doesn't list {path}"))
        .collect()
}

fn copy_sources(tree: &Tree, book: &Path) -> io::Result<()> {
    let summary = summary(tree.text(INDEX).unwrap_or_default());
    let mut files = chapters(&summary);
    for page in files.clone() {
        let linked = targets(&page, tree.text(&page).unwrap_or_default());
        files.extend(linked.into_iter().map(|(path, _)| path));
    }
    for path in files {
        let to = book.join("src").join(&path);
        fs::create_dir_all(to.with_file_name(""))?;
        let copied = fs::copy(tree.root.join(&path), to);
        copied.map_err(|error| io::Error::other(format!("{path}: {error}")))?;
    }
    fs::write(book.join("src/SUMMARY.md"), summary)?;
    fs::write(book.join("copy.js"), include_str!("copy.js"))?;
    fs::write(book.join("book.toml"), CONFIGURATION)
}

fn find_or_install_mdbook(root: &Path, tools: &Path) -> TaskResult<PathBuf> {
    if Command::new("mdbook").arg("--version").output().is_ok() {
        return Ok("mdbook".into());
    }
    let mut install = cargo(root);
    install.args([
        "install",
        MDBOOK,
        "--locked",
        "--debug",
        "--no-default-features",
    ]);
    run_command(
        "cargo install",
        install.args(["--features=search", "--root"]).arg(tools),
    )?;
    Ok(tools.join("bin/mdbook"))
}

pub(super) fn build(tree: &Tree) -> TaskResult<()> {
    let (target, sources) = (target_dir(&tree.root)?, temporary_directory()?);
    copy_sources(tree, sources.path())
        .map_err(|error| format!("failed to copy a page: {error}"))?;
    let mut mdbook = Command::new(find_or_install_mdbook(&tree.root, &target.join("mdbook"))?);
    mdbook.arg("build").arg(sources.path());
    run_command("mdbook", mdbook.arg("--dest-dir").arg(target.join("book")))?;
    println!("{}", target.join("book/index.html").display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_become_parts_and_items_become_chapters() {
        let summary = summary("See [a](a.md).\n## Part\n- [B](../b.md): (also [c](c.md))\n");
        assert!(summary.ends_with("\n# Part\n\n- [B](b.md)\n"), "{summary}");
        assert!(chapters(&summary).iter().eq(["README.md", "b.md", INDEX]));
    }
}
