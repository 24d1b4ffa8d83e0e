//! Admits the tasks of `sqlrep exec`, which need this machine's turn like the service itself.
//!
//! A task connects, and reads one line: [`ADMITTED`], or why it can't run. The turn then lasts at
//! least until the task closes the connection. If it is lost earlier, the companion closes it.

use crate::supervisor::health::ACCEPT_PAUSE;
use crate::supervisor::lease::View;
use futures_util::stream::{FuturesUnordered, StreamExt};
use sqlrep_user_file::paths::remove_if_exists;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub(crate) const ADMITTED: &str = "admitted";

/// Time after which a task is told about another machine's instance, which may be stopping.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// Time for which a task waits for a lease that no instance has.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Further tasks wait in the socket's queue.
const TASKS_MAX: usize = 256;

/// Has a receiver for each task, and says whether it is this machine's turn.
#[derive(Default)]
pub(super) struct Tasks(watch::Sender<bool>);

/// Only root can enter the socket's directory.
pub(super) fn bind(path: &Path) -> Result<UnixListener, String> {
    let bound = remove_if_exists(path).and_then(|()| UnixListener::bind(path));
    bound.map_err(|error| format!("failed to listen at {}: {error}", path.display()))
}

impl Tasks {
    pub(super) fn exist(&self) -> bool {
        self.0.receiver_count() > 0
    }

    pub(super) fn set_turn(&self, has_turn: bool) {
        self.0.send_replace(has_turn);
    }

    pub(super) async fn serve(
        &self,
        listener: &UnixListener,
        service: &str,
        view: watch::Receiver<View>,
    ) -> Infallible {
        let mut tasks = FuturesUnordered::new();
        loop {
            let result = tokio::select! {
                accepted = listener.accept(), if tasks.len() < TASKS_MAX => accepted
                    .map(|(stream, _)| tasks.push(self.admit(stream, service, &view))),
                Some(ended) = tasks.next() => ended,
            };
            if let Err(error) = result {
                tracing::debug!(%error, "failed to serve a task");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    async fn admit(
        &self,
        mut stream: UnixStream,
        service: &str,
        view: &watch::Receiver<View>,
    ) -> io::Result<()> {
        let mut turn = self.0.subscribe();
        let began = Instant::now();
        while timeout(HANDOVER_WAIT, turn.wait_for(|it| *it))
            .await
            .is_err()
        {
            let why = rejection(service, &view.borrow(), began.elapsed());
            if let Some(why) = why {
                return stream.write_all(format!("{why}\n").as_bytes()).await;
            }
        }
        stream.write_all(format!("{ADMITTED}\n").as_bytes()).await?;
        tokio::select! {
            // The next turn may begin before this task is polled, so any change counts.
            _ = turn.changed() => {}
            _ = stream.read_u8() => {}
        }
        Ok(())
    }
}

fn rejection(service: &str, view: &View, waited: Duration) -> Option<String> {
    if view.active.as_ref().is_some_and(|it| !it.is_here) {
        return Some(format!(
            "{service} is active on node {}; run the command on that machine",
            view.other_node
        ));
    }
    let why = view
        .obstacle
        .as_deref()
        .unwrap_or("it is being handed over");
    (waited >= WAIT_MAX).then(|| format!("the databases of {service} aren't available: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervisor::lease::Active;

    #[tokio::test(start_paused = true)]
    async fn a_task_keeps_the_turn_and_ends_with_it() {
        let tasks = Tasks::default();
        let view = watch::Sender::new(View::default()).subscribe();
        let (server, mut client) = UnixStream::pair().unwrap();
        let task = async {
            assert!(tasks.exist());
            tasks.set_turn(true);
            client
                .read_exact(&mut [0; ADMITTED.len() + 1])
                .await
                .unwrap();
            tasks.set_turn(false);
            tasks.set_turn(true);
            client.read_u8().await.unwrap_err();
        };
        let (served, ()) = tokio::join!(biased; tasks.admit(server, "notes", &view), task);
        served.unwrap();
        assert!(!tasks.exist());
    }

    #[test]
    fn a_standby_names_the_active_node() {
        let mut view = View {
            other_node: "db2".to_owned(),
            ..View::default()
        };
        assert_eq!(rejection("notes", &view, HANDOVER_WAIT), None);
        assert!(rejection("notes", &view, WAIT_MAX).is_some());
        view.active = Some(Active {
            generation: 1,
            is_here: false,
            address: None,
        });
        let why = rejection("notes", &view, HANDOVER_WAIT).unwrap();
        assert!(why.contains("on node db2"), "{why}");
    }
}
