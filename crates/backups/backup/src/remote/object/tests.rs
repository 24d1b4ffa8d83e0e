//! Tests the requests to each kind of object store, and downloads that lose their connection.

use crate::fake_cloud::{FakeCloud, Received, put, response, snapshot};
use crate::{BackupError, FullBackup, Store};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, DATE, ETAG};
use object_store::azure::{AzureAccessKey, AzureAuthorizer, AzureCredential};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::time::Instant;

const S3: &str = "s3://b/app";
const GOOGLE: &str = "gs://b/app";
const AZURE: &str = "abs://account@b/app";

const AZURE_KEY: &str = "a2V5";

const VARIABLES: [(&str, &str); 4] = [
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "key"),
    ("STORAGE_EMULATOR_HOST", "http://store.test"),
    ("LITESTREAM_AZURE_ACCOUNT_KEY", AZURE_KEY),
];

fn open(cloud: &FakeCloud, url: &str) -> Arc<dyn Store> {
    cloud.destination(url, &VARIABLES).open().unwrap()
}

#[tokio::test]
async fn a_note_is_not_stored_in_a_missing_bucket() {
    let cloud = FakeCloud::new(|_| response(404, "NoSuchBucket"));
    for url in [S3, GOOGLE, AZURE] {
        let stored = open(&cloud, url).set_note("a", Some("text".into())).await;
        assert!(stored.unwrap_err().to_string().contains("404"), "{url}");
    }
    open(&cloud, S3).set_note("a", None).await.unwrap();
}

#[tokio::test]
async fn a_store_may_reject_the_prefix_of_a_foreign_backup() {
    for (status, is_ok) in [(400, true), (403, false)] {
        let cloud = FakeCloud::new(move |_| response(status, "400 Bad Request"));
        for url in [S3, GOOGLE, AZURE] {
            let found = open(&cloud, url).find_unsupported().await;
            assert_eq!(found.ok(), is_ok.then_some(None), "{url}");
        }
    }
}

/// Returns the response to a deletion, which is inside a successful response for Azure's batches.
fn deletion(request: &Received, status: u16) -> HttpResponse {
    if request.field("comp").is_none() {
        return response(status, "");
    }
    let part = format!("Content-ID: 0\r\n\r\nHTTP/1.1 {status} Reason\r\n\r\n");
    let mut batch = response(202, format!("--end\r\n{part}\r\n--end--\r\n"));
    let kind = "multipart/mixed; boundary=end".parse().unwrap();
    batch.headers_mut().insert(CONTENT_TYPE, kind);
    batch
}

#[tokio::test(start_paused = true)]
async fn a_deletion_is_retried_only_after_a_temporary_error() {
    for (url, method) in [(S3, "DELETE"), (GOOGLE, "DELETE"), (AZURE, "POST")] {
        for (status, failures, requests) in [(503, 2, 3), (429, 2, 3), (503, 99, 6), (403, 99, 1)] {
            let attempts = AtomicUsize::new(0);
            let cloud = FakeCloud::new(move |request| {
                assert_eq!(request.head.method, method, "{url}");
                let fails = attempts.fetch_add(1, SeqCst) < failures;
                deletion(request, if fails { status } else { 202 })
            });
            let deleted = open(&cloud, url).delete(snapshot(1)).await;
            assert_eq!(deleted.is_ok(), failures < requests, "{url}: {deleted:?}");
            assert_eq!(cloud.take().len(), requests, "{url}: {status}");
        }
    }
}

/// Returns whether a request has the signature of its headers. A signature includes the current
/// second, so the result is `None` if that has passed.
fn is_signed_for_azure(request: &Received) -> Option<bool> {
    let mut copy = HttpRequest::from_parts(request.head.clone(), request.body.clone().into());
    copy.headers_mut().remove(AUTHORIZATION);
    let key = AzureCredential::AccessKey(AzureAccessKey::try_new(AZURE_KEY).unwrap());
    let authorizer = AzureAuthorizer::new(&key, "account");
    authorizer.try_authorize(&mut copy).unwrap();
    let (expected, sent) = (copy.headers(), &request.head.headers);
    (expected[DATE] == sent[DATE])
        .then(|| expected.get_all(AUTHORIZATION) == sent.get_all(AUTHORIZATION))
}

#[tokio::test]
async fn azure_commits_the_blocks_of_a_file_only_if_it_is_new() {
    for (status, is_new) in [(201, true), (409, false), (412, false)] {
        let cloud = FakeCloud::new(move |request| {
            assert_ne!(is_signed_for_azure(request), Some(false));
            match request.header("if-none-match") {
                "*" => response(status, ""),
                _ if request.head.method == "HEAD" => response(404, ""),
                _ => response(201, ""),
            }
        });
        let bytes = vec![1; (16 << 20) + 1];
        assert_eq!(put(&*open(&cloud, AZURE), 1, bytes).await, is_new);
        let commit = cloud.take().pop().unwrap();
        assert_eq!(commit.field("comp").unwrap(), "blocklist");
    }
}

/// The size of a file whose responses are too large to be retried as a whole.
const FILE_BYTES: usize = 12 << 20;

fn file() -> Bytes {
    Vec::from_iter(0..=250).repeat(FILE_BYTES / 251).into()
}

/// Returns the requested part of `file`, and loses the connection after `limit` bytes.
fn serve(request: &Received, file: &Bytes, etag: Option<&str>, limit: usize) -> HttpResponse {
    let range = request.header("range").strip_prefix("bytes=");
    let start = range.map(|range| range.split_once('-').unwrap().0.parse().unwrap());
    let rest = file.slice(start.unwrap_or(0)..);
    let mut served = response(if start.is_some() { 206 } else { 200 }, rest.clone());
    let headers = served.headers_mut();
    headers.remove(ETAG);
    headers.extend(etag.map(|etag| (ETAG, etag.parse().unwrap())));
    let range = start.map(|start| format!("bytes {start}-{}/{}", file.len() - 1, file.len()));
    headers.extend(range.map(|range| (CONTENT_RANGE, range.parse().unwrap())));
    if rest.len() <= limit {
        return served;
    }
    let lost = HttpError::new_boxed(HttpErrorKind::Interrupted, "connection reset".into());
    let frames = stream::iter([Ok(Frame::data(rest.slice(..limit))), Err(lost)]);
    served.map(|_| HttpResponseBody::new(StreamBody::new(frames)))
}

async fn fetch(cloud: &FakeCloud, url: &str) -> Result<Vec<u8>, BackupError> {
    let backup = FullBackup::new(cloud.destination(url, &VARIABLES), "db").unwrap();
    Ok(std::fs::read(backup.fetch().await?).unwrap())
}

/// The client resumes a download five times, and only within 30 s of its start by the real clock.
/// These tests exhaust the first limit.
#[tokio::test(start_paused = true)]
async fn a_download_resumes_as_long_as_it_makes_progress() {
    let file = file();
    for url in [S3, GOOGLE, AZURE] {
        let (served, attempts) = (file.clone(), AtomicUsize::new(0));
        let cloud = FakeCloud::new(move |request| match attempts.fetch_add(1, SeqCst) {
            attempt if attempt < 200 => serve(request, &served, Some("1"), 1000),
            _ => serve(request, &served, Some("1"), usize::MAX),
        });
        assert!(fetch(&cloud, url).await.unwrap() == file, "{url}");
        let range = cloud.take().pop().unwrap().header("range").to_owned();
        assert!(range.starts_with("bytes=200000-"), "{url}: {range}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_without_progress_fails_with_its_cause() {
    let (file, began) = (file(), Instant::now());
    let cloud = FakeCloud::new(move |request| serve(request, &file, Some("1"), 0));
    let error = fetch(&cloud, S3).await.unwrap_err().to_string();
    assert!(error.contains("connection reset"), "{error}");
    assert!((30..50).contains(&began.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn a_download_never_continues_with_another_version() {
    // Either the client or this module makes the first request after the change.
    for attempts_before in 1..=8 {
        for (etags, cause) in [
            ([Some("1"), Some("2")], "was replaced"),
            ([None; 2], "no strong ETag"),
        ] {
            let (old, new) = (file(), Bytes::from(vec![0; file().len()]));
            let attempts = AtomicUsize::new(0);
            let cloud = FakeCloud::new(move |request| {
                match attempts.fetch_add(1, SeqCst) < attempts_before {
                    true => serve(request, &old, etags[0], 1000),
                    false => serve(request, &new, etags[1], usize::MAX),
                }
            });
            let error = fetch(&cloud, S3).await.map(drop).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
