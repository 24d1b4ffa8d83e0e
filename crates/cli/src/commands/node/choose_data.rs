//! The command line that starts a cluster from this node's rqlite database.

use crate::output::terminal::quote_word;
use std::path::Path;

/// The flags that make a node look for other nodes or for another initial database.
const REPLACED: [&str; 7] = [
    "join",
    "bootstrap-expect",
    "disco-mode",
    "disco-config",
    "init-from",
    "auto-restore",
    "restore-from",
];

/// Returns the process's command line `words`, changed to load `database`, as text for a shell.
pub(super) fn command(words: impl IntoIterator<Item = String>, database: &Path) -> String {
    let mut words = words.into_iter().peekable();
    let mut line = Vec::from_iter(words.next());
    line.extend(words.next_if(|word| ["node", "rqlited"].contains(&&**word)));
    line.push(format!("--init-from={}", database.display()));
    while let Some(word) = words.next() {
        let flag = word.strip_prefix('-').unwrap_or("").trim_start_matches('-');
        let name = flag.split('=').next().unwrap_or(flag);
        if !REPLACED.contains(&name) {
            line.push(word);
        } else if name == flag {
            words.next();
        }
    }
    line.iter()
        .map(|word| quote_word(word))
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_for_joining_are_replaced_and_the_rest_is_quoted() {
        for (words, expected) in [
            (
                "rqlited|-fk|-join|a:1|--bootstrap-expect=3|-join-as|it's $me|-auth||d",
                r"rqlited --init-from=d/db.sqlite -fk -join-as 'it'\''s $me' -auth '' d",
            ),
            (
                "sqlrep|node|--join=a:1|--data-dir|join",
                "sqlrep node --init-from=d/db.sqlite --data-dir join",
            ),
        ] {
            let words = words.split('|').map(str::to_owned);
            assert_eq!(command(words, Path::new("d/db.sqlite")), expected);
        }
    }
}
