//! Corrupts 16 bytes anywhere in a log file. The log must either open with every batch except
//! possibly the last, or report the file and offset.

use crate::common::{Model, Run, Step, identity, open, script};
use proptest::prelude::*;
use sqlrep_disk::{Disk, OverlayDisk, SimulatedDisk};
use sqlrep_raft_log::{LogError, LogSummary, VoteSummary, inspect};
use std::sync::Arc;

/// Inspects the log through an overlay, and checks that no byte on the disk changes.
fn inspect_read_only(
    disk: &SimulatedDisk,
) -> (Result<LogSummary, LogError>, Result<VoteSummary, LogError>) {
    let bytes = || -> Vec<_> {
        let all = disk.list_all().into_iter();
        all.map(|file| (disk.read_file(&file), file)).collect()
    };
    let before = bytes();
    let over = OverlayDisk::new(Arc::new(disk.clone()) as Arc<dyn Disk>, 1 << 20);
    let found = inspect(&over, identity());
    assert_eq!(bytes(), before);
    found
}

/// Runs the script and returns the disk, the expected state, and the number of entries in the last
/// batch.
fn populated_disk() -> (SimulatedDisk, Model, usize) {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::start(open(&disk).unwrap(), Model::default(), 0);
    for step in script() {
        run.step(&step);
    }
    for _ in 0..3 {
        run.step(&Step::Append {
            count: 2,
            bytes: 700,
        });
        run.step(&Step::Run);
    }
    assert!(!run.failed());
    let model = run.now().clone();
    run.opened.kill(&disk);
    (disk.crash(sqlrep_disk::Loss::Nothing), model, 2)
}

fn check_corruption(file: &str, at: usize, bytes: [u8; 16]) {
    let (disk, model, unproven) = populated_disk();
    let mut content = disk.read_file(file).unwrap();
    let at = at % content.len();
    let end = (at + 16).min(content.len());
    content[at..end].copy_from_slice(&bytes[..end - at]);
    disk.write_file(file, &content);
    let (log, votes) = inspect_read_only(&disk);
    let found = match open(&disk) {
        Ok(opened) => {
            let (log, votes) = (log.unwrap(), votes.unwrap());
            let found = opened.model();
            if let Ok(found) = &found {
                let entries = found.entries.first().zip(found.entries.last());
                assert_eq!(log.first, entries.map(|(first, _)| first.id.index));
                assert_eq!(log.last, entries.map(|(_, last)| last.id).or(found.purged));
                assert_eq!((log.purged, votes.vote), (found.purged, found.vote));
            }
            found
        }
        Err(error) => {
            let message = [log.err(), votes.err()].into_iter().flatten();
            let message: Vec<String> = message.map(|error| error.to_string()).collect();
            assert!(message.contains(&error.to_string()), "{error}: {message:?}");
            let named = match &error {
                LogError::Corrupt { file: named, .. } | LogError::Foreign { file: named, .. } => {
                    named == file
                }
                LogError::VoteLost { .. } => file == "log/vote",
                _ => false,
            };
            assert!(named, "{file} at {at}: {error}");
            return;
        }
    };
    let found = found.unwrap();
    assert_eq!((found.purged, found.vote), (model.purged, model.vote));
    let proven = model.entries.len() - unproven;
    assert!(
        found.entries.len() >= proven,
        "corrupting {file} at {at} lost entries before the last batch"
    );
    assert_eq!(found.entries[..], model.entries[..found.entries.len()]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) })]

    #[test]
    fn any_corruption_is_a_torn_tail_or_is_reported(which: prop::sample::Index, at in 0usize..8192, bytes: [u8; 16], zeros in proptest::bool::weighted(0.2)) {
        let files = populated_disk().0.list_all();
        check_corruption(&files[which.index(files.len())], at, if zeros { [0; 16] } else { bytes });
    }
}

/// Flips a bit at every seventh offset of the segment with the oldest entries.
#[test]
fn corruption_is_detected_throughout_a_segment() {
    let (disk, ..) = populated_disk();
    let files = disk.list_all();
    let file = files.iter().find(|file| file.ends_with(".seg")).unwrap();
    let content = disk.read_file(file).unwrap();
    for at in (0..content.len()).step_by(7) {
        let mut bytes = [0; 16];
        let end = (at + 16).min(content.len());
        bytes[..end - at].copy_from_slice(&content[at..end]);
        bytes[0] ^= 0x10;
        check_corruption(file, at, bytes);
    }
}

/// One valid slot is enough to recover the vote, and inspection reports that the other is invalid.
#[test]
fn inspection_reports_a_single_valid_vote_slot() {
    let (disk, model, _) = populated_disk();
    let (log, vote) = inspect_read_only(&disk);
    assert_eq!((log.unwrap().torn_bytes, vote.unwrap().single), (0, false));
    disk.flip("log/vote", 4096 + 16, 1);
    let vote = inspect_read_only(&disk).1.unwrap();
    assert_eq!((vote.vote, vote.single), (model.vote, true));
    disk.remove("log/vote").unwrap();
    let (log, vote) = inspect_read_only(&disk);
    assert!(log.is_ok(), "the segments must still be inspected");
    assert!(vote.unwrap_err().to_string().contains("log/vote"));
}

/// Opening the log fails if a segment is missing.
#[test]
fn missing_segment_is_reported() {
    let (disk, ..) = populated_disk();
    let files = disk.list_all();
    let used: Vec<_> = files.iter().filter(|name| name.ends_with(".seg")).collect();
    for lost in &used[..used.len() - 2] {
        let (disk, ..) = populated_disk();
        disk.remove(lost).unwrap();
        let error = open(&disk).map(drop).unwrap_err();
        assert!(
            matches!(&error, LogError::Missing { .. }),
            "{lost}: {error}"
        );
    }
}
