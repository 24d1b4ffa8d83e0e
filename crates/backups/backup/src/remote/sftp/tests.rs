//! Tests the store against a restrictive SFTP server on loopback. The server has one channel, only
//! AES-CTR and NIST curves, takes the password only at a prompt, can't set times, and by default
//! replaces files when it renames.

use crate::databases::delete_all;
use crate::fake_cloud::{content, lookup, put, snapshot};
use crate::remote::sftp_session::POSIX_RENAME;
use crate::store::Content;
use crate::{Destination, Level, Store};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::keys::{Algorithm, EcdsaCurve, PrivateKey};
use russh::server::{self, Auth, ChannelOpenHandle, Msg, Response, Session};
use russh::{Channel, ChannelId, Preferred, cipher, kex};
use russh_sftp::extensions::HardlinkExtension;
use russh_sftp::protocol::{
    Attrs, Data, File, FileAttributes, Handle, Name, OpenFlags, Packet, SftpHandle, Status,
    StatusCode, Version,
};
use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

/// How a server renames a file whose target exists.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rename {
    Replaces,
    Fails,
    /// Fails, but OpenSSH's extension replaces the target.
    HasExtension,
}

/// Serves the files below `root`. The login directory is `/home`, and a handle is a path.
#[derive(Clone)]
struct Files {
    root: PathBuf,
    socket: Option<Arc<std::net::TcpStream>>,
    unread: Vec<File>,
    rename: Rename,
    /// The number of changes before an outage, in which no change takes effect.
    changes_left: Arc<AtomicUsize>,
    faults: Arc<Faults>,
}

#[derive(Default)]
struct Faults {
    /// The number of further reads, of a file or a directory, that lose their connection.
    lost_reads: AtomicUsize,
    /// The number of further new files whose directory is removed just before.
    removed_directories: AtomicUsize,
}

/// Decrements a counter, and returns false if it is zero.
fn take_one(counter: &AtomicUsize) -> bool {
    (counter.try_update(SeqCst, SeqCst, |left| left.checked_sub(1))).is_ok()
}

impl Files {
    async fn count_read(&self) {
        if take_one(&self.faults.lost_reads) {
            let socket = self.socket.as_ref().unwrap();
            socket.shutdown(Shutdown::Both).unwrap();
            std::future::pending::<()>().await;
        }
    }

    fn count_change(&self) -> Result<(), StatusCode> {
        let left = self.changes_left.load(SeqCst).checked_sub(1);
        self.changes_left
            .store(left.ok_or(StatusCode::Failure)?, SeqCst);
        Ok(())
    }

    fn resolve(&self, path: &str) -> PathBuf {
        match path.strip_prefix('/') {
            Some(path) => self.root.join(path),
            None => self.root.join("home").join(path),
        }
    }

    fn seek(&self, handle: &SftpHandle, offset: u64) -> Result<fs::File, StatusCode> {
        let path = str::from_utf8(handle.as_bytes()).unwrap();
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.resolve(path));
        let mut file = file.map_err(to_code)?;
        file.seek(SeekFrom::Start(offset)).unwrap();
        Ok(file)
    }
}

fn to_code(error: io::Error) -> StatusCode {
    match error.kind() {
        io::ErrorKind::NotFound => StatusCode::NoSuchFile,
        _ => StatusCode::Failure,
    }
}

fn done(id: u32, result: io::Result<()>) -> Result<Status, StatusCode> {
    result.map_err(to_code).map(|()| Status {
        id,
        status_code: StatusCode::Ok,
        error_message: String::new(),
        language_tag: String::new(),
    })
}

impl russh_sftp::server::Handler for Files {
    type Error = StatusCode;

    fn unimplemented(&self) -> StatusCode {
        StatusCode::OpUnsupported
    }

    async fn init(&mut self, _: u32, _: HashMap<String, String>) -> Result<Version, StatusCode> {
        let mut version = Version::new();
        if self.rename == Rename::HasExtension {
            version.extensions.insert(POSIX_RENAME.into(), "1".into());
        }
        Ok(version)
    }

    async fn extended(
        &mut self,
        id: u32,
        name: String,
        data: Vec<u8>,
    ) -> Result<Packet, StatusCode> {
        assert_eq!(name, POSIX_RENAME);
        self.count_change()?;
        let paths: HardlinkExtension = russh_sftp::de::from_bytes(&mut data.into()).unwrap();
        let renamed = fs::rename(self.resolve(&paths.oldpath), self.resolve(&paths.newpath));
        done(id, renamed).map(Packet::Status)
    }

    async fn open(
        &mut self,
        id: u32,
        handle: String,
        flags: OpenFlags,
        _: FileAttributes,
    ) -> Result<Handle, StatusCode> {
        if flags.contains(OpenFlags::CREATE) {
            self.count_change()?;
            if take_one(&self.faults.removed_directories) {
                fs::remove_dir(self.resolve(&handle).parent().unwrap()).unwrap();
            }
            fs::write(self.resolve(&handle), "").map_err(to_code)?;
        }
        let handle = handle.into();
        self.seek(&handle, 0).map(|_| Handle { id, handle })
    }

    async fn close(&mut self, id: u32, _: SftpHandle) -> Result<Status, StatusCode> {
        done(id, Ok(()))
    }

    async fn read(
        &mut self,
        id: u32,
        handle: SftpHandle,
        offset: u64,
        length: u32,
    ) -> Result<Data, StatusCode> {
        self.count_read().await;
        let (file, mut data) = (self.seek(&handle, offset)?, Vec::new());
        match file
            .take(length.min(30_000).into())
            .read_to_end(&mut data)
            .unwrap()
        {
            0 => Err(StatusCode::Eof),
            _ => Ok(Data { id, data }),
        }
    }

    async fn write(
        &mut self,
        id: u32,
        handle: SftpHandle,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<Status, StatusCode> {
        self.count_change()?;
        done(id, self.seek(&handle, offset)?.write_all(&data))
    }

    async fn opendir(&mut self, id: u32, handle: String) -> Result<Handle, StatusCode> {
        self.count_read().await;
        for entry in fs::read_dir(self.resolve(&handle)).map_err(to_code)? {
            let entry = entry.unwrap();
            let attributes = (&entry.metadata().unwrap()).into();
            self.unread
                .push(File::new(entry.file_name().to_str().unwrap(), attributes));
        }
        let handle = handle.into();
        Ok(Handle { id, handle })
    }

    async fn readdir(&mut self, id: u32, _: SftpHandle) -> Result<Name, StatusCode> {
        let files = vec![self.unread.pop().ok_or(StatusCode::Eof)?];
        Ok(Name { id, files })
    }

    async fn remove(&mut self, id: u32, path: String) -> Result<Status, StatusCode> {
        self.count_change()?;
        done(id, fs::remove_file(self.resolve(&path)))
    }

    async fn mkdir(
        &mut self,
        id: u32,
        path: String,
        _: FileAttributes,
    ) -> Result<Status, StatusCode> {
        done(id, fs::create_dir(self.resolve(&path)))
    }

    async fn rmdir(&mut self, id: u32, path: String) -> Result<Status, StatusCode> {
        done(id, fs::remove_dir(self.resolve(&path)))
    }

    async fn stat(&mut self, id: u32, path: String) -> Result<Attrs, StatusCode> {
        let attrs = (&fs::metadata(self.resolve(&path)).map_err(to_code)?).into();
        Ok(Attrs { id, attrs })
    }

    async fn rename(&mut self, id: u32, from: String, to: String) -> Result<Status, StatusCode> {
        if self.rename != Rename::Replaces && self.resolve(&to).exists() {
            return Err(StatusCode::Failure);
        }
        self.count_change()?;
        done(id, fs::rename(self.resolve(&from), self.resolve(&to)))
    }
}

/// One SSH connection. Its files are taken by the first channel.
struct Connection(Option<Files>);

impl server::Handler for Connection {
    type Error = russh::Error;

    async fn auth_keyboard_interactive<'a>(
        &'a mut self,
        _: &str,
        _: &str,
        response: Option<Response<'a>>,
    ) -> Result<Auth, russh::Error> {
        Ok(match response.and_then(|mut answers| answers.next()) {
            Some(password) if password == "hush" => Auth::Accept,
            Some(_) => Auth::reject(),
            None => Auth::Partial {
                name: "".into(),
                instructions: "".into(),
                prompts: vec![("Password:".into(), false)].into(),
            },
        })
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), russh::Error> {
        let files = self.0.take().ok_or(russh::Error::Disconnect)?;
        reply.accept().await;
        russh_sftp::server::run(channel.into_stream(), files).await;
        Ok(())
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        session: &mut Session,
    ) -> Result<(), russh::Error> {
        session.channel_success(channel)
    }
}

struct Server {
    root: TempDir,
    port: u16,
    /// The public ECDSA key. The server prefers its Ed25519 key.
    host_key: String,
    changes_left: Arc<AtomicUsize>,
    faults: Arc<Faults>,
}

impl Server {
    async fn start() -> Self {
        Self::start_with(Rename::Replaces).await
    }

    async fn start_with(rename: Rename) -> Self {
        let root = TempDir::new().unwrap();
        fs::create_dir_all(root.path().join("home/.ssh")).unwrap();
        let curve = EcdsaCurve::NistP256;
        let ecdsa = PrivateKey::random(
            &mut russh::keys::key::safe_rng(),
            Algorithm::Ecdsa { curve },
        )
        .unwrap();
        let host_key = ecdsa.public_key().to_openssh().unwrap();
        let mut config = server::Config::default();
        config.keys = vec![Ed25519Keypair::from_seed(&[1; 32]).into(), ecdsa];
        config.auth_rejection_time = Duration::ZERO;
        config.preferred = Preferred {
            cipher: vec![cipher::AES_256_CTR].into(),
            kex: vec![kex::ECDH_SHA2_NISTP256].into(),
            ..Preferred::DEFAULT
        };
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let changes_left = Arc::new(AtomicUsize::new(usize::MAX));
        let faults = Arc::new(Faults::default());
        let files = Files {
            root: root.path().to_owned(),
            socket: None,
            faults: faults.clone(),
            unread: Vec::new(),
            rename,
            changes_left: changes_left.clone(),
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let socket = stream.as_fd().try_clone_to_owned().unwrap();
                let connection = Connection(Some(Files {
                    socket: Some(Arc::new(socket.into())),
                    ..files.clone()
                }));
                tokio::spawn(
                    server::run_stream(config.clone(), stream, connection)
                        .await
                        .unwrap(),
                );
            }
        });
        Self {
            root,
            port,
            host_key,
            changes_left,
            faults,
        }
    }

    fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root.path().join(path)
    }

    fn files_in(&self, directory: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(directory)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    /// Opens the store at `path`. `changes` replace or add settings.
    fn open(&self, path: &str, changes: &[(&str, &str)]) -> Arc<dyn Store> {
        let host = format!("127.0.0.1:{}", self.port);
        let settings = [
            ("type", "sftp"),
            ("host", &host),
            ("user", "ann"),
            ("password", "hush"),
            ("host-key", &self.host_key),
            ("path", path),
        ];
        let settings = settings.iter().chain(changes);
        let settings: Vec<_> = settings
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        let home = self.path("home");
        let variables = [("HOME", home.to_str().unwrap())];
        Destination::from_settings(&settings, &lookup(&variables))
            .unwrap()
            .open()
            .unwrap()
    }
}

#[tokio::test]
async fn files_are_stored_below_the_login_directory_and_never_replaced() {
    let server = Server::start().await;
    let bytes: Vec<u8> = (0..=250).cycle().take(600_000).collect();
    for (txid, concurrent) in [(1, "true"), (2, "false")] {
        let store = server.open("backups/app", &[("concurrent-writes", concurrent)]);
        assert!(put(&*store, txid, bytes.clone()).await);
        assert!(!put(&*store, txid, "other").await);
        assert!(store.read(snapshot(txid), 7..700_000).await.unwrap() == bytes[7..]);
        store
            .set_note("lock.json", Some("{}".into()))
            .await
            .unwrap();
        assert_eq!(store.note("lock.json").await.unwrap().unwrap(), "{}");
        store.set_note("lock.json", None).await.unwrap();
        assert_eq!(store.note("lock.json").await.unwrap(), None);
    }
    assert_eq!(
        fs::read_dir(server.path("home/backups/app/ltx/9"))
            .unwrap()
            .count(),
        2
    );
    let absolute = server.open("/home/backups/app", &[]);
    absolute.delete(snapshot(1)).await.unwrap();
    let files = absolute.list(Level::SNAPSHOTS).await.unwrap();
    assert_eq!(
        (files.len(), files[0].id, files[0].bytes),
        (1, snapshot(2), 600_000)
    );
    let mistaken = server
        .open("/backups/app", &[])
        .find_unsupported()
        .await
        .unwrap();
    assert!(mistaken.unwrap().contains("login directory"));
}

#[tokio::test]
async fn a_backup_that_an_earlier_release_put_below_the_root_is_continued() {
    let server = Server::start().await;
    assert!(put(&*server.open("/srv/app", &[]), 1, "old").await);
    let temporary = |txid| server.path(format!("srv/app/ltx/9/{}.7.tmp", snapshot(txid).name()));
    fs::write(temporary(5), "in progress").unwrap();
    let [note, foreign] =
        ["srv/app/lock.json.7.sqlrep.tmp", "srv/app/other.7.tmp"].map(|path| server.path(path));
    for path in [&temporary(6), &note, &foreign] {
        let old = std::time::UNIX_EPOCH + Duration::from_secs(1);
        fs::File::create(path).unwrap().set_modified(old).unwrap();
    }
    let store = server.open("srv/app", &[]);
    assert!(put(&*store, 2, "new").await);
    assert_eq!(store.list(Level::SNAPSHOTS).await.unwrap().len(), 2);
    assert!(temporary(5).exists() && !temporary(6).exists());
    assert!(foreign.exists() && !note.exists());
}

#[tokio::test]
async fn a_late_write_of_an_abandoned_upload_misses_the_file_of_its_retry() {
    let server = Server::start().await;
    let store = server.open("/app", &[]);
    let (_stalled, content) = Content::pipe();
    let created = async {
        loop {
            match server.files_in("app/ltx/9").pop() {
                Some(path) => break path,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let temporary = tokio::select! {
        stored = store.put(snapshot(1), 0, content) => panic!("the upload ended: {stored:?}"),
        path = tokio::time::timeout(Duration::from_secs(60), created) => path.unwrap(),
    };
    // The server's process for a lost connection keeps the file open.
    let mut abandoned = OpenOptions::new().write(true).open(temporary).unwrap();
    assert!(put(&*store, 1, "retry").await);
    abandoned.write_all(b"late").unwrap();
    assert_eq!(store.read(snapshot(1), 0..99).await.unwrap(), "retry");
    assert_eq!(server.files_in("app/ltx/9").len(), 1);
}

#[tokio::test]
async fn an_outage_leaves_the_old_or_the_new_text_of_a_note() {
    for rename in [Rename::Replaces, Rename::Fails, Rename::HasExtension] {
        let server = Server::start_with(rename).await;
        let store = server.open("/app", &[]);
        let set = async |text: &'static str| store.set_note("note", Some(text.into())).await;
        for changes in 0.. {
            set("old").await.unwrap();
            server.changes_left.store(changes, SeqCst);
            let is_complete = set("new").await.is_ok();
            server.changes_left.store(usize::MAX, SeqCst);
            let text = store.note("note").await.unwrap().unwrap();
            assert!(
                text == "new" || (text == "old" && !is_complete),
                "{rename:?}, {changes}: {text:?}"
            );
            store.set_note("note", None).await.unwrap();
            assert_eq!(store.note("note").await.unwrap(), None);
            if is_complete {
                // The file is created, written and renamed.
                assert_eq!(changes == 3, rename != Rename::Fails, "{rename:?}");
                break;
            }
        }
    }
}

#[tokio::test]
async fn the_host_key_and_the_password_are_verified() {
    let server = Server::start().await;
    let list = async |changes: &[(&str, &str)]| {
        let files = server.open("app", changes).list(Level::CHANGES).await;
        files.map_err(|error| error.to_string())
    };
    assert!(
        list(&[("password", "wrong")])
            .await
            .unwrap_err()
            .contains("authentication failed")
    );
    let other = PrivateKey::from(Ed25519Keypair::from_seed(&[2; 32]));
    let other = other.public_key().to_openssh().unwrap();
    assert!(
        list(&[("host-key", &other)])
            .await
            .unwrap_err()
            .contains("doesn't match")
    );
    assert!(
        list(&[("host-key", "")])
            .await
            .unwrap_err()
            .contains("known_hosts")
    );
    let line = format!("[127.0.0.1]:{} {}\n", server.port, server.host_key);
    fs::write(server.path("home/.ssh/known_hosts"), &line).unwrap();
    assert_eq!(list(&[("host-key", "")]).await, Ok(Vec::new()));
    assert_eq!(list(&[("host-key", &line)]).await, Ok(Vec::new()));

    let (host, salt) = (format!("[127.0.0.1]:{}", server.port), [7; 20]);
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &salt);
    let hash = BASE64_STANDARD.encode(hmac::sign(&key, host.as_bytes()));
    let hashed = format!("|1|{}|{hash}", BASE64_STANDARD.encode(salt));
    fs::write(
        server.path("home/.ssh/known_hosts"),
        line.replace(&host, &hashed),
    )
    .unwrap();
    assert_eq!(list(&[("host-key", "")]).await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_fails_as_soon_as_its_connection_is_lost() {
    let server = Server::start().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (host, port) = (proxy.local_addr().unwrap().to_string(), server.port);
    tokio::spawn(async move {
        for limit in (20_000..).step_by(15_000) {
            let (mut client, _) = proxy.accept().await.unwrap();
            let mut upstream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let ((requests, mut to_client), (mut responses, mut to_server)) =
                (client.split(), upstream.split());
            let mut requests = tokio::io::AsyncReadExt::take(requests, limit);
            tokio::select! {
                _ = tokio::io::copy(&mut requests, &mut to_server) => {}
                _ = tokio::io::copy(&mut responses, &mut to_client) => {}
            }
        }
    });
    let store = server.open("app", &[("host", &host)]);
    for _ in 0..6 {
        let upload = store.put(snapshot(1), 0, content(vec![1; 1 << 20]).await);
        let stored = tokio::time::timeout(Duration::from_secs(30), upload).await;
        assert!(stored.unwrap().is_err());
    }
}

#[tokio::test]
async fn downloads_and_listings_outlast_lost_connections() {
    let server = Server::start().await;
    let store = server.open("/app", &[]);
    assert!(put(&*store, 1, "first").await);
    let both = async {
        server.faults.lost_reads.store(2, SeqCst);
        assert_eq!(store.read(snapshot(1), 1..5).await.unwrap(), "irst");
        server.faults.lost_reads.store(2, SeqCst);
        assert_eq!(store.list(Level::SNAPSHOTS).await.unwrap().len(), 1);
        // A response of the server is final.
        assert!(store.read(snapshot(2), 0..1).await.is_err());
    };
    let limit = Duration::from_secs(25);
    tokio::time::timeout(limit, both).await.unwrap();
}

#[tokio::test]
async fn a_deleted_backup_leaves_only_the_files_of_others() {
    let server = Server::start().await;
    let root = server.open("/app", &[]);
    for name in ["a", "b"] {
        let store = root.below(&format!("dbs/{name}")).unwrap();
        assert!(put(&*store, 1, "first").await);
        let lost = store.set_note("sqlrep-lost", Some("[1,2]".into()));
        lost.await.unwrap();
    }
    let abandoned = format!("app/dbs/a/ltx/9/{}.7.tmp", snapshot(2).name());
    for path in [&abandoned, "app/dbs/a/x.7.sqlrep.tmp", "app/dbs/b/other"] {
        fs::write(server.path(path), "").unwrap();
    }
    for path in ["dbs/a", "dbs/a", "dbs/b"] {
        delete_all(&*root.below(path).unwrap()).await.unwrap();
    }
    assert_eq!(server.files_in("app/dbs"), [server.path("app/dbs/b")]);
    let other = server.path("app/dbs/b/other");
    assert_eq!(server.files_in("app/dbs/b"), [other]);
}

#[tokio::test]
async fn an_upload_creates_its_directory_again_if_that_is_removed_meanwhile() {
    let server = Server::start().await;
    let store = server.open("/app", &[]);
    server.faults.removed_directories.store(1, SeqCst);
    store.set_note("a", Some("text".into())).await.unwrap();
    server.faults.removed_directories.store(1, SeqCst);
    assert!(put(&*store, 1, "first").await);
}
