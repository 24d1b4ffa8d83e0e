//! Backups that are encrypted with age.

use super::*;
use crate::faulty_store::{Call, Fault, faulty};
use bytes::Bytes;
use sqlrep_backup::databases::{Buffers, Need, maintain, resume};
use sqlrep_backup::rotation::{has_old_key, key_uses};
use sqlrep_backup::{
    BackupKey, Compactor, Config, Content, Follower, FullBackup, Monitor, Provenance,
    decrypt_if_encrypted, generate_age_key,
};
use sqlrep_env::{Entropy, Env, SimulatedEntropy};
use std::io::Read;
use std::process::Command;

const CHUNK: usize = 64 << 10;

fn key(text: &str) -> BackupKey {
    BackupKey::parse(text, "").unwrap()
}

fn public_key(identity_file: &str) -> &str {
    let comment = identity_file.lines().next().unwrap();
    comment.strip_prefix("# public key: ").unwrap()
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    SimulatedEntropy::new(1).fill(&mut noise);
    noise
}

async fn content(bytes: &[u8]) -> Content {
    let (to, content) = Content::pipe();
    to.send_chunk(Bytes::copy_from_slice(bytes)).await.unwrap();
    to.end().await;
    content
}

#[track_caller]
fn assert_key_error<T>(result: Result<T, BackupError>, expected: &str) {
    let error = result.err().unwrap();
    let is_expected = error.to_string().contains(expected);
    assert!(
        is_expected && matches!(error, BackupError::Key { .. }),
        "{error}"
    );
}

impl TestBackup {
    /// Continues the backup with other identities.
    async fn use_key(&mut self, text: &str) {
        self.store = key(text).wrap(open_store(self.directory.path()));
        self.writer = Writer::open(self.store.clone()).await.unwrap();
    }

    /// Creates an encrypted backup with a snapshot, a compacted file and three transactions.
    async fn encrypted(text: &str) -> Self {
        let mut backup = Self::new().await;
        backup.use_key(text).await;
        backup.change(4, &[(1, 1)]).await;
        backup.snapshot().await;
        backup.change(4, &[(2, 2)]).await;
        compact(&backup.store, Level(1)).await.unwrap();
        backup.change(5, &[(3, 3)]).await;
        backup
    }

    async fn assert_complete(&self) {
        let (_, restored) = self.restored(Goal::Newest).await.unwrap();
        assert_eq!(&restored, self.states.last().unwrap());
    }
}

#[tokio::test]
async fn every_file_is_encrypted_and_every_state_is_restored() {
    let mut backup = TestBackup::encrypted(&generate_age_key()).await;
    let files = list_files(&*backup.store).await.unwrap();
    assert_eq!(files.len(), 5);
    for file in files {
        let stored = fs::read(backup.path(file.id)).unwrap();
        assert!(stored.starts_with(b"age-encryption.org/v1\n"));
    }
    for txid in 1..=3_u8 {
        let goal = Goal::Before(i64::from(txid) * MINUTE_MS + 1);
        let (_, restored) = backup.restored(goal).await.unwrap();
        assert_eq!(restored, backup.states[usize::from(txid)]);
    }
    let mut follower = Follower::new(backup.store.clone(), backup.directory.path().join("copy"));
    assert_eq!(follower.poll().await.unwrap().unwrap().0.max, Txid(3));
    backup.change(5, &[(4, 4)]).await;
    let (_, pages) = follower.poll().await.unwrap().unwrap();
    assert!(matches!(pages, sqlrep_backup::Pages::Changed { numbers, .. } if numbers == [4]));
}

#[tokio::test]
async fn any_range_of_a_file_can_be_read() {
    let directory = TempDir::new().unwrap();
    let store = key(&generate_age_key()).wrap(open_store(directory.path()));
    for (txid, length) in (1..).zip([1, CHUNK, 2 * CHUNK, 2 * CHUNK + 1, 4 * CHUNK - 1]) {
        let (level, min, max) = (Level::CHANGES, Txid(txid), Txid(txid));
        let (id, bytes) = (FileId { level, min, max }, noise(length));
        assert!(store.put(id, 0, content(&bytes).await).await.unwrap());
        let edges = [
            0,
            CHUNK - 1,
            CHUNK,
            2 * CHUNK,
            length - 1,
            length,
            9 * CHUNK,
        ];
        for (start, count) in edges.into_iter().flat_map(|at| [(at, 2), (at, CHUNK)]) {
            let read = store.read(id, start as u64..(start + count) as u64).await;
            let expected = &bytes[start.min(length)..(start + count).min(length)];
            assert!(read.unwrap() == expected, "{start}+{count} of {length}");
        }
        let listed = store.list(level).await.unwrap().pop().unwrap();
        assert_eq!(store.content_bytes(listed).await.unwrap(), length as u64);
    }
}

#[tokio::test]
async fn an_incomplete_upload_stores_nothing() {
    let directory = TempDir::new().unwrap();
    let store = key(&generate_age_key()).wrap(open_store(directory.path()));
    let (level, min, max) = (Level::CHANGES, Txid(1), Txid(1));
    let (to, content) = Content::pipe();
    to.send_chunk(noise(100).into()).await.unwrap();
    drop(to);
    let put = store.put(FileId { level, min, max }, 0, content).await;
    assert!(put.unwrap_err().to_string().contains("ended before"));
    assert_eq!(list_files(&*store).await.unwrap(), []);
}

#[tokio::test]
async fn a_key_that_does_not_fit_is_neither_damage_nor_an_empty_backup() {
    let (encrypted, other) = (
        TestBackup::encrypted(&generate_age_key()).await,
        generate_age_key(),
    );
    let mut plain = TestBackup::new().await;
    plain.change(2, &[]).await;
    let raw = |backup: &TestBackup| open_store(backup.directory.path());
    for (store, expected) in [
        (raw(&encrypted), "it is encrypted"),
        (key(&other).wrap(raw(&encrypted)), "another key"),
        (key(&other).wrap(raw(&plain)), "isn't encrypted"),
    ] {
        assert_key_error(Provenance::read(&store).await, expected);
        assert_key_error(Writer::resume(store.clone()).await, expected);
        assert_key_error(Monitor::new(store.clone()).check(Txid(1)).await, expected);
        assert_key_error(compact(&store, Level(1)).await, expected);
        let plan = Plan::find(&store, Goal::Newest).await.unwrap();
        let to = plain.directory.path().join("restored.db");
        assert_key_error(restore(store.clone(), plan, to).await, expected);
        assert_key_error(Plan::find(&store, Goal::Before(i64::MAX)).await, expected);
    }
    // Real damage doesn't hide the wrong key.
    let newest = encrypted.store.list(Level::CHANGES).await.unwrap().pop();
    fs::write(encrypted.path(newest.unwrap().id), []).unwrap();
    let resumed = Writer::resume(key(&other).wrap(raw(&encrypted))).await;
    assert_key_error(resumed, "another key");
}

#[tokio::test]
async fn damage_to_an_encrypted_file_is_reported_as_damage() {
    let damages: [fn(&mut Vec<u8>); 5] = [
        Vec::clear,
        |bytes| bytes.truncate(40),
        |bytes| bytes.truncate(bytes.len() - 1),
        |bytes| bytes[0] ^= 1,
        |bytes| *bytes.last_mut().unwrap() ^= 1,
    ];
    for damage in damages {
        let backup = TestBackup::encrypted(&generate_age_key()).await;
        let snapshot = backup.store.list(Level::SNAPSHOTS).await.unwrap()[0].id;
        let mut bytes = fs::read(backup.path(snapshot)).unwrap();
        damage(&mut bytes);
        fs::write(backup.path(snapshot), bytes).unwrap();
        let found = Monitor::new(backup.store.clone()).check(Txid(3)).await;
        assert_eq!(found.unwrap().unwrap().file, Some(snapshot));
    }
}

#[tokio::test]
async fn a_retried_upload_is_recognized_by_its_contents() {
    let directory = TempDir::new().unwrap();
    let (mut lost, mut outage) = (Some(Fault::LostResponse), Some(Fault::Outage));
    let inner = faulty(&open_store(directory.path()), move |call| match call {
        Call::Put(_) => lost.take(),
        Call::Read(_) => outage.take(),
        _ => None,
    });
    let writer = Writer::open(key(&generate_age_key()).wrap(inner)).await;
    let (mut writer, origin) = (writer.unwrap(), Origin::default());
    let mut rival = writer.clone();
    let page = |seed| source(1, &Pages::from([(1, vec![seed; BYTES])]));
    for _ in 0..2 {
        let error = writer.put(page(1), 0, origin).await.unwrap_err();
        assert!(matches!(error, BackupError::Store { .. }), "{error}");
    }
    assert_eq!(writer.put(page(1), 0, origin).await.unwrap(), Txid(1));
    let error = rival.put(page(2), 0, origin).await.unwrap_err();
    assert!(matches!(error, BackupError::Taken { .. }), "{error}");
}

#[tokio::test]
async fn an_old_key_is_needed_only_for_old_files() {
    let (old, new) = (generate_age_key(), generate_age_key());
    let mut backup = TestBackup::encrypted(&old).await;
    backup.use_key(&format!("{new}{old}")).await;
    backup.change(5, &[(1, 9)]).await;
    compact(&backup.store, Level(1)).await.unwrap();
    backup.assert_complete().await;
    backup.use_key(&new).await;
    assert_key_error(backup.restored(Goal::Newest).await, "another key");
    let damage = Monitor::new(backup.store.clone()).check(Txid(1)).await;
    let damage = damage.unwrap().unwrap();
    assert!(damage.file.is_none() && damage.to_string().contains("another key"));
    backup.snapshot().await;
    backup.assert_complete().await;
}

#[tokio::test(start_paused = true)]
async fn a_key_file_is_reloaded_only_if_it_is_whole_and_has_the_key_in_use() {
    let (old, new) = (generate_age_key(), generate_age_key());
    let (directory, both) = (TempDir::new().unwrap(), format!("{new}{old}"));
    let path = directory.path().join("key");
    fs::write(&path, &old).unwrap();
    let watched = BackupKey::watch(&path).unwrap();
    let store = watched.wrap(open_store(directory.path()));
    let keyring = store.keyring().unwrap();
    let encrypts_for = |text: &str| {
        let file = watched.encrypt(Vec::new()).unwrap().finish().unwrap();
        assert!(file.starts_with(b"age-encryption.org/v1\n"));
        decrypt_if_encrypted(&path, &file[..], Some(&key(text))).is_ok()
    };
    let write = async |text: &str| {
        fs::write(&path, text).unwrap();
        tokio::time::advance(Duration::from_secs(1)).await;
    };
    let before = keyring.state();
    keyring.approve(&before);
    for (length, cause) in [
        (0, "no identity"),
        (100, "is invalid"),
        (new.len() + 5, "lacks"),
    ] {
        write(&both[..length]).await;
        assert!(keyring.reload_failure().unwrap().contains(cause), "{cause}");
        assert!(encrypts_for(&old));
    }
    write(&both).await;
    keyring.approve(&before);
    assert!(keyring.reload_failure().is_none() && encrypts_for(&old));
    keyring.approve(&keyring.state());
    assert!(encrypts_for(&new) && !encrypts_for(&old));
    write(&new).await;
    assert_eq!(keyring.state().all, [public_key(&new)]);

    // A machine that catches up after the others have pruned their keys gets no approval.
    let next = generate_age_key();
    write(&format!("{next}{new}")).await;
    assert!(encrypts_for(&new));
    write(&next).await;
    assert!(encrypts_for(&next) && keyring.reload_failure().is_none());
}

#[tokio::test]
async fn a_key_that_no_restore_point_needs_can_be_removed() {
    let (old, new) = (generate_age_key(), generate_age_key());
    let mut backup = TestBackup::encrypted(&old).await;
    backup.use_key(&format!("{new}{old}")).await;
    let store = backup.store.clone();
    let needs = async || {
        let uses = key_uses(&store, Env::real().clock).await.unwrap();
        assert_eq!(uses[1].key.as_deref(), Some(public_key(&old)));
        assert_eq!(has_old_key(&*store).await.unwrap(), uses[1].newest > 0);
        (uses[1].newest > 0, uses[1].earlier > 0)
    };
    backup.change(5, &[(1, 9)]).await;
    assert_eq!(needs().await, (true, true));
    backup.snapshot().await;
    assert_eq!(needs().await, (false, true));
    for file in list_files(&*store).await.unwrap() {
        if file.id.max == Txid(1) {
            store.delete(file.id).await.unwrap();
        }
    }
    assert_eq!(needs().await, (false, false));

    // Levels 0 and 1 still have files of the old key.
    backup.use_key(&new).await;
    backup.change(5, &[(2, 9)]).await;
    assert_eq!(compact(&backup.store, Level(1)).await.unwrap(), 2);
    assert_eq!(compact(&backup.store, Level(2)).await.unwrap(), 1);
    let restored = backup.restored(Goal::Before(4 * MINUTE_MS + 1)).await;
    assert_eq!(restored.unwrap().1, backup.states[4]);
}

#[tokio::test]
async fn a_named_database_gets_a_new_snapshot_when_its_old_key_is_gone() {
    let (old, new) = (generate_age_key(), generate_age_key());
    let both = format!("{new}{old}");
    let mut backup = TestBackup::encrypted(&old).await;
    backup.use_key(&both).await;
    backup.change(5, &[(1, 9)]).await;
    backup.use_key(&new).await;
    let (levels, newest) = (Levels::default(), backup.writer.newest());
    let visit = maintain(&backup.store, &levels, &Buffers::new(0), newest, 0)
        .await
        .unwrap();
    assert!(matches!(visit.need, Need::Repair(_)), "{visit:?}");

    // A restore doesn't need the last changes, but a writer can't continue from them.
    let mut backup = TestBackup::encrypted(&old).await;
    backup.use_key(&both).await;
    backup.snapshot().await;
    let store = key(&new).wrap(open_store(backup.directory.path()));
    let writer = resume(store).await.unwrap();
    assert!(writer.damage().is_some());
    assert_eq!(writer.newest(), backup.writer.newest());
}

#[tokio::test]
async fn a_newest_file_for_another_key_is_reported_to_the_observer() {
    let backup = TestBackup::encrypted(&generate_age_key()).await;
    let store = key(&generate_age_key()).wrap(open_store(backup.directory.path()));
    let (report, reports) = std::sync::mpsc::sync_channel(1);
    let mut compactor = Compactor::new(store, Levels::default())
        .with_observer(move |_, error| report.send(error.map(ToString::to_string)).unwrap());
    let reported = async {
        loop {
            assert!(compactor.poll_damage(backup.writer.newest(), 0).is_none());
            match reports.try_recv() {
                Ok(error) => break error.unwrap(),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    let limit = Duration::from_secs(60);
    let reported = tokio::time::timeout(limit, reported).await.unwrap();
    assert!(reported.contains("another key"), "{reported}");
}

#[tokio::test]
async fn a_single_file_backup_needs_the_same_key_setting() {
    let directory = TempDir::new().unwrap();
    let place = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let plain = FullBackup::new(place, "app.db").unwrap();
    let [ours, other] = [(); 2].map(|()| plain.clone().with_key(Some(&key(&generate_age_key()))));
    let database = [&b"SQLite format 3\0"[..], &noise(2 * CHUNK)].concat();
    ours.check_key().await.unwrap();
    ours.put("", content(&database).await).await.unwrap();
    ours.check_key().await.unwrap();
    assert!(fs::read(ours.fetch().await.unwrap()).unwrap() == database);
    for (backup, expected) in [(&plain, "it is encrypted"), (&other, "another key")] {
        assert_key_error(backup.fetch().await, expected);
        assert_key_error(backup.check_key().await, expected);
    }
    let path = directory.path().join("app.db");
    fs::write(&path, &fs::read(&path).unwrap()[..CHUNK]).unwrap();
    let error = ours.fetch().await.unwrap_err();
    assert!(matches!(error, BackupError::Damaged { .. }), "{error}");
    ours.check_key().await.unwrap();
    plain.put("", content(&database).await).await.unwrap();
    assert_key_error(ours.fetch().await, "isn't encrypted");
    assert_key_error(ours.check_key().await, "isn't encrypted");
}

#[tokio::test]
async fn a_timestamped_upload_needs_the_key_setting_of_the_previous_one() {
    let directory = TempDir::new().unwrap();
    let place = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let plain = FullBackup::new(place, "app.db").unwrap();
    let [ours, other] = [(); 2].map(|()| plain.clone().with_key(Some(&key(&generate_age_key()))));
    let put = async |backup: &FullBackup, prefix| {
        (backup.put_with_timestamp(prefix, content(b"data").await)).await
    };
    for (backup, prefix) in [(&plain, "1_"), (&ours, "2_"), (&ours, "3_")] {
        put(backup, prefix).await.unwrap();
    }
    let record = fs::read(directory.path().join(".app.db.encrypted.json"));
    assert_eq!(record.unwrap(), br#"{"prefix":"3_"}"#);
    assert_key_error(put(&plain, "4_").await, "it is encrypted");
    assert_key_error(put(&other, "4_").await, "another key");
    assert!(!directory.path().join("4_app.db").exists());
    fs::remove_file(directory.path().join("3_app.db")).unwrap();
    put(&other, "4_").await.unwrap();
}

#[tokio::test]
async fn the_age_settings_of_a_configuration_file_apply_to_each_database() {
    let directory = TempDir::new().unwrap();
    let [own, offline, default] = [(); 3].map(|()| generate_age_key());
    let secret = |file: &str| file.lines().last().unwrap().to_owned();
    let text = format!(
        "age: {{identities: [{}]}}
dbs:
  - {{path: /a.db, replica: {{path: {root}/a}}}}
  - dir: /all
    pattern: '*'
    replica: {{path: {root}/all, age: {{identities: [{}], recipients: [{}, {}]}}}}",
        secret(&default),
        secret(&own),
        public_key(&offline),
        public_key(&own),
        root = directory.path().display(),
    );
    let config = Config::parse(&text, &|_| None).unwrap();
    assert!(!format!("{config:?}").contains("AGE-SECRET"));
    for (path, name, reader) in [("/a.db", "a", &default), ("/all/b", "all/b", &offline)] {
        let database = config.find(Path::new(path), &|_| None).unwrap().unwrap();
        let mut writer = Writer::open(database.place.open().unwrap()).await.unwrap();
        let pages = source(1, &Pages::from([(1, vec![1; BYTES])]));
        writer.put(pages, 0, Origin::default()).await.unwrap();
        let store = key(reader).wrap(open_store(&directory.path().join(name)));
        assert_eq!(Writer::open(store).await.unwrap().newest(), Txid(1));
    }
}

#[tokio::test]
async fn an_armored_file_is_not_taken_for_plain_text() {
    let armored = &b"-----BEGIN AGE ENCRYPTED FILE-----\nYWdl"[..];
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("a.age"), armored).unwrap();
    let place = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let backup = FullBackup::new(place, "a.age").unwrap();
    for key in [None, Some(&key(&generate_age_key()))] {
        let backup = backup.clone().with_key(key);
        assert_key_error(backup.fetch().await, "ASCII armor");
        assert_key_error(backup.check_key().await, "ASCII armor");
        let opened = decrypt_if_encrypted(Path::new("a.age"), armored, key);
        assert_key_error(opened.map(drop), "ASCII armor");
    }
}

#[test]
fn unusable_keys_are_rejected_without_being_quoted() {
    let (one, other) = (generate_age_key(), generate_age_key());
    let mistyped = format!("{other}{}X", one.trim_end());
    for (identities, recipients, expected) in [
        ("# nothing", "", "no identity"),
        ("", public_key(&one), "no identity"),
        (&mistyped, "", "identity 2 is invalid"),
        (&one, &other, "recipient 1 is invalid"),
        (&one, public_key(&other), "belongs to a recipient"),
    ] {
        let error = BackupKey::parse(identities, recipients).unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains(expected) && !error.contains("KEY-1"),
            "{error}"
        );
    }
    let error = BackupKey::read(Path::new(&one)).unwrap_err().to_string();
    assert!(
        error.contains("not a key") && !error.contains("KEY-1"),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "needs the commands age and age-keygen"]
async fn the_age_command_converts_a_backup_in_both_directions() {
    let (keys, mut plain) = (TempDir::new().unwrap(), TestBackup::new().await);
    let identity = keys.path().join("key");
    let age = |flag: &str, from: &Path, to: &Path| {
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        let mut age = Command::new("age");
        age.args([flag, "-i"])
            .arg(&identity)
            .arg("-o")
            .args([to, from]);
        assert!(age.status().unwrap().success());
    };
    let generated = Command::new("age-keygen").output().unwrap().stdout;
    for text in [String::from_utf8(generated).unwrap(), generate_age_key()] {
        fs::write(&identity, &text).unwrap();
        let backup = TestBackup::encrypted(&text).await;
        plain.states.clone_from(&backup.states);
        let files = list_files(&*backup.store).await.unwrap();
        for file in &files {
            age("-d", &backup.path(file.id), &plain.path(file.id));
        }
        plain.assert_complete().await;
        for file in &files {
            age("-e", &plain.path(file.id), &backup.path(file.id));
        }
        backup.assert_complete().await;

        let (path, mut read) = (backup.path(files[0].id), Vec::new());
        let (file, key) = (fs::File::open(&path), BackupKey::read(&identity));
        let reader = decrypt_if_encrypted(&path, file.unwrap(), Some(&key.unwrap()));
        reader.unwrap().read_to_end(&mut read).unwrap();
        assert_eq!(read, fs::read(plain.path(files[0].id)).unwrap());
    }
}
