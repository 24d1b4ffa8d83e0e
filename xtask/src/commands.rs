//! Generates the command reference from the help of every command.

use crate::task::TaskResult;
use std::collections::BTreeMap;

pub(crate) const PAGE: &str = "docs/reference/commands.md";

const INTRODUCTION: &str = "# Commands

<!-- made by `cargo xtask settings` from the help; don't edit -->

`sqlrep help COMMAND` prints the same information. Reports have rounded sizes at a terminal, and
bytes in a pipe or with `--json`.

| Value | Examples |
| --- | --- |
| `DURATION` | `500ms`, `1m30s`, `7d`, `'2 weeks'`. A day is 24 hours. |
| `TIME` | `2026-01-31T12:00:00Z`, `'10m ago'`, `'2 days ago'` |
| `SIZE` | `4096`, `64MiB`, `2GB` |
";

const CONNECTION: &str = "Connection";

/// Deepest indentation of a line that begins an item. Descriptions are indented further.
const ITEM_INDENT_MAX: usize = 6;

/// Returns what `sqlrep` prints for these arguments.
type Run<'a> = &'a dyn Fn(&str) -> TaskResult<String>;

/// Maps the name and description of a flag to the path of the first command that has it.
type Described = BTreeMap<(String, String), String>;

/// A line of the help that isn't indented, and the indented lines after it.
struct Section<'a> {
    first: &'a str,
    lines: Vec<&'a str>,
}

impl<'a> Section<'a> {
    fn split(help: &'a str) -> Vec<Self> {
        let mut sections: Vec<Self> = Vec::new();
        for line in help.lines() {
            match sections.last_mut() {
                Some(last) if line.is_empty() || line.starts_with(' ') => last.lines.push(line),
                _ => sections.push(Self {
                    first: line,
                    lines: Vec::new(),
                }),
            }
        }
        sections
    }

    fn title(&self) -> Option<&'a str> {
        self.first.strip_suffix(':')
    }

    /// Returns the flags or commands with their descriptions, except those that clap adds.
    fn items(&self) -> Vec<(&'a str, String)> {
        let mut items: Vec<(&str, String)> = Vec::new();
        for line in self.lines.iter().filter(|line| !line.trim().is_empty()) {
            let text = line.trim_start();
            match items.last_mut() {
                Some((_, description)) if line.len() - text.len() > ITEM_INDENT_MAX => {
                    let (separator, text) = match text.strip_prefix("- ") {
                        Some(value) if description.ends_with("Possible values:") => (" ", value),
                        Some(value) if description.contains("Possible values:") => (". ", value),
                        _ if text == "Possible values:" => (". ", text),
                        _ => (" ", text),
                    };
                    description.extend([separator, text]);
                }
                _ => {
                    let (name, description) = text.split_once("  ").unwrap_or((text, ""));
                    items.push((name, description.to_owned()));
                }
            }
        }
        items.retain(|(name, _)| !["help", "-h, --help", "-V, --version"].contains(name));
        items
    }
}

pub(crate) fn generate(run: Run<'_>) -> TaskResult<String> {
    let mut index = "\n| Task | Commands |\n| --- | --- |\n".to_owned();
    let mut body = String::new();
    for section in Section::split(&run("--help")?) {
        let Some(title) = section
            .title()
            .filter(|it| !["Options", "Examples"].contains(it))
        else {
            continue;
        };
        body += &format!("\n## {title}\n");
        let mut links = Vec::new();
        for (names, _) in section.items() {
            let (name, alias) = names
                .split_once(", ")
                .map_or((names, None), |(name, alias)| (name, Some(alias)));
            links.push(format!("[`{name}`](#sqlrep-{name})"));
            body += &command(run, name, alias, &mut Described::new())?;
        }
        index += &format!("| {title} | {} |\n", links.join(", "));
    }
    let help = run("help shell")?;
    let connection = Section::split(&help)
        .into_iter()
        .find(|it| it.title() == Some(CONNECTION));
    let connection = table(
        &connection
            .ok_or("sqlrep shell has no connection flags")?
            .items(),
    );
    Ok(format!(
        "{INTRODUCTION}{index}\n## Connection flags\n\n\
         The commands that contact a node take these flags, before or after the command's name.\n\
         {connection}{body}"
    ))
}

/// Describes the command at `path`, such as `db list`, and its subcommands.
fn command(
    run: Run<'_>,
    path: &str,
    alias: Option<&str>,
    described: &mut Described,
) -> TaskResult<String> {
    let help = match path {
        // All flags of a node have their own page.
        "node" => run("node -h")?,
        _ => run(&format!("help {path}"))?,
    };
    let (mut prose, mut blocks) = (String::new(), String::new());
    let mut flags: Vec<(&str, String)> = Vec::new();
    let mut children: Vec<(&str, String)> = Vec::new();
    for section in Section::split(&help) {
        match (section.title(), section.first.strip_prefix("Usage: ")) {
            (_, Some(usage)) => blocks += &format!("\n```text\n{usage}\n```\n"),
            (Some("Examples"), _) => {
                let lines = Vec::from_iter(section.lines.iter().map(|line| line.trim())).join("\n");
                blocks += &format!("\n```sh\n{}\n```\n", lines.trim());
            }
            (Some("Commands"), _) => children.extend(section.items()),
            (Some(CONNECTION), _) => {
                blocks += "\nTakes the [connection flags](#connection-flags).\n"
            }
            (Some(_), _) => flags.extend(section.items()),
            (None, _) => {
                let lacks_period = !section.lines.is_empty() && !section.first.ends_with('.');
                prose.extend([section.first, if lacks_period { ". " } else { " " }]);
            }
        }
    }
    prose.extend(alias.map(|alias| format!("`sqlrep {alias}` is the same command.")));
    let references = remove_repeated(&mut flags, path, described);
    let mut subcommands = String::new();
    for (name, _) in children {
        subcommands += &command(run, &format!("{path} {name}"), None, described)?;
    }
    let level = if path.contains(' ') { "####" } else { "###" };
    let (prose, flags) = (wrap(&markdown(&prose)), table(&flags));
    Ok(format!(
        "\n{level} sqlrep {path}\n\n{prose}\n{blocks}{flags}{references}{subcommands}"
    ))
}

/// Removes the flags that an earlier command describes in the same words, and returns a paragraph
/// that links to those commands. Positional arguments stay, because the usage line names them.
fn remove_repeated(
    flags: &mut Vec<(&str, String)>,
    path: &str,
    described: &mut Described,
) -> String {
    let mut repeated: BTreeMap<String, Vec<String>> = BTreeMap::new();
    flags.retain(|(name, text)| {
        let name: &str = name;
        let key = (name.to_owned(), text.clone());
        let first = described.entry(key).or_insert_with(|| path.to_owned());
        let is_repeated = name.starts_with('-') && first.as_str() != path;
        if is_repeated {
            let flag = name.split_once(" <").map_or(name, |(flag, _)| flag);
            let names = repeated.entry(first.clone()).or_default();
            names.push(format!("`{flag}`"));
        }
        !is_repeated
    });
    if repeated.is_empty() {
        return String::new();
    }
    let mut parts = Vec::new();
    for (first, names) in &repeated {
        let (names, anchor) = (names.join(", "), first.replace(' ', "-"));
        parts.push(format!("{names} as in [`{first}`](#sqlrep-{anchor})"));
    }
    let sentence = format!("Takes {}.", parts.join("; "));
    format!("\n{}\n", wrap(&sentence))
}

fn table(items: &[(&str, String)]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let row = |(name, text): &(&str, String)| {
        let [name, text] = [*name, &markdown(text)].map(|cell| cell.replace('|', "\\|"));
        format!("| `{name}` | {text} |\n")
    };
    let rows: String = items.iter().map(row).collect();
    format!("\n| Argument | Description |\n| --- | --- |\n{rows}")
}

/// Marks the words as code that Markdown would take for tags, emphasis, links or dashes.
fn markdown(text: &str) -> String {
    let mut in_code = false;
    let words = text.split_whitespace().map(|word| {
        let is_code = in_code || word.contains('`');
        in_code ^= word.matches('`').count() % 2 == 1;
        let bare = word.trim_end_matches(['.', ',', ';', ':', ']']);
        let is_special =
            bare.contains(['<', '*', '_', '~']) || bare.contains("--") || bare.contains("://");
        match is_special && !is_code {
            true => format!("`{bare}`{}", &word[bare.len()..]),
            false => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ")
}

fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < 100 => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_of_the_help_become_rows_without_raw_tags() {
        let help = [
            "Copy <X>",
            "",
            "Usage: sqlrep copy <A|B>",
            "",
            "Arguments:",
            "  <A|B>  Source of",
            "         --to",
            "Options:",
            "      --to <X>",
            "          See `a --b c`",
            "  -h, --help",
            "Examples:",
            "  sqlrep copy a",
        ];
        let described = &mut Described::new();
        let text = command(&|_| Ok(help.join("\n")), "copy", None, described).unwrap();
        for part in [
            "\nCopy `<X>`.\n",
            "```sh\nsqlrep copy a\n```",
            "| `<A\\|B>` | Source of `--to` |\n",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(text.ends_with("| `--to <X>` | See `a --b c` |\n"), "{text}");
    }

    #[test]
    fn subcommands_link_to_identical_flags_and_keep_the_others() {
        let run = |arguments: &str| -> TaskResult<String> {
            let help = match arguments {
                "help db" => "Commands:\n  a  A\n  b  B\nOptions:\n  --json  JSON",
                "help db a" => "Options:\n  <X>  X\n  --to <T>  To\n  --n  One\n  --json  JSON",
                _ => "Options:\n  <X>  X\n  --to <T>  To\n  --n  Two\n  --json  JSON",
            };
            Ok(help.to_owned())
        };
        let text = command(&run, "db", None, &mut Described::new()).unwrap();
        for (row, count) in [
            ("| `--json`", 1),
            ("| `--to", 1),
            ("| `--n`", 2),
            ("| `<X>`", 2),
        ] {
            assert_eq!(text.matches(row).count(), count, "{text}");
        }
        let end =
            "\nTakes `--json` as in [`db`](#sqlrep-db); `--to` as in [`db a`](#sqlrep-db-a).\n";
        assert!(text.ends_with(end), "{text}");
    }
}
