//! Recommended actions for the findings of a check.

use super::{Part, Report, Verdict};

const REPLACE: &str = "\
    if other nodes have the data, empty this directory and restart the node so that it rejoins \
    the cluster";
const RESTORE: &str = "\
    if this is the only copy of the data, copy the directory first, then load the newest backup \
    into a new cluster";

const REINDEX: &str = "\
    start the node and run REINDEX on each index that is named above; another version of SQLite, \
    or an application's own functions, may have computed it";

impl Report {
    /// Returns the recommended actions in order, without duplicates. The list is empty if the node
    /// can simply be started.
    #[must_use]
    pub fn advice(&self) -> Vec<&'static str> {
        let mut all: Vec<&'static str> = Vec::new();
        for advice in self.parts.iter().flat_map(of_part) {
            if !all.contains(advice) {
                all.push(advice);
            }
        }
        all
    }
}

fn of_part(part: &Part) -> &'static [&'static str] {
    match (part.verdict, part.page) {
        (Verdict::Ok | Verdict::Note, _) => &[],
        (Verdict::Unknown, _) => {
            &["give this user read access to the directory's files, and run the check again"]
        }
        (Verdict::Damaged, Some(_)) => &[
            "start the node while the other nodes are running; it will fetch the damaged pages \
             from the leader",
            RESTORE,
        ],
        (Verdict::Damaged, None) if part.part == "distrusted" => &[
            "start the node while the other nodes are running; it will fetch the leader's \
                 state",
        ],
        // Every node has the same index, so replacing this one wouldn't help.
        (Verdict::Damaged, None) if part.part == "integrity" && is_about_entries(&part.text) => {
            &[REINDEX]
        }
        (Verdict::Damaged, None) => &[REPLACE, RESTORE],
    }
}

/// Whether a line of `PRAGMA integrity_check` says that an index doesn't match its table.
fn is_about_entries(finding: &str) -> bool {
    let parts = [
        " missing from index ",
        "wrong # of entries in index ",
        " stores an imprecise floating-point value ",
    ];
    parts.iter().any(|part| finding.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_deduplicated_and_empty_for_a_healthy_directory() {
        let part = |part: &str, verdict, page| Part {
            part: part.to_owned(),
            verdict,
            text: String::new(),
            page,
        };
        let advice = |parts: Vec<Part>| Report { parts }.advice();
        let sound = vec![
            part("identity", Verdict::Ok, None),
            part("vote", Verdict::Note, None),
        ];
        assert_eq!(advice(sound), [""; 0]);
        let damaged = vec![
            part("log", Verdict::Damaged, None),
            part("vote", Verdict::Damaged, None),
            part("page 7", Verdict::Damaged, Some(7)),
        ];
        let actions = advice(damaged);
        assert_eq!(
            (actions.len(), actions[0], actions[1]),
            (3, REPLACE, RESTORE)
        );
        let stale = Part {
            text: "row 1 missing from index i".to_owned(),
            ..part("integrity", Verdict::Damaged, None)
        };
        assert_eq!(advice(vec![stale]), [REINDEX]);
    }
}
