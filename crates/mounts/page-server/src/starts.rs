//! Recognizes a crash loop in the running times that an application's supervisors report.

use std::time::Duration;
use tokio::time::Instant;

/// A program that has run this long has started successfully.
const LASTING: Duration = Duration::from_secs(15);

/// A loop has this many short runs within at least this time. An operator's restarts have fewer.
const LOOP_RUNS: u32 = 4;
const LOOP_TIME: Duration = Duration::from_secs(30);

/// Time without a start after which a loop is over, as when another machine has taken over.
const QUIET: Duration = Duration::from_secs(60);

/// Reports of one run can differ by this much about its start, because each takes time to arrive.
const JITTER: Duration = Duration::from_millis(500);

/// The short runs since the last lasting one.
#[derive(Default)]
pub(super) struct Starts(Option<Series>);

struct Series {
    runs: u32,
    began: Instant,
    /// When the last report arrived, and the running time in it.
    heard: Instant,
    running: Duration,
}

impl Starts {
    pub(super) fn observe(&mut self, running: Duration) {
        let now = Instant::now();
        self.0.take_if(|series| now - series.heard >= QUIET);
        if running >= LASTING {
            self.0 = None;
            return;
        }
        let series = self.0.get_or_insert(Series {
            runs: 1,
            began: now,
            heard: now,
            running,
        });
        if running + JITTER < series.running + (now - series.heard) {
            series.runs = series.runs.saturating_add(1);
        }
        series.heard = now;
        series.running = running;
    }

    /// Returns the rest of a sentence about the application, if it is in a loop.
    pub(super) fn describe_loop(&self) -> Option<String> {
        let Series {
            runs, began, heard, ..
        } = self.0.as_ref()?;
        let is_loop = *runs >= LOOP_RUNS && began.elapsed() >= LOOP_TIME && heard.elapsed() < QUIET;
        is_loop.then(|| {
            format!(
                "has started {runs} times on this machine without running for {} s; see its log",
                LASTING.as_secs()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    /// Reports one run every five seconds.
    async fn run(starts: &mut Starts, seconds: u64) {
        for second in 0..seconds {
            if second % 5 == 0 {
                starts.observe(Duration::from_secs(second));
            }
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn short_runs_are_a_loop_until_one_lasts() {
        let mut starts = Starts::default();
        for _ in 0..LOOP_RUNS {
            assert_eq!(starts.describe_loop(), None);
            run(&mut starts, 12).await;
        }
        assert!(starts.describe_loop().unwrap().contains("4 times"));
        run(&mut starts, 16).await;
        assert_eq!(starts.describe_loop(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_needs_time_and_ends_when_the_starts_do() {
        let mut starts = Starts::default();
        for _ in 0..LOOP_TIME.as_secs() {
            assert_eq!(starts.describe_loop(), None);
            run(&mut starts, 1).await;
        }
        assert!(starts.describe_loop().is_some());
        advance(QUIET).await;
        assert_eq!(starts.describe_loop(), None);
        run(&mut starts, 1).await;
        assert_eq!(starts.describe_loop(), None);
    }
}
