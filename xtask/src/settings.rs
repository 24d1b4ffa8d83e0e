//! Generates the tables of flags in `docs/reference/settings.md` from `sqlrep node --help`.
//!
//! `cargo xtask settings` writes the tables and the command reference, and `cargo xtask tidy`
//! checks that they are current.

use crate::commands;
use crate::task::{TaskResult, build_sqlrep, exit_code};
use crate::tree::Tree;
use std::process::{Command, ExitCode};

const PAGE: &str = "docs/reference/settings.md";
const BEGIN: &str = "<!-- made by `cargo xtask settings` -->\n";
const END: &str = "<!-- end -->\n";

/// The prefix of a help line that names a flag, and of a line that describes it.
const FLAG: &str = "      --";
const TEXT: &str = "          ";

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let stale = |(path, page): (&str, String)| {
        (tree.text(path) != Some(&page))
            .then(|| format!("{path} doesn't match --help; run cargo xtask settings"))
    };
    match pages(tree) {
        Ok(pages) => pages.into_iter().filter_map(stale).collect(),
        Err(error) => vec![error],
    }
}

/// Regenerates the pages.
pub(crate) fn write(tree: &Tree) -> ExitCode {
    let write = |(path, page): (&str, String)| {
        std::fs::write(tree.root.join(path), page).map_err(|error| format!("{path}: {error}"))
    };
    exit_code(
        "settings",
        pages(tree).and_then(|pages| pages.into_iter().try_for_each(write)),
    )
}

/// Returns the path and the text of each page that is generated from the help.
fn pages(tree: &Tree) -> TaskResult<[(&'static str, String); 2]> {
    let binary = build_sqlrep(&tree.root)?;
    let run = |words: &str| {
        let output = Command::new(&binary)
            .args(words.split(' '))
            // The wrapping must not depend on the terminal, or the page would.
            .env("COLUMNS", "100")
            .output();
        let output = output.map_err(|error| format!("sqlrep {words}: {error}"))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(format!("sqlrep {words}: {}", output.status)),
        }
    };
    Ok([
        (PAGE, generate(tree, &run("node --help")?)?),
        (commands::PAGE, commands::generate(&run)?),
    ])
}

/// Returns the page with regenerated tables.
fn generate(tree: &Tree, help: &str) -> TaskResult<String> {
    let page = tree.text(PAGE).unwrap_or_default();
    let parts = page.split_once(BEGIN).zip(page.split_once(END));
    let ((before, _), (_, after)) =
        parts.ok_or(format!("{PAGE} lacks the markers around the tables"))?;
    let tables = tables(help);
    Ok([before, BEGIN, &tables, END, after].concat())
}

/// Converts each section of the help that has flags to a table.
fn tables(help: &str) -> String {
    let mut tables = String::new();
    let mut heading = None;
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(flag) = line.strip_prefix(FLAG) {
            let mut description = Vec::new();
            while let Some(text) = lines.next_if(|line| line.is_empty() || line.starts_with(TEXT)) {
                description.push(text.trim());
            }
            if let Some(heading) = heading.take() {
                tables.push_str(&format!(
                    "\n## {heading}\n\n| Flag | Description | Default |\n| --- | --- | --- |\n"
                ));
            }
            tables.push_str(&row(flag, &description));
        } else if let Some(title) = line.strip_suffix(':').filter(|line| !line.starts_with(' ')) {
            heading = Some(title);
        }
    }
    tables + "\n"
}

/// Formats the row of one flag. The help is a wrapped paragraph that ends with the default, and may
/// be followed by a list of the possible values.
fn row(flag: &str, lines: &[&str]) -> String {
    let mut paragraphs = lines
        .split(|line| line.is_empty())
        .map(|lines| lines.join(" "));
    let text = paragraphs.next().unwrap_or_default();
    let (description, default) = match text.split_once("No default: ") {
        Some((description, reason)) => (description, format!("none: {reason}")),
        None => {
            let (description, default) = text.split_once("Default: ").unwrap_or((&text, ""));
            (description, default.to_owned())
        }
    };
    let list = paragraphs.find(|text| text.starts_with("Possible values:"));
    let list = list.unwrap_or_default();
    let values: Vec<String> = list
        .split(" - ")
        .skip(1)
        .filter_map(|item| item.split_once(':'))
        .map(|(value, meaning)| format!("`{value}`: {}", meaning.trim()))
        .collect();
    let description = [description.trim(), &values.join(". ")].join(" ");
    let description = description.trim().trim_end_matches('.');
    format!("| `--{flag}` | {description} | {default} |\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flag_becomes_one_row() {
        let help = [
            "Run a node",
            "",
            "Options:",
            "  -h, --help",
            "          Print help",
            "",
            "General:",
            "      --mode <MODE>",
            "          Replication mode. Default: the stored",
            "          mode",
            "",
            "          Possible values:",
            "          - page:      Replicate",
            "            pages",
            "          ",
            "          [env: SQLREP_MODE]",
        ];
        let table = "\n## General\n\n| Flag | Description | Default |\n| --- | --- | --- |\n\
                     | `--mode <MODE>` | Replication mode. `page`: Replicate pages | \
                     the stored mode |\n\n";
        assert_eq!(tables(&help.join("\n")), table);
        let row = row("data-dir <DIR>", &["The directory. No default: required"]);
        assert_eq!(
            row,
            "| `--data-dir <DIR>` | The directory | none: required |\n"
        );
    }
}
