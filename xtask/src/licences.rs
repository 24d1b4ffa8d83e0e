//! Checks that every dependency has a license that deny.toml allows, and that the list served at
//! `/licenses` is up to date.

use crate::cargo::metadata;
use crate::task::exit_code;
use crate::tree::Tree;
use std::process::ExitCode;

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let allowed = match allowed(tree.text("deny.toml").unwrap_or_default()) {
        Ok(list) => list,
        Err(problem) => return vec![problem],
    };
    let metadata = match metadata(&tree.root) {
        Ok(metadata) => metadata,
        Err(problem) => return vec![problem],
    };
    let packages = metadata["packages"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    if packages.is_empty() {
        return vec!["cargo metadata reported no packages".to_owned()];
    }
    let mut problems = Vec::new();
    let shown = std::fs::read_to_string(tree.root.join(LIST));
    if shown.ok() != Some(format_list(&metadata)) {
        problems.push(format!("{LIST} is out of date; run `cargo xtask licences`"));
    }
    let wrong = packages.iter().filter_map(|package| {
        let licence = package["license"].as_str().unwrap_or("none");
        (!permitted(licence, &allowed)).then(|| {
            format!(
                "{} has the license {licence}, which deny.toml does not allow",
                package["name"]
            )
        })
    });
    problems.extend(wrong);
    problems
}

/// The file that a node serves at `/licenses`.
const LIST: &str = "crates/protocols/http-api/licenses.txt";

/// Regenerates the list.
pub(crate) fn write(tree: &Tree) -> ExitCode {
    exit_code("licences", write_list(tree))
}

fn write_list(tree: &Tree) -> Result<(), String> {
    let text = format_list(&metadata(&tree.root)?);
    std::fs::write(tree.root.join(LIST), text).map_err(|error| format!("{LIST}: {error}"))
}

/// Returns the list of third-party packages, sorted by name.
fn format_list(metadata: &serde_json::Value) -> String {
    let list = |field: &str| metadata[field].as_array().cloned().unwrap_or_default();
    let (packages, ours) = (list("packages"), list("workspace_members"));
    let text = |package: &serde_json::Value, field: &str| {
        package[field].as_str().unwrap_or("-").to_owned()
    };
    let mut lines: Vec<String> = packages
        .iter()
        .filter(|package| !ours.contains(&package["id"]))
        .map(|package| {
            let fields = ["name", "version", "license", "repository"];
            fields.map(|field| text(package, field)).join("  ")
        })
        .collect();
    lines.sort();
    format!(
        "sqlrep: MIT OR Apache-2.0. SQLite: public domain. Packages that it is built with, their versions, licences and sources:\n\n{}\n",
        lines.join("\n")
    )
}

fn allowed(deny: &str) -> Result<Vec<String>, String> {
    let table: toml::Table = deny
        .parse()
        .map_err(|error| format!("deny.toml: {error}"))?;
    let list = table
        .get("licenses")
        .and_then(|licences| licences.get("allow"));
    let list = list
        .and_then(toml::Value::as_array)
        .ok_or("deny.toml has no licenses.allow")?;
    Ok(list
        .iter()
        .filter_map(|one| one.as_str().map(str::to_owned))
        .collect())
}

/// Evaluates an SPDX expression with AND, OR and parentheses. The legacy `/` means OR.
fn permitted(expression: &str, allowed: &[String]) -> bool {
    let spaced = expression
        .replace('/', " OR ")
        .replace('(', " ( ")
        .replace(')', " ) ");
    let spaced = spaced.replace(" WITH ", "\u{a0}WITH\u{a0}");
    let words: Vec<&str> = spaced.split_ascii_whitespace().collect();
    let (value, rest) = any(&words, allowed);
    value && rest.is_empty()
}

fn any<'a>(words: &'a [&'a str], allowed: &[String]) -> (bool, &'a [&'a str]) {
    let (mut value, mut rest) = all(words, allowed);
    while let ["OR", tail @ ..] = rest {
        let (next, left) = all(tail, allowed);
        (value, rest) = (value | next, left);
    }
    (value, rest)
}

fn all<'a>(words: &'a [&'a str], allowed: &[String]) -> (bool, &'a [&'a str]) {
    let (mut value, mut rest) = one(words, allowed);
    while let ["AND", tail @ ..] = rest {
        let (next, left) = one(tail, allowed);
        (value, rest) = (value & next, left);
    }
    (value, rest)
}

fn one<'a>(words: &'a [&'a str], allowed: &[String]) -> (bool, &'a [&'a str]) {
    match words {
        ["(", inner @ ..] => {
            let (value, rest) = any(inner, allowed);
            match rest {
                [")", tail @ ..] => (value, tail),
                _ => (false, rest),
            }
        }
        [name, tail @ ..] => {
            let name = name.replace('\u{a0}', " ");
            (allowed.contains(&name), tail)
        }
        [] => (false, words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spdx_expressions_are_evaluated() {
        let allowed = ["MIT", "Apache-2.0", "Apache-2.0 WITH LLVM-exception"].map(str::to_owned);
        for good in [
            "MIT",
            "MIT/Apache-2.0",
            "GPL-3.0 OR MIT",
            "(MIT OR GPL-3.0) AND Apache-2.0",
            "Apache-2.0 WITH LLVM-exception OR GPL-2.0",
        ] {
            assert!(permitted(good, &allowed), "{good}");
        }
        for bad in ["", "none", "GPL-3.0", "MIT AND GPL-3.0", "(MIT", "MIT MIT"] {
            assert!(!permitted(bad, &allowed), "{bad}");
        }
    }
}
