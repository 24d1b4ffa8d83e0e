//! Tests of results that only a failover or an earlier release produces, against the service mock.

use super::{Session, Settings, Work};
use crate::backend::{Backend, Stage};
use crate::{Error, Result, params, row};
use sqlrep_connection::Output;
use sqlrep_core::{LogIndex, ReadLevel, WriteError};
use sqlrep_service::mock::{Mock, entry, response_with, written};
use sqlrep_sql::{Outcome, Rows, Value};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

const INSERT: &str = "INSERT INTO t VALUES (1);";

/// Returns a node on which `successes` writes succeed, and all later ones fail with `error`.
fn failing(successes: usize, error: WriteError) -> (Arc<Mock>, Backend) {
    let success = Ok(response_with(vec![written(1, 1)]));
    node(Mock {
        script: std::sync::Mutex::new(vec![success; successes].into()),
        write: Err(error),
        ..Mock::new()
    })
}

fn node(mock: Mock) -> (Arc<Mock>, Backend) {
    let mock = Arc::new(mock);
    let backend = Backend::new(mock.clone(), mock.clone(), Handle::current());
    backend.stage.send_modify(|now| *now = Ok(Stage::CaughtUp));
    (mock, backend)
}

async fn run(backend: &Backend, seconds: u64, work: Result<Work>) -> Result<Output> {
    let settings = Settings {
        level: ReadLevel::Linearizable,
        timeout: Duration::from_secs(seconds),
    };
    Session::new(backend, settings).run_alone(work?).await
}

#[tokio::test]
async fn write_with_an_unknown_outcome_is_not_repeated() {
    for (successes, work) in [
        (0, Work::execute(INSERT, params![])),
        (1, Work::batch(&INSERT.repeat(3))),
    ] {
        let cause = "no response".to_owned();
        let (mock, backend) = failing(successes, WriteError::Unknown { cause });
        let error = run(&backend, 30, work).await.unwrap_err();
        assert!(matches!(error, Error::UnknownOutcome(_)), "{error:?}");
        assert!(!error.is_retryable());
        assert_eq!(mock.calls().len(), successes + 1);
    }
}

#[tokio::test]
async fn write_whose_result_is_lost_is_visible_to_later_reads() {
    let at = entry(77).unwrap();
    let (mock, backend) = failing(0, WriteError::ReplyNotKept { at });
    let work = Work::query("DELETE FROM t RETURNING n", params![]);
    assert_eq!(run(&backend, 30, work).await, Err(Error::ResultLost));
    assert_eq!(mock.calls().len(), 1);
    assert_eq!(*backend.written.borrow(), Some(LogIndex(77)));
}

#[tokio::test]
async fn interrupted_batch_is_retryable_only_if_nothing_was_committed() {
    for successes in 0..3 {
        let (_, backend) = failing(successes, WriteError::Overloaded);
        let result = run(&backend, 0, Work::batch(&INSERT.repeat(3))).await;
        match result.unwrap_err() {
            Error::Unavailable(_) if successes == 0 => {}
            Error::IncompleteBatch { completed, .. } if successes > 0 => {
                assert_eq!(completed, successes);
            }
            error => panic!("{successes}: {error:?}"),
        }
    }
}

#[tokio::test]
async fn batch_whose_result_is_lost_does_not_claim_to_be_complete() {
    let at = entry(77).unwrap();
    let (_, backend) = failing(1, WriteError::ReplyNotKept { at });
    let result = run(&backend, 30, Work::batch(&INSERT.repeat(3))).await;
    let is_partial = matches!(result, Err(Error::IncompleteBatch { completed: 2, .. }));
    assert!(is_partial, "{result:?}");
    let result = run(&backend, 30, Work::batch(INSERT)).await;
    assert_eq!(result, Err(Error::ResultLost));
}

#[tokio::test]
async fn text_that_an_earlier_release_may_have_changed_is_an_error() {
    let texts = ["a", "a\u{fffd}"].map(str::to_owned);
    let (_, backend) = node(Mock::reading(vec![Outcome::Rows(Rows {
        columns: texts.to_vec(),
        values: vec![texts.map(Value::Text).into()],
        ..Rows::default()
    })]));
    let output = run(&backend, 30, Work::query("SELECT * FROM t", params![])).await;
    let row = row::FIRST(output.unwrap()).unwrap();
    assert_eq!(row.get(0), Ok("a".to_owned()));
    assert!(matches!(row.get::<String>(1), Err(Error::Conversion(_))));
}
