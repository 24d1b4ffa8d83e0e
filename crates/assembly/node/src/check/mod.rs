//! Offline check of a data directory. It reads everything that startup would read, plus every
//! database page, and modifies nothing.
//!
//! ```text
//!   lock ─► identity ─► vote, log ─► database: position, journal, page hashes, pages
//!                                      ├─► damaged pages: the owning table or index
//!                                      └─► no damage: PRAGMA integrity_check
//! ```
//!
//! The check runs the normal startup code on an overlay that keeps all writes in memory. It
//! continues after a finding with everything that does not depend on the damaged part. The caller
//! formats the report.
//!
//! The check does not repair anything or compare with other nodes (see
//! `sqlrep_core::Member::compare`). It cannot detect corruption in the last batch of the log, which
//! is indistinguishable from a torn tail.

mod advice;
mod owners;

use crate::NodeError;
use crate::directory::{Identity, check_no_data};
use serde::Serialize;
use sqlrep_disk::{Disk, DiskError, OverlayDisk, RealDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{LogError, LogIdentity, LogSummary, VoteSummary};
use sqlrep_script::{Integrity, check_integrity};
use sqlrep_sql::Functions;
use sqlrep_store::{Inspection, Options, Store, StoreError};
use sqlrep_vfs::{Connection, Kind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Memory limit of the overlay, which mainly holds the pages of an interrupted checkpoint.
const OVERLAY_BYTES_MAX: u64 = 1 << 30;

/// Maximum number of lines reported from `PRAGMA integrity_check`.
const INTEGRITY_LINES_MAX: usize = 100;

/// The result of checking one part of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// The part is intact.
    Ok,
    /// The part shows the effects of a crash or of corruption, but the node can start normally.
    Note,
    /// The part is damaged, missing or quarantined.
    Damaged,
    /// The part could not be checked.
    Unknown,
}

/// The finding for one part of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Part {
    /// The name of the part, such as `identity`, `log` or `page 7`.
    pub part: String,
    /// The result of the check.
    pub verdict: Verdict,
    /// A description of the finding.
    pub text: String,
    /// The page number, if the part is a damaged page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<u32>,
}

/// All findings, in the order in which startup reads the parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The findings.
    pub parts: Vec<Part>,
}

impl Report {
    /// Returns the most severe result of all parts. `Unknown` ranks between `Note` and `Damaged`.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let any = |verdict| self.parts.iter().any(|part| part.verdict == verdict);
        let worst = [Verdict::Damaged, Verdict::Unknown, Verdict::Note];
        worst
            .into_iter()
            .find(|one| any(*one))
            .unwrap_or(Verdict::Ok)
    }

    fn add(&mut self, part: &str, verdict: Verdict, text: impl Into<String>) {
        self.parts.push(Part {
            part: part.to_owned(),
            verdict,
            text: text.into(),
            page: None,
        });
    }
}

/// Checks the data directory at `directory`. Blocks until all of it has been read.
///
/// # Errors
///
/// Fails if the directory does not exist, is not a sqlrep data directory, or is in use by a node.
/// Damage is reported as a finding rather than as an error.
pub fn check(directory: &Path) -> Result<Report, NodeError> {
    check_with_functions(directory, &Functions::default())
}

/// Like [`check`], but also checks the tables that need the loadable `extensions`. These are paths
/// as in [`NodeOptions::extensions`](crate::NodeOptions::extensions), and are copied to the
/// existing directory `scratch`. The copies in the data directory are never loaded, because
/// checking a directory must not run its code.
///
/// # Errors
///
/// Fails like [`check`], or with [`NodeError::Extension`].
pub fn check_with_extensions(
    directory: &Path,
    extensions: &[PathBuf],
    scratch: &Path,
) -> Result<Report, NodeError> {
    let mut functions = Functions::default();
    crate::extensions::load(extensions, scratch, &mut functions)?;
    check_with_functions(directory, &functions)
}

fn check_with_functions(directory: &Path, functions: &Functions) -> Result<Report, NodeError> {
    let real = RealDisk::read_only(directory)?;
    let overlay = OverlayDisk::new(Arc::new(real), OVERLAY_BYTES_MAX);
    let _lock = overlay.lock()?;
    let disk: Arc<dyn Disk> = Arc::new(overlay);
    let mut report = Report::default();
    let identity = identity(&*disk, directory, &mut report)?;
    let log = log(&*disk, identity.as_ref(), &mut report);
    let options = Options::new(disk.clone());
    let found = sqlrep_store::inspect(&options);
    database(&found, &mut report);
    if let Some(log) = log {
        let is_member = identity.is_some_and(|identity| identity.cluster.0 != 0);
        check_consistency(&log, &found, is_member, &mut report);
    }
    pages(&*disk, directory, &found, &mut report);
    if found.generation.is_some() && found.whole && found.errors.is_empty() {
        integrity(options, functions, &mut report)?;
    }
    Ok(report)
}

/// Checks the identity file, and returns the identity if it is readable.
fn identity(
    disk: &dyn Disk,
    directory: &Path,
    report: &mut Report,
) -> Result<Option<Identity>, NodeError> {
    match Identity::load(disk) {
        Ok(Some(identity)) => {
            let (node, cluster, mode) = (identity.node, identity.cluster, identity.mode);
            let cluster = match cluster.0 {
                0 => "not yet in a cluster".to_owned(),
                _ => format!("cluster {cluster}"),
            };
            let text = format!("node {node}, {cluster}, mode {mode}");
            report.add("identity", Verdict::Ok, text);
            Ok(Some(identity))
        }
        Ok(None) => {
            let Err(error) = check_no_data(disk) else {
                let path = directory.display();
                return Err(NodeError::rejected(format!(
                    "{path} is not a sqlrep data directory: it has no identity file; specify \
                     the directory that the node uses as --data-dir"
                )));
            };
            report.add("identity", Verdict::Damaged, error.to_string());
            Ok(None)
        }
        Err(error) => {
            let unreadable = matches!(&error, NodeError::Disk(disk) if is_unreadable(disk));
            report.add("identity", verdict_for_error(unreadable), error.to_string());
            Ok(None)
        }
    }
}

/// Returns whether the error prevented reading, and therefore says nothing about the data.
fn is_unreadable(error: &DiskError) -> bool {
    match error {
        DiskError::Overlay { .. } => true,
        DiskError::Io { source, .. } => source.kind() == std::io::ErrorKind::PermissionDenied,
        _ => false,
    }
}

fn verdict_for_error(unreadable: bool) -> Verdict {
    if unreadable {
        Verdict::Unknown
    } else {
        Verdict::Damaged
    }
}

/// Checks the vote and every frame of the log. Returns `None` if either has an error.
fn log(
    disk: &dyn Disk,
    identity: Option<&Identity>,
    report: &mut Report,
) -> Option<(LogSummary, VoteSummary)> {
    let Some(identity) = identity else {
        let text = "not checked: verifying its checksums requires the identity file";
        report.add("log", Verdict::Unknown, text);
        return None;
    };
    let whose = LogIdentity {
        node: identity.node,
        directory: identity.directory,
    };
    let (log, vote) = sqlrep_raft_log::inspect(disk, whose);
    match &vote {
        Ok(found) => report_vote(found, report),
        Err(error) => report_log_error("vote", error, report),
    }
    match &log {
        Ok(found) => report_log(found, report),
        Err(error) => report_log_error("log", error, report),
    }
    log.ok().zip(vote.ok())
}

fn report_log_error(part: &str, error: &LogError, report: &mut Report) {
    let unreadable = matches!(error, LogError::Disk(disk) if is_unreadable(disk));
    report.add(part, verdict_for_error(unreadable), error.to_string());
}

fn report_vote(found: &VoteSummary, report: &mut Report) {
    let text = match &found.vote {
        None => "never voted".to_owned(),
        Some(vote) => match vote.node {
            Some(node) => format!("term {}, for node {node}", vote.term),
            None => format!("term {}", vote.term),
        },
    };
    if found.single {
        let text =
            format!("{text}; one of its two copies is damaged and will be rewritten at startup");
        report.add("vote", Verdict::Note, text);
    } else {
        report.add("vote", Verdict::Ok, text);
    }
}

fn report_log(found: &LogSummary, report: &mut Report) {
    let entries = match (found.first, found.last) {
        (Some(first), Some(last)) => {
            format!("entries {first} to {}, term {}", last.index, last.term)
        }
        (None, Some(last)) => format!(
            "all entries up to {} are purged, term {}",
            last.index, last.term
        ),
        (_, None) => "no entries".to_owned(),
    };
    let mut text = format!("{entries}; {} segments", found.segments);
    if found.torn_bytes > 0 {
        let torn = found.torn_bytes;
        text += &format!("; ends in a torn tail of {torn} bytes, which is normal after a crash");
    }
    report.add("log", Verdict::Ok, text);
}

/// Reports the findings about the database other than its pages.
fn database(found: &Inspection, report: &mut Report) {
    let at = match found.position {
        Some(position) => format!("entry {}, term {}", position.index, position.term),
        None => "the beginning".to_owned(),
    };
    match (found.generation, found.page_size) {
        (Some(generation), Some(size)) => {
            let (pages, bytes) = (found.pages.0, size.bytes());
            let text = format!("at {at}; {pages} pages of {bytes} bytes; generation {generation}");
            report.add("database", Verdict::Ok, text);
        }
        (None, _) if found.errors.is_empty() => {
            report.add("database", Verdict::Ok, "not created yet");
        }
        _ => {}
    }
    if found.journal {
        let text = "a checkpoint was interrupted and will be completed at startup";
        report.add("checkpoint", Verdict::Ok, text);
    }
    for file in &found.single {
        let text = format!("one of the two copies in {file} is damaged; the other copy is used");
        report.add("database", Verdict::Note, text);
    }
    for error in &found.errors {
        let unreadable = matches!(error, StoreError::Disk(disk) if is_unreadable(disk));
        report.add("database", verdict_for_error(unreadable), error.to_string());
    }
    if let Some(why) = &found.distrusted {
        let text = format!(
            "quarantined because it diverged from the other nodes: {why}; in a cluster, the node \
             will fetch the leader's state"
        );
        report.add("distrusted", Verdict::Damaged, text);
    }
}

/// Checks that the log and the database are consistent: together they must cover every entry.
fn check_consistency(
    (log, vote): &(LogSummary, VoteSummary),
    found: &Inspection,
    is_member: bool,
    report: &mut Report,
) {
    if !found.errors.is_empty() {
        return;
    }
    let held = found.position.map_or(0, |position| position.index);
    let purged = log.purged.map_or(0, |id| id.index.0);
    let last = log.last.map_or(0, |id| id.index.0);
    let (verdict, text) = if held > 0 && vote.vote.is_none() {
        let text = format!(
            "log/ is empty, but the database contains entries up to {held}: the log and this \
             node's vote are lost; empty the directory and restart the node so that it rejoins \
             its cluster"
        );
        (Verdict::Damaged, text)
    } else if is_member && vote.vote.is_none() {
        let text = "\
            log/ is empty, but the node belongs to a cluster: the log and this node's vote are \
            lost; empty the directory and restart the node so that it rejoins its cluster";
        (Verdict::Damaged, text.to_owned())
    } else if purged > held {
        let text = format!(
            "entries {} to {purged} are neither in the database nor in the log",
            held + 1
        );
        (Verdict::Damaged, text)
    } else if last < held && found.generation == Some(1) {
        let text = format!(
            "the log ends at entry {last}, but the database is at entry {held}: the end of the \
             log is lost"
        );
        (Verdict::Damaged, text)
    } else if last < held {
        let text = format!(
            "the log ends at entry {last} and the database is at entry {held}, which is normal \
             after a snapshot from the leader"
        );
        (Verdict::Note, text)
    } else {
        let text = format!("{} log entries will be replayed at startup", last - held);
        (Verdict::Ok, text)
    };
    report.add("log and database", verdict, text);
}

/// Reports the page hash verification, and the table or index of each damaged page.
fn pages(disk: &dyn Disk, directory: &Path, found: &Inspection, report: &mut Report) {
    let Some(generation) = found.generation.filter(|_| found.page_size.is_some()) else {
        return;
    };
    if found.whole {
        let text = format!("all {} pages match their hashes", found.pages.0);
        return report.add("pages", Verdict::Ok, text);
    }
    if found.damaged.is_empty() {
        let text = "the pages do not match the database checksum, but the damaged pages cannot be \
             identified";
        return report.add("pages", verdict_for_error(!found.errors.is_empty()), text);
    }
    let owners = owners::owners(disk, directory, generation, found);
    for page in &found.damaged {
        let owner = owners.get(&page.get());
        report.parts.push(Part {
            part: format!("page {page}"),
            verdict: Verdict::Damaged,
            text: owner.cloned().unwrap_or_else(|| "unknown".to_owned()),
            page: Some(page.get()),
        });
    }
}

/// Runs SQLite's integrity check through the page store, because pages with valid hashes can still
/// be logically inconsistent.
fn integrity(
    options: Options,
    functions: &Functions,
    report: &mut Report,
) -> Result<(), NodeError> {
    let store = Store::open(options).map_err(NodeError::database)?;
    let Integrity {
        problems, skipped, ..
    } = match check_store(&store, functions) {
        Ok(integrity) => integrity,
        Err(error) => {
            report.add("integrity", Verdict::Damaged, error);
            return Ok(());
        }
    };
    if problems.is_empty() {
        report.add(
            "integrity",
            Verdict::Ok,
            "PRAGMA integrity_check found no problems",
        );
    }
    for line in problems.iter().take(INTEGRITY_LINES_MAX) {
        report.add("integrity", Verdict::Damaged, line);
    }
    for line in &skipped {
        report.add("integrity", Verdict::Note, line);
    }
    Ok(())
}

fn check_store(store: &Arc<Store>, functions: &Functions) -> Result<Integrity, String> {
    let reader = Connection::open(store, &Env::real(), Kind::Reader);
    let reader = reader.map_err(|error| error.to_string())?;
    let installed = functions.install(reader.sqlite());
    installed.map_err(|error| error.to_string())?;
    check_integrity(reader.sqlite(), false).map_err(|error| error.to_string())
}
