//! `sqlrep bench compare`: finds the better mode for built-in workloads or for the user's scripts.
//!
//! Two clusters, the *sides*, take turns with the same requests. Unlike [`modes`](crate::modes),
//! this benchmark spends no time on baselines, because a verdict needs only ratios within a round.
//! The slow link gets its own clusters, so that the other cases don't pay for relays.

mod advice;
mod balance;
mod case;
mod changes;
mod database;
mod error;
mod expression;
mod figure;
mod outcome;
mod page;
mod rounds;
mod script;
mod setup;
mod text;
mod traffic;
mod work;

pub use advice::Advice;
pub use case::WORKLOADS;
pub use error::CompareError;
pub use outcome::Outcome;
pub use page::page;
pub use text::summarize;
pub use work::ScriptFile;

use crate::BenchError;
use crate::modes::MODES;
use case::{Case, Condition};
use rounds::Samples;
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;
use work::Mix;

/// Configuration of the comparison.
pub struct CompareBench {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub program: PathBuf,
    /// An empty directory on the disk under test.
    pub directory: PathBuf,
    /// The source of time.
    pub env: Env,
    /// The mode of both sides, if a mode is compared with itself.
    pub same: Option<Mode>,
    /// Number of rounds for each case.
    pub rounds: usize,
    /// Duration of each side's slice of a round.
    pub slice: Duration,
    /// Number of clients, which otherwise depends on the workload.
    pub clients: Option<usize>,
    /// Bandwidth of the slow link, in Mbit/s.
    pub link_mbit: NonZeroU32,
    /// The selected [`WORKLOADS`]. An empty selection means all.
    pub workloads: Vec<String>,
    /// The SQLite file on whose copy the scripts run.
    pub database: Option<PathBuf>,
    /// The scripts that replace the built-in workloads.
    pub scripts: Vec<ScriptFile>,
}

impl CompareBench {
    fn sides(&self) -> [String; 2] {
        match self.same {
            Some(mode) => ["A", "B"].map(|side| format!("{mode} mode {side}")),
            None => MODES.map(|mode| format!("{mode} mode")),
        }
    }
}

/// Returns the JSON of each case. The array has no other place for `advice`, so each case has it.
#[must_use]
pub fn json(outcomes: &[Outcome], advice: &Advice, is_optimized: bool) -> Vec<serde_json::Value> {
    let with_advice = |outcome: &Outcome| {
        let mut json = outcome.json(is_optimized);
        json["recommendation"] = advice.json();
        json
    };
    outcomes.iter().map(with_advice).collect()
}

/// The progress of a comparison.
pub enum Event {
    /// The step with this description begins.
    Step(String),
    /// The round with this number begins.
    Round(usize),
    /// A case has its verdict.
    Finished(Box<Outcome>),
}

/// Runs the comparison. Dropping the future kills the nodes and waits for them.
///
/// # Errors
///
/// Fails if neither mode can use the database or a script, or if a node fails.
pub async fn compare(
    bench: &CompareBench,
    on_event: &mut dyn FnMut(Event),
) -> Result<(), CompareError> {
    let mix = Mix::read(&bench.scripts)?;
    let mut cases = match &mix {
        Some(mix) => Case::for_scripts(mix),
        None => Case::built_in(&bench.workloads),
    };
    let copy = bench.database.as_ref().map(|file| {
        on_event(Event::Step(format!("copying {}", file.display())));
        database::copy(file, &bench.directory)
    });
    let copy = copy.transpose()?;
    let is_slow = |case: &Case| case.condition == Condition::SlowLink;
    let (mut step, mut next_job) = (0, 0);
    let steps = cases.len();
    for group in cases.chunk_by_mut(|one, next| is_slow(one) == is_slow(next)) {
        on_event(Event::Step(
            "starting two clusters of three nodes".to_owned(),
        ));
        let directory = bench.directory.join("clusters");
        let mut pair = setup::start(bench, &directory, is_slow(&group[0])).await?;
        let rejections = setup::prepare(bench, &pair, copy.as_deref(), mix.as_ref()).await;
        let rejections = setup::explain(bench, &mut pair, rejections).await?;
        if !rejections.is_empty() {
            for outcome in rejections {
                on_event(Event::Finished(Box::new(outcome)));
            }
            return Ok(());
        }
        let redirected = setup::find_redirected(&pair[0]).await;
        let redirected = setup::explain(bench, &mut pair, redirected).await?;
        for case in group {
            case.work.exempt(&redirected);
            step += 1;
            let title = case.title(bench.link_mbit);
            on_event(Event::Step(format!("[{step}/{}] {title}", steps)));
            let on_round = &mut |round| on_event(Event::Round(round));
            let samples = rounds::run(bench, &pair, case, &mut next_job, on_round).await;
            let samples = match setup::explain(bench, &mut pair, samples).await {
                // A link that is too slow for a mode is a result, but leaves its cluster unusable.
                Err(error @ CompareError::Stalled { .. }) if is_slow(case) => {
                    let mut outcome =
                        Outcome::measured(title, case, bench.sides(), Samples::default());
                    outcome.withhold(format!("{error}; raise --link-mbit"));
                    on_event(Event::Finished(Box::new(outcome)));
                    break;
                }
                samples => samples?,
            };
            let outcome = Outcome::measured(title, case, bench.sides(), samples);
            on_event(Event::Finished(Box::new(outcome)));
        }
        drop(pair);
        std::fs::remove_dir_all(directory).map_err(BenchError::Runtime)?;
    }
    Ok(())
}
