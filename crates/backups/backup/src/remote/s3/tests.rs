//! Tests uploads to stores that differ from Amazon S3, or that are configured unusually.

use crate::fake_cloud::{FakeCloud, Received, content, put, response, snapshot};
use crate::remote::Parts;
use crate::{Content, FullBackup, Header, Level, PageSize, Store, Txid};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::Method;
use hyper::body::Frame;
use hyper::header::CONTENT_RANGE;
use md5::{Digest, Md5};
use object_store::client::{HttpError, HttpErrorKind, HttpResponse, HttpResponseBody};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "key"),
    ("AWS_SESSION_TOKEN", "hush-hush"),
];

const URL: &str = "s3://b/app?endpoint=http://store.test&part-size=5MB";

/// Options that skip the hashing of large files, which is slow without optimization.
const UNHASHED: &str = "&require-content-md5=false&sign-payload=false";

const PART: usize = 5 << 20;

/// Returns a bucket that enforces conditional writes if `enforces` is set. `hook` may answer a
/// request in its place.
fn bucket(
    enforces: bool,
    hook: impl Fn(&Received) -> Option<HttpResponse> + Send + Sync + 'static,
) -> FakeCloud {
    let state = Mutex::new((BTreeMap::<String, Bytes>::new(), BTreeMap::new()));
    FakeCloud::new(move |request| {
        if let Some(response) = hook(request) {
            return response;
        }
        let (objects, parts) = &mut *state.lock().unwrap();
        let (key, method) = (
            request.head.uri.path().to_owned(),
            request.head.method.as_str(),
        );
        let is_conditional = enforces && request.header("if-none-match") == "*";
        match (method, request.field("partNumber")) {
            ("PUT", Some(number)) => drop(parts.insert(number, request.body.clone())),
            ("PUT", None) if is_conditional && objects.contains_key(&key) => {
                return response(412, "");
            }
            ("PUT", None) => drop(objects.insert(key, request.body.clone())),
            ("POST", _) if is_conditional && objects.contains_key(&key) => {
                return response(412, "");
            }
            ("POST", _) if request.field("uploadId").is_some() => {
                let parts: Vec<Bytes> = std::mem::take(parts).into_values().collect();
                objects.insert(key, parts.concat().into());
            }
            ("POST" | "DELETE", _) => {}
            _ if request.field("uploads").is_some() => {}
            _ => {
                let found = objects.get(&key).cloned();
                return found.map_or_else(|| response(404, ""), |bytes| response(200, bytes));
            }
        }
        response(
            200,
            "<Result><UploadId>new</UploadId><ETag>e</ETag></Result>",
        )
    })
}

fn open(cloud: &FakeCloud, options: &str) -> Arc<dyn Store> {
    cloud
        .destination(&format!("{URL}{options}"), &KEYS)
        .open()
        .unwrap()
}

async fn stored(store: &dyn Store, txid: u64) -> Option<Bytes> {
    store
        .note(&format!("0009/{}", snapshot(txid).name()))
        .await
        .unwrap()
}

fn methods(cloud: &FakeCloud) -> Vec<Method> {
    cloud
        .take()
        .into_iter()
        .map(|request| request.head.method)
        .collect()
}

/// Returns the ids of the uploads that were aborted.
fn aborted(cloud: &FakeCloud) -> Vec<String> {
    let deletions = cloud
        .take()
        .into_iter()
        .filter(|request| request.head.method == "DELETE");
    deletions
        .filter_map(|request| request.field("uploadId"))
        .collect()
}

#[tokio::test]
async fn no_file_is_replaced_whatever_the_store_does_with_conditions() {
    let rejecting = |status| {
        bucket(false, move |request| {
            let is_conditional = request.header("if-none-match") == "*";
            is_conditional.then(|| response(status, "<Code>NotImplemented</Code>"))
        })
    };
    let checked = [Method::HEAD, Method::PUT];
    for (cloud, expected) in [
        (bucket(true, |_| None), &checked[1..]),
        (bucket(false, |_| None), &checked),
        (rejecting(501), &checked),
        (rejecting(400), &checked),
    ] {
        let store = open(&cloud, "");
        assert!(put(&*store, 1, "first").await);
        assert!(!put(&*store, 1, "second").await);
        assert!(!put(&*open(&cloud, ""), 1, "after a restart").await);
        assert_eq!(stored(&*store, 1).await.unwrap(), "first");
        cloud.take();
        assert!(put(&*store, 2, "next").await);
        assert_eq!(methods(&cloud), expected);
    }
}

#[tokio::test]
async fn a_multipart_upload_replaces_no_file_that_appears_meanwhile() {
    // The other file appears after the last check, or in a store that only has that check.
    let unseen = |request: &Received| (request.head.method == "HEAD").then(|| response(404, ""));
    for cloud in [bucket(true, unseen), bucket(false, |_| None)] {
        let store = open(&cloud, UNHASHED);
        let (writer, content) = Content::pipe();
        let other = async {
            writer.send_chunk(vec![1; PART + 1].into()).await.unwrap();
            let is_part = |sent: &Received| sent.field("partNumber").is_some();
            while !cloud.take().iter().any(is_part) {
                tokio::task::yield_now().await;
            }
            assert!(put(&*store, 1, "other").await);
            writer.end().await;
        };
        let both = async { tokio::join!(store.put(snapshot(1), 0, content), other) };
        let (is_new, ()) = timeout(Duration::from_secs(60), both).await.unwrap();
        assert!(!is_new.unwrap());
        assert_eq!(aborted(&cloud), ["new"]);
        assert_eq!(stored(&*store, 1).await.unwrap(), "other");
    }
}

#[tokio::test]
async fn a_store_may_reject_the_condition_of_a_multipart_upload() {
    for status in [400, 501] {
        let cloud = bucket(true, move |request| {
            let is_conditional = request.header("if-none-match") == "*";
            (is_conditional && request.head.method == "POST").then(|| response(status, ""))
        });
        let store = open(&cloud, UNHASHED);
        assert!(put(&*store, 1, vec![1; PART + 1]).await);
        assert_eq!(stored(&*store, 1).await.unwrap().len(), PART + 1);
    }
}

#[tokio::test]
async fn a_multipart_upload_replaces_a_single_file_backup() {
    let cloud = bucket(true, |_| None);
    let destination = cloud.destination(&format!("{URL}{UNHASHED}"), &KEYS);
    let backup = FullBackup::new(destination, "db").unwrap();
    for bytes in [PART + 1, PART + 2] {
        backup.put("", content(vec![1; bytes]).await).await.unwrap();
        assert_eq!(backup.size().await.unwrap(), Some(bytes as u64));
    }
}

#[tokio::test(start_paused = true)]
async fn a_conflict_between_conditional_writes_is_retried() {
    let conflicts = AtomicUsize::new(0);
    let cloud = bucket(true, move |request| {
        let is_first =
            request.head.method == "PUT" && conflicts.fetch_add(1, Ordering::SeqCst) == 0;
        is_first.then(|| response(409, "<Code>ConditionalRequestConflict</Code>"))
    });
    assert!(put(&*open(&cloud, ""), 1, "first").await);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_conflict_is_an_error_and_not_a_stored_file() {
    for code in ["ConditionalRequestConflict", "OperationAborted", ""] {
        let cloud = bucket(true, move |request| {
            (request.head.method == "PUT").then(|| response(409, format!("<Code>{code}</Code>")))
        });
        let stored = open(&cloud, "")
            .put(snapshot(1), 0, content("first").await)
            .await;
        assert_ne!(stored.expect_err(code).retry(), sqlrep_env::Retry::Useless);
    }
}

#[tokio::test]
async fn every_upload_has_the_checksum_that_object_lock_requires() {
    let cloud = bucket(true, |request| {
        let digest = || BASE64_STANDARD.encode(Md5::digest(&request.body));
        let is_wrong = request.head.method == "PUT" && request.header("content-md5") != digest();
        is_wrong.then(|| response(400, "<Code>InvalidRequest</Code>"))
    });
    let store = open(&cloud, "");
    store
        .set_note("lock.json", Some("{}".into()))
        .await
        .unwrap();
    assert!(put(&*store, 1, "small").await);
    assert!(put(&*store, 2, vec![1; PART + 1]).await);
    let without = open(&cloud, UNHASHED)
        .set_note("a", Some("{}".into()))
        .await;
    assert!(without.unwrap_err().to_string().contains("InvalidRequest"));
}

#[tokio::test]
async fn encryption_and_storage_class_apply_to_the_right_requests() {
    let cloud = bucket(true, |_| None);
    let key = BASE64_STANDARD.encode([0xfb; 32]);
    let store = open(&cloud, &format!("{UNHASHED}&sse-customer-key={key}"));
    assert!(put(&*store, 1, "small").await && put(&*store, 2, vec![1; PART + 1]).await);
    stored(&*store, 1).await.unwrap();
    for request in cloud.take() {
        let is_listing = request.field("prefix").is_some();
        let is_completion = request.head.method == "POST" && request.field("uploadId").is_some();
        let sent = request.header("x-amz-server-side-encryption-customer-key");
        assert_eq!(
            sent == key,
            !is_listing && !is_completion,
            "{}",
            request.line()
        );
    }

    let store = open(&cloud, "&sseKmsKeyId=alias/a&storage-class=STANDARD_IA");
    assert!(put(&*store, 3, "small").await);
    store
        .set_note("lock.json", Some("{}".into()))
        .await
        .unwrap();
    let sent = cloud.take();
    for (request, class) in [(&sent[1], "STANDARD_IA"), (sent.last().unwrap(), "")] {
        assert_eq!(request.header("x-amz-server-side-encryption"), "aws:kms");
        assert_eq!(
            request.header("x-amz-server-side-encryption-aws-kms-key-id"),
            "alias/a"
        );
        assert_eq!(request.header("x-amz-storage-class"), class);
    }
}

#[tokio::test]
async fn requests_follow_the_bucket_to_its_region() {
    let cloud = bucket(true, |request| {
        if request.header("authorization").contains("/eu-west-3/s3/") {
            return None;
        } else if request.line().contains("store.test") {
            return Some(response(400, "<Error><Region>eu-west-3</Region></Error>"));
        }
        let mut moved = response(301, "");
        moved
            .headers_mut()
            .insert("x-amz-bucket-region", "eu-west-3".parse().unwrap());
        Some(moved)
    });
    for (url, expected) in [
        (
            "s3://b/app",
            "GET https://b.s3.eu-west-3.amazonaws.com/app/a",
        ),
        (
            "s3://b.c/app",
            "GET https://s3.eu-west-3.amazonaws.com/b.c/app/a",
        ),
        (URL, "GET http://store.test/b/app/a"),
    ] {
        let store = cloud.destination(url, &KEYS).open().unwrap();
        for _ in 0..2 {
            assert_eq!(store.note("a").await.unwrap(), None);
        }
        let lines: Vec<String> = cloud.take().iter().map(Received::line).collect();
        assert_eq!(lines[1..], [expected; 2]);
    }
}

#[tokio::test]
async fn a_prefix_is_sent_as_it_is_signed() {
    let cloud = FakeCloud::new(|_| response(200, "<ListBucketResult/>"));
    let store = cloud.destination("s3://b/a b+c", &KEYS).open().unwrap();
    assert_eq!(store.list(snapshot(1).level).await.unwrap(), []);
    let line = cloud.take()[0].line();
    assert!(line.ends_with("prefix=a%20b%2Bc%2F0009%2F"), "{line}");
}

#[tokio::test]
async fn an_expired_token_is_retried_once_and_never_shown() {
    let cloud = FakeCloud::new(|request| {
        let token = request.header("x-amz-security-token");
        response(
            400,
            format!("<Code>ExpiredToken</Code><Token-0>{token}</Token-0>"),
        )
    });
    let error = open(&cloud, "").note("a").await.unwrap_err().to_string();
    assert!(
        error.contains("ExpiredToken") && !error.contains("hush"),
        "{error}"
    );
    assert_eq!(cloud.take().len(), 2);
}

#[tokio::test]
async fn parts_grow_with_the_database() {
    for gigabytes in [0, 100, 161, 5000_u64] {
        let part = Parts::default().bytes_for(gigabytes << 30) as u64;
        assert!(
            part >= 16 << 20 && part * 9_000 > gigabytes << 30,
            "{gigabytes}"
        );
    }
    let cloud = bucket(true, |_| None);
    let part_sizes = || {
        let parts = cloud
            .take()
            .into_iter()
            .filter(|sent| sent.field("partNumber").is_some());
        let mut sizes: Vec<usize> = parts.map(|sent| sent.body.len()).collect();
        sizes.sort_unstable();
        sizes
    };
    let store = open(&cloud, UNHASHED);
    let plain: Vec<u8> = [1, 2].iter().flat_map(|byte| vec![*byte; PART]).collect();
    assert!(put(&*store, 1, plain.clone()).await);
    assert_eq!(part_sizes(), [PART; 2]);
    assert!(stored(&*store, 1).await.unwrap() == plain);
    assert!(!put(&*store, 1, plain.clone()).await);

    // A database of 8,000 times 6 MiB.
    let header = Header::new(
        PageSize::new(4096).unwrap(),
        8_000 * 1536,
        Txid(1),
        Txid(2),
        0,
    );
    let mut file = plain.clone();
    sqlrep_ltx::Encoder::new(&mut file[..], &header).unwrap();
    assert!(put(&*store, 2, file).await);
    assert_eq!(part_sizes(), [4 << 20, 6 << 20]);

    let destination = cloud.destination(&format!("{URL}{UNHASHED}"), &KEYS);
    let large = content(plain).await.with_expected_bytes(8_000 * (7 << 20));
    FullBackup::new(destination, "db")
        .unwrap()
        .put("", large)
        .await
        .unwrap();
    assert_eq!(part_sizes(), [3 << 20, 7 << 20]);
}

#[tokio::test(start_paused = true)]
async fn a_part_is_retried_after_the_client_has_given_up() {
    let failures = AtomicUsize::new(0);
    let cloud = bucket(true, move |request| {
        let is_last = request.field("partNumber")? == "2";
        (is_last && failures.fetch_add(1, Ordering::SeqCst) < 7).then(|| response(503, ""))
    });
    assert!(put(&*open(&cloud, UNHASHED), 1, vec![1; PART + 1]).await);
}

#[tokio::test(start_paused = true)]
async fn failed_and_cancelled_uploads_are_aborted() {
    let cloud = bucket(true, |_| None);
    let store = open(&cloud, UNHASHED);
    for is_cancelled in [false, true] {
        let (writer, content) = Content::pipe();
        writer.send_chunk(vec![1; PART + 1].into()).await.unwrap();
        let _open = is_cancelled.then_some(writer);
        let wait = Duration::from_secs(1);
        let result = timeout(wait, store.put(snapshot(1), 0, content)).await;
        assert_eq!(
            result.map(|stored| stored.is_err()).ok(),
            (!is_cancelled).then_some(true)
        );
        tokio::time::sleep(wait).await;
        assert_eq!(aborted(&cloud), ["new"]);
        assert_eq!(stored(&*store, 1).await, None);
    }
}

#[tokio::test]
async fn only_old_uploads_of_this_backup_are_aborted() {
    let name = snapshot(7).name();
    let uploads = [
        (format!("app/0009/{name}"), "old/+", 2020),
        (format!("app/0001/{name}"), "recent", 2999),
        (format!("app/0009/nested/0009/{name}"), "nested", 2020),
        ("app/20200101000000_db".to_owned(), "full", 2020),
        ("app/other".to_owned(), "other", 2020),
    ];
    let uploads = uploads.map(|(key, id, year)| {
        format!(
            "<Upload><Key>{key}</Key><UploadId>{id}</UploadId><Initiated>{year}-01-01T00:00:00.000Z\
             </Initiated></Upload>"
        )
    });
    let listing = format!("<List><Bucket>b</Bucket>{}</List>", uploads.concat());
    let cloud = bucket(true, move |request| {
        request
            .field("prefix")
            .map(|_| response(200, listing.clone()))
    });
    assert!(put(&*open(&cloud, UNHASHED), 1, vec![1; PART + 1]).await);
    assert_eq!(aborted(&cloud), ["old/+"]);
    let destination = cloud.destination(&format!("{URL}{UNHASHED}"), &KEYS);
    let backup = FullBackup::new(destination, "db").unwrap();
    backup
        .put("20260101000000_", content(vec![1; PART + 1]).await)
        .await
        .unwrap();
    assert_eq!(aborted(&cloud), ["full"]);

    let denied = bucket(true, |request| {
        request.field("prefix").map(|_| response(403, ""))
    });
    assert!(put(&*open(&denied, UNHASHED), 1, vec![1; PART + 1]).await);
}

#[tokio::test(start_paused = true)]
async fn downloads_outlast_half_a_minute_of_temporary_errors() {
    for (status, seconds, succeeds) in [(503, 29, true), (429, 29, true), (503, 99, false)] {
        let began = Instant::now();
        let cloud = FakeCloud::new(move |_| match began.elapsed().as_secs() < seconds {
            true => response(status, "SlowDown"),
            false => response(200, "text"),
        });
        match open(&cloud, "").note("a").await {
            Ok(text) => assert!(succeeds && text.unwrap() == "text"),
            Err(error) => assert!(
                !succeeds && error.to_string().contains("SlowDown"),
                "{error}"
            ),
        }
        assert!((29..35).contains(&began.elapsed().as_secs()));
    }
    let cloud = FakeCloud::new(|_| response(403, ""));
    assert!(open(&cloud, "").note("a").await.is_err());
    assert_eq!(cloud.take().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_download_that_is_cut_off_again_and_again_is_repeated() {
    let attempts = AtomicUsize::new(0);
    let cloud = FakeCloud::new(move |_| {
        let cut = HttpError::new_boxed(HttpErrorKind::Interrupted, "reset".into());
        let cut = StreamBody::new(stream::iter([Err::<Frame<Bytes>, _>(cut)]));
        match attempts.fetch_add(1, Ordering::SeqCst) < 10 {
            true => response(200, "text").map(|_| HttpResponseBody::new(cut)),
            false => response(200, "text"),
        }
    });
    assert_eq!(open(&cloud, "").note("a").await.unwrap().unwrap(), "text");
}

/// Cloudflare R2 allows one write per key and second.
#[tokio::test(start_paused = true)]
async fn an_upload_is_retried_for_more_than_a_second() {
    for _ in 0..20 {
        let began = Instant::now();
        let cloud = bucket(true, move |_| {
            (began.elapsed().as_millis() <= 1200).then(|| response(429, ""))
        });
        open(&cloud, "")
            .set_note("a", Some("text".into()))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_range_may_have_the_status_200_if_its_header_confirms_it() {
    for (range, expected) in [
        (Some("bytes 2-3/9"), Some("cd")),
        (Some("bytes 0-1/9"), None),
        (None, None),
    ] {
        let cloud = FakeCloud::new(move |_| {
            let mut response = response(200, "cd");
            let header = range.map(|range| (CONTENT_RANGE, range.parse().unwrap()));
            response.headers_mut().extend(header);
            response
        });
        let read = open(&cloud, "").read(snapshot(1), 2..4).await;
        assert_eq!(read.ok(), expected.map(Bytes::from));
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_lags_is_completed_with_the_own_uploads_that_exist() {
    let lost = snapshot(2).name();
    let cloud = bucket(true, move |request| match request.field("list-type") {
        Some(_) => Some(response(200, "<ListBucketResult></ListBucketResult>")),
        None => (request.head.method == "HEAD" && request.line().ends_with(&lost))
            .then(|| response(404, "")),
    });
    let store = open(&cloud, "");
    let listed = async |level| {
        let files = store.list(level).await.unwrap();
        Vec::from_iter(files.iter().map(|file| (file.id, file.bytes)))
    };
    assert!(put(&*store, 1, "kept").await && put(&*store, 2, "lost").await);
    assert_eq!(listed(Level::SNAPSHOTS).await, [(snapshot(1), 4)]);
    assert_eq!(listed(Level::CHANGES).await, []);
    // A restore wouldn't find a file that is never listed.
    tokio::time::advance(Duration::from_secs(61)).await;
    assert_eq!(listed(Level::SNAPSHOTS).await, []);
}

#[tokio::test]
async fn tigris_is_asked_for_consistent_responses() {
    for (host, expected) in [
        ("fly.storage.tigris.dev", "true"),
        ("t3.storage.dev", "true"),
        ("store.test", ""),
    ] {
        let cloud = bucket(true, |_| None);
        let destination = cloud.destination(&format!("s3://b/app?endpoint=https://{host}"), &KEYS);
        destination.open().unwrap().note("a").await.unwrap();
        assert_eq!(cloud.take()[0].header("x-tigris-consistent"), expected);
    }
}
