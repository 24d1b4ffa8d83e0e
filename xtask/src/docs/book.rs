//! Builds the manual with mdBook, from a copy that has the repository's layout, so that the same
//! relative links work in both. The table of contents follows the manual's index.
//!
//! The manual also links to pages that it doesn't list, such as those for contributors. mdBook
//! renders only the pages of its table of contents, so those pages become a second book in the same
//! directory. Each book keeps its own sidebar and search index, whose file names contain a hash.

use super::links::{resolve, targets};
use super::{CONTRIBUTORS_DIRECTORY, pages};
use crate::cargo::cargo;
use crate::task::{TaskResult, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

const INDEX: &str = "docs/README.md";
const ARCHITECTURE: &str = "ARCHITECTURE.md";
const MDBOOK: &str = "mdbook@0.5.2";

/// The default preprocessors would rename each README without changing the links to it.
const CONFIGURATION: &str = r#"
book.language = "en"
build = { create-missing = false, use-default-preprocessors = false }

[output.html]
additional-js = ["copy.js"]
no-section-label = true
smart-punctuation = false
playground.runnable = false
"#;

/// One run of mdBook.
struct Book {
    title: &'static str,
    /// The table of contents.
    summary: String,
    /// Further lines of the table `output.html`.
    options: &'static str,
}

impl Book {
    fn manual(tree: &Tree) -> Self {
        Self {
            title: "The sqlrep manual",
            summary: summary(tree.text(INDEX).unwrap_or_default()),
            options: "search.chapter.\"CHANGELOG.md\".enable = false\n",
        }
    }

    /// Returns the book of all other pages that a reader of `manual` can reach through links.
    fn contributors(tree: &Tree, manual: &Self) -> Self {
        let mut seen = chapters(&manual.summary);
        let mut unread = Vec::from_iter(seen.clone());
        let mut lines = BTreeMap::new();
        while let Some(page) = unread.pop() {
            for path in linked_files(tree, &page) {
                if let Some(title) = title(tree, &path)
                    && seen.insert(path.clone())
                {
                    lines.insert(path.clone(), format!("- [{title}]({path})\n"));
                    unread.push(path);
                }
            }
        }
        Self {
            title: "Working on sqlrep",
            summary: format!("# Summary\n\n{}", String::from_iter(lines.into_values())),
            options: "",
        }
    }
}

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

fn linked_files(tree: &Tree, page: &str) -> BTreeSet<String> {
    let links = targets(page, tree.text(page).unwrap_or_default());
    links.into_iter().map(|(path, _)| path).collect()
}

/// Returns the first heading of a page, or `None` for any other file.
fn title<'a>(tree: &'a Tree, path: &'a str) -> Option<&'a str> {
    let text = tree.text(path).filter(|_| path.ends_with(".md"))?;
    let heading = text.lines().find_map(|line| line.strip_prefix("# "));
    Some(heading.unwrap_or(path))
}

/// Checks that readers can find every page, and that the manual lists only its own.
pub(super) fn check_index(tree: &Tree) -> Vec<String> {
    let listed = chapters(&Book::manual(tree).summary);
    let linked = linked_files(tree, ARCHITECTURE);
    let mut problems = Vec::new();
    for path in pages(tree).map(|page| &page.path) {
        if !path.starts_with(CONTRIBUTORS_DIRECTORY) {
            if !listed.contains(path) {
                problems.push(format!("{INDEX} doesn't list {path}"));
            }
        } else if listed.contains(path) {
            problems.push(format!("{INDEX} lists {path}, which is for contributors"));
        } else if !linked.contains(path) {
            problems.push(format!("{ARCHITECTURE} doesn't link to {path}"));
        }
    }
    problems
}

fn copy_sources(tree: &Tree, book: &Book, sources: &Path) -> io::Result<()> {
    let mut files = chapters(&book.summary);
    for page in files.clone() {
        files.extend(linked_files(tree, &page));
    }
    for path in files {
        let to = sources.join("src").join(&path);
        fs::create_dir_all(to.with_file_name(""))?;
        let copied = fs::copy(tree.root.join(&path), to);
        copied.map_err(|error| io::Error::other(format!("{path}: {error}")))?;
    }
    fs::write(sources.join("src/SUMMARY.md"), &book.summary)?;
    fs::write(sources.join("copy.js"), include_str!("copy.js"))?;
    let configuration = format!(
        "book.title = {:?}{CONFIGURATION}{}",
        book.title, book.options
    );
    fs::write(sources.join("book.toml"), configuration)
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

/// Replaces the contents of `output` with the book.
fn render(tree: &Tree, book: &Book, mdbook: &Path, output: &Path) -> TaskResult<()> {
    let sources = temporary_directory()?;
    copy_sources(tree, book, sources.path())
        .map_err(|error| format!("failed to copy a page: {error}"))?;
    let mut command = Command::new(mdbook);
    command.arg("build").arg(sources.path());
    run_command("mdbook", command.arg("--dest-dir").arg(output))
}

pub(super) fn build(tree: &Tree) -> TaskResult<()> {
    let target = target_dir(&tree.root)?;
    let mdbook = find_or_install_mdbook(&tree.root, &target.join("mdbook"))?;
    let output = target.join("book");
    let manual = Book::manual(tree);
    render(tree, &Book::contributors(tree, &manual), &mdbook, &output)?;

    // The manual comes last, so that it supplies the files that both books have, such as the index.
    let rendered = temporary_directory()?;
    render(tree, &manual, &mdbook, rendered.path())?;
    let mut copy = Command::new("cp");
    copy.arg("-R").arg(rendered.path().join(".")).arg(&output);
    run_command("cp", &mut copy)?;
    println!("{}", output.join("index.html").display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docs::tests::tree;

    #[test]
    fn sections_become_parts_and_items_become_chapters() {
        let summary = summary("See [a](a.md).\n## Part\n- [B](../b.md): (also [c](c.md))\n");
        assert!(summary.ends_with("\n# Part\n\n- [B](b.md)\n"), "{summary}");
        assert!(chapters(&summary).iter().eq(["README.md", "b.md", INDEX]));
    }

    #[test]
    fn pages_belong_to_the_index_or_to_the_architecture() {
        let problems = check_index(&tree(&[
            (ARCHITECTURE, "[A](@/internals/a.md)"),
            (INDEX, "- [B](internals/b.md)\n- [D](d.md)"),
            ("@/internals/a.md", ""),
            ("@/internals/b.md", ""),
            ("@/internals/c.md", ""),
            ("@/d.md", ""),
            ("@/e.md", ""),
        ]));
        let ends = Vec::from_iter(problems.iter().map(|it| it.rsplit('/').next().unwrap()));
        assert_eq!(ends, ["b.md, which is for contributors", "c.md", "e.md"]);
    }

    #[test]
    fn second_book_has_the_reachable_pages_that_the_manual_lacks() {
        let tree = tree(&[
            (INDEX, "See [a](../a.md).\n- [B](../b.md)"),
            ("a.md", "# A\n[b](b.md) [c](c.md) [code](e.rs)"),
            ("b.md", "# B"),
            ("c.md", "# C\n[a](a.md)"),
            ("d.md", "# D"),
            ("e.rs", ""),
        ]);
        let book = Book::contributors(&tree, &Book::manual(&tree));
        assert_eq!(book.summary, "# Summary\n\n- [A](a.md)\n- [C](c.md)\n");
    }
}
