//! Recommended actions for the findings of a check.

use super::{Part, Report, Verdict};

const REPLACE: &str = "\
    if other nodes have the data, empty this directory and restart the node so that it rejoins \
    the cluster";
const RESTORE: &str = "\
    if this is the only copy of the data, copy the directory first, then load the newest backup \
    into a new cluster";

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
        (Verdict::Damaged, None) => &[REPLACE, RESTORE],
    }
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
    }
}
