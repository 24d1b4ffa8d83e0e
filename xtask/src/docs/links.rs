//! Finds broken links: those between documents, and the pages that code, messages and deployment
//! files name.

use crate::tree::Tree;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the path from the project's root for a link in the document `from`.
pub(super) fn resolve(from: &str, link: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    if !link.is_empty() {
        parts.pop();
    }
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        match parts.last() {
            Some(last) if part == ".." && *last != ".." => parts.truncate(parts.len() - 1),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the path and the anchor of each local link and image in the document `from`.
pub(super) fn targets(from: &str, text: &str) -> Vec<(String, String)> {
    let target = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. })
            if !dest_url.contains("://") =>
        {
            let (path, anchor) = dest_url.split_once('#').unwrap_or((&dest_url, ""));
            Some((resolve(from, path), anchor.to_owned()))
        }
        _ => None,
    };
    Parser::new_ext(text, Options::ENABLE_TABLES)
        .filter_map(target)
        .collect()
}

/// Returns the anchors that both GitHub and mdBook give the headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut all, mut heading) = (BTreeSet::new(), String::new());
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading += &text,
            Event::End(TagEnd::Heading(_)) => {
                let mut name = heading.to_lowercase().replace(' ', "-");
                name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                let (mut unique, mut repeats) = (name.clone(), 0);
                while !all.insert(unique) {
                    repeats += 1;
                    unique = format!("{name}-{repeats}");
                }
            }
            _ => {}
        }
    }
    all
}

/// Returns the pages of the manual that any text names by their path from the project's root.
fn named_pages(text: &str) -> Vec<(String, String)> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.-_#".contains(c));
    let page = |word: &str| {
        let word = word.trim_matches(['.', '/']);
        let (path, anchor) = word.split_once('#').unwrap_or((word, ""));
        (path.starts_with("docs/") && path.ends_with(".md"))
            .then(|| (path.to_owned(), anchor.to_owned()))
    };
    words.filter_map(page).collect()
}

pub(super) fn check(tree: &Tree) -> Vec<String> {
    let documents = tree.files.iter().filter(|file| file.path.ends_with(".md"));
    let headings = BTreeMap::from_iter(documents.map(|file| (&file.path, anchors(&file.text))));
    let mut problems = Vec::new();
    for file in tree.files.iter().chain(&tree.deployment_files()) {
        let links = match &file.path {
            path if path.ends_with(".md") => targets(path, &file.text),
            _ => named_pages(&file.text),
        };
        for (path, anchor) in links {
            let has_anchor = headings.get(&path).is_some_and(|all| all.contains(&anchor));
            if !tree.root.join(&path).exists() {
                problems.push(format!("{} links to the missing file {path}", file.path));
            } else if !anchor.is_empty() && !has_anchor {
                problems.push(format!(
                    "{} links to the missing {path}#{anchor}",
                    file.path
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn broken_links_are_found_in_pages_messages_and_alerts() {
        let root = tempfile::tempdir().unwrap();
        // The check reads this file too, so `@` stands for the manual's directory.
        for (path, text) in [
            (
                "@/a.md",
                "# The `x` flag?\n# B\n# B\n[a](#b-1) `[code](no.md)` [a](https://no.md)",
            ),
            (
                "@/b/c.md",
                "[two\nlines](../a.md#the-x-flag) [a](../a.md#b-2) ![a](d.svg)",
            ),
            ("message.rs", "\"see @/a.md#b, or @/gone.md.\""),
            ("deploy/alerts.yaml", "summary: see @/a.md#c"),
        ] {
            let path = root.path().join(path.replace('@', "docs"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace('@', "docs")).unwrap();
        }
        let problems = check(&Tree::read_at(root.path()));
        let ends = Vec::from_iter(problems.iter().map(|it| it.rsplit('/').next().unwrap()));
        assert_eq!(ends, ["a.md#b-2", "d.svg", "gone.md", "a.md#c"]);
    }
}
