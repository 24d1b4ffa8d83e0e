//! Reports a panic in a long-lived task of a node, which would otherwise look healthy without it.
//!
//! The task of a single request must not be watched, or one request could stop every node in turn.

use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use tokio::sync::watch;

tokio::task_local! {
    static CURRENT: PanicAlarm;
}

/// The first panic among the watched tasks of one node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct PanicAlarm(watch::Sender<Option<String>>);

impl PanicAlarm {
    /// Returns the alarm that watches the caller, or else a new one. This reaches the tasks that
    /// openraft and the protocols start, whose interfaces have no place for an argument.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `start` with this as the [current](Self::current) alarm.
    pub fn enter<T>(&self, start: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), start)
    }

    /// Runs `task` with this as the current alarm. A panic raises the alarm, and then continues.
    pub fn watch<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let alarm = self.clone();
        let caught = AssertUnwindSafe(task).catch_unwind();
        CURRENT.scope(self.clone(), caught).map(move |result| {
            result.unwrap_or_else(|panic| {
                let formatted = panic.downcast_ref::<String>().map(String::as_str);
                alarm.raise(
                    formatted
                        .or(panic.downcast_ref().copied())
                        .unwrap_or("no message"),
                );
                resume_unwind(panic)
            })
        })
    }

    fn raise(&self, message: &str) {
        self.0.send_modify(|first| {
            first.get_or_insert_with(|| format!("a background task panicked: {message}"));
        });
    }

    /// Waits for a panic, and describes it.
    pub async fn raised(&self) -> String {
        let mut first = self.0.subscribe();
        let first = first.wait_for(Option::is_some).await.ok();
        first
            .and_then(|first| first.clone())
            .expect("`self` owns the sender")
    }
}
