//! The files and the socket of a mount.
#![cfg(target_os = "linux")]

use super::{assert_value, options, startup_error, with_server};
use sqlrep_page_client::{Client, hello};
use sqlrep_pages_wire::{Level, Marker, board};
use sqlrep_server::{Mode, Mount, MountReads, Seed, ServerOptions};
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;

fn mounting(directory: &Path, mount: Mount) -> ServerOptions {
    let mut options = options(directory);
    options.mounts.push(mount);
    options
}

fn permissions(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn mount_in_a_long_path_is_private_and_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let long = directory.path().join("long".repeat(40));
    fs::create_dir(&long).unwrap();
    let (mut mount, opened) = (
        Mount::new(long.join("app.db")),
        fs::File::open(&long).unwrap(),
    );
    let socket = format!("/proc/self/fd/{}/app.db-socket", opened.as_raw_fd());
    let read_marker = || Marker::parse(&fs::read(long.join("app.db")).unwrap()).unwrap();
    mount.reads = MountReads::Local;
    for (rows, mode) in [(0, 0o600), (1, 0o660)] {
        with_server(mounting(directory.path(), mount.clone()), async |_| {
            // The board is created in the background, before the first client is served.
            let stream = UnixStream::connect(&socket).await.unwrap();
            let mut client = Client::connect(stream, hello(1)).await.unwrap();
            let marker = read_marker();
            let files = [&marker.path, &marker.socket, &board::path(&marker.socket)];
            assert_eq!(files.map(|file| permissions(file)), [mode; 3]);
            assert_eq!(
                (marker.level, marker.cache_mib),
                (Level::Local, [64, 5][rows])
            );
            client.begin_writing().await.unwrap();
            let sql = "CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES (1)";
            let change = client.image.execute(sql).unwrap();
            client.commit(&change, rows as u128).await.unwrap();
            client.begin(Level::Local).await.unwrap();
            assert_eq!(
                client.image.integers("SELECT x FROM t").unwrap().len(),
                rows + 1
            );

            let second = mounting(&directory.path().join("other"), mount.clone());
            let error = tokio::task::spawn_blocking(|| startup_error(second)).await;
            assert!(error.unwrap().to_string().contains("already mounted"));
        });
        let mut marker = read_marker();
        assert!(!marker.socket.exists());
        marker.cache_mib = 5;
        fs::write(&marker.path, marker.to_text().unwrap()).unwrap();
        mount.permissions = 0o660;
    }
    assert_eq!(
        fs::read_dir(&long).unwrap().count(),
        3,
        "the marker, the guard and the board"
    );
    assert!(long.join(".app.db-sqlrep").exists());
}

#[test]
fn mount_never_replaces_another_file() {
    for (name, contents, reason) in [
        ("app.db", &b"SQLite format 3\0..."[..], "--init-from"),
        ("app.db", b"", "is not a marker"),
        ("app.db-socket", b"notes", "is not a socket"),
        ("app.db-socket.board", b"notes", "is not a board"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (directory, file) = (directory.path(), directory.path().join(name));
        fs::write(&file, contents).unwrap();
        let error = startup_error(mounting(directory, Mount::new(directory.join("app.db"))));
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(fs::read(&file).unwrap(), contents);
        assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
    }
}

#[test]
fn mount_needs_page_mode_and_an_existing_directory() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let error = startup_error(mounting(directory, Mount::new(directory.join("no/app.db"))));
    assert!(error.to_string().contains("No such file"), "{error}");
    let mut options = mounting(directory, Mount::new(directory.join("app.db")));
    options.node.mode = Some(Mode::Statement);
    assert!(
        startup_error(options)
            .to_string()
            .contains("mode is statement")
    );
    assert_eq!(fs::read_dir(directory).unwrap().count(), 0);
}

fn moving_in(directory: &Path) -> ServerOptions {
    let mut options = mounting(directory, Mount::new(directory.join("app.db")));
    options.seed = Some(Seed::File(directory.join(".").join("app.db")));
    options
}

/// In this journal mode, SQLite doesn't notice that its file has been renamed.
#[test]
fn database_is_not_moved_in_while_an_idle_program_can_write_to_it() {
    let directory = tempfile::tempdir().unwrap();
    let application = rusqlite::Connection::open(directory.path().join("app.db")).unwrap();
    let sql = "PRAGMA journal_mode=MEMORY; CREATE TABLE t (v)";
    application.execute_batch(sql).unwrap();
    let error = startup_error(moving_in(directory.path())).to_string();
    assert!(error.contains("stop the programs that use it"), "{error}");
    application.execute("INSERT INTO t VALUES (7)", []).unwrap();
    drop(application);
    with_server(moving_in(directory.path()), async |server| {
        assert_value(server, 7).await;
    });
}

/// Creates `app.db` and a data directory without a node.
fn prepare_move(directory: &Path) -> PathBuf {
    let path = directory.join("app.db");
    let application = rusqlite::Connection::open(&path).unwrap();
    let sql = "CREATE TABLE t AS SELECT 7 v";
    application.execute_batch(sql).unwrap();
    fs::create_dir(directory.join("data")).unwrap();
    path
}

/// Runs a move, and returns the names that have left `watched`, in order.
fn names_removed_by_move(directory: &Path, watched: &Path) -> Vec<String> {
    use rustix::fs::inotify::{CreateFlags, Reader, WatchFlags, add_watch, init};

    let inotify = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    let removals = WatchFlags::DELETE | WatchFlags::MOVED_FROM;
    add_watch(&inotify, watched, removals).unwrap();
    with_server(moving_in(directory), async |server| {
        assert_value(server, 7).await;
    });
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let (mut events, mut names) = (Reader::new(&inotify, &mut buffer), Vec::new());
    loop {
        match events.next() {
            Err(rustix::io::Errno::WOULDBLOCK) => return names,
            event => names.push(event.unwrap().file_name().unwrap().to_string_lossy().into()),
        }
    }
}

/// A program that connects for each request would create a new database.
#[test]
fn path_is_never_missing_during_a_move() {
    let directory = tempfile::tempdir().unwrap();
    prepare_move(directory.path());
    let removed = names_removed_by_move(directory.path(), directory.path());
    assert!(!removed.iter().any(|name| name == "app.db"), "{removed:?}");
}

/// After the request has ended, a restarted node can't tell whose data the cluster has.
#[test]
fn move_is_final_before_the_request_for_initial_data_ends() {
    let directory = tempfile::tempdir().unwrap();
    prepare_move(directory.path());
    let mut removed = names_removed_by_move(directory.path(), &directory.path().join("data"));
    removed.retain(|name| name == "moving-in" || name == "initial-data");
    assert_eq!(removed, ["moving-in", "initial-data"]);
}

#[test]
fn interrupted_move_continues_and_never_yields_an_empty_database() {
    for has_left_its_path in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (directory, path) = (directory.path(), prepare_move(directory.path()));
        fs::write(directory.join("data/moving-in"), "").unwrap();
        fs::hard_link(&path, directory.join("app.db.before-sqlrep")).unwrap();
        if has_left_its_path {
            fs::remove_file(&path).unwrap();
        }
        let error = startup_error(mounting(directory, Mount::new(&path))).to_string();
        assert!(error.contains("move was interrupted"), "{error}");
        with_server(moving_in(directory), async |server| {
            assert_value(server, 7).await;
        });
    }
}

#[test]
fn interrupted_move_is_noticed_without_its_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, path) = (directory.path(), prepare_move(directory.path()));
    with_server(moving_in(directory), async |_| {});
    // The marker has no cluster until the load has ended.
    let mut marker = Marker::parse(&fs::read(&path).unwrap()).unwrap();
    marker.cluster.clear();
    fs::write(&path, marker.to_text().unwrap()).unwrap();
    fs::remove_dir_all(directory.join("data")).unwrap();

    let error = startup_error(mounting(directory, Mount::new(&path))).to_string();
    assert!(error.contains("move was interrupted"), "{error}");
    with_server(moving_in(directory), async |server| {
        assert_value(server, 7).await;
    });
}

#[test]
fn interrupted_move_remembers_the_wal_mode_that_it_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    prepare_move(directory);
    fs::write(directory.join("data/moving-in"), "wal\n").unwrap();
    with_server(moving_in(directory), async |server| {
        assert_value(server, 7).await;
    });
    assert!(directory.join("app.db-socket.wal-mode").exists());
}

/// A commit to the WAL wouldn't show in the renamed file.
#[test]
fn move_is_undone_if_a_program_without_locks_has_come_before_the_renaming() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, flags) = (directory.path(), rusqlite::OpenFlags::default());
    let path = directory.join("app.db");
    let application = rusqlite::Connection::open_with_flags_and_vfs(&path, flags, "unix-none");
    let application = application.unwrap();
    let sql = "PRAGMA locking_mode=EXCLUSIVE; CREATE TABLE t (v); PRAGMA journal_mode=WAL";
    application.execute_batch(sql).unwrap();
    // This is the state just after the renaming.
    fs::create_dir(directory.join("data")).unwrap();
    fs::write(directory.join("data/moving-in"), "").unwrap();
    fs::rename(&path, directory.join("app.db.before-sqlrep")).unwrap();

    let error = startup_error(moving_in(directory)).to_string();
    assert!(error.contains("stop the programs that use it"), "{error}");
    application.execute("INSERT INTO t VALUES (7)", []).unwrap();
    drop(application);
    with_server(moving_in(directory), async |server| {
        assert_value(server, 7).await;
    });
}

#[test]
fn database_is_moved_in_with_its_wal_once_it_is_no_longer_open() {
    let (running, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (running, killed) = (running.path(), killed.path());
    let application = rusqlite::Connection::open(running.join("app.db")).unwrap();
    let sql = "PRAGMA journal_mode=WAL; CREATE TABLE t (v); INSERT INTO t VALUES (7)";
    application.execute_batch(sql).unwrap();
    let error = startup_error(moving_in(running)).to_string();
    assert!(error.contains("stop the programs that use it"), "{error}");
    assert!(!running.join("app.db.before-sqlrep").exists());

    for name in ["app.db", "app.db-wal"] {
        fs::copy(running.join(name), killed.join(name)).unwrap();
    }
    for start in 0..3 {
        if start == 2 {
            // A leftover record must not bring back the outdated file.
            fs::write(killed.join("data/moving-in"), "").unwrap();
        }
        with_server(moving_in(killed), async |server| {
            assert_value(server, 7).await;
            assert!(Marker::is_marker(&fs::read(killed.join("app.db")).unwrap()));
        });
    }
    let kept = rusqlite::Connection::open(killed.join("app.db.before-sqlrep")).unwrap();
    assert_eq!(
        kept.query_row("SELECT v FROM t", [], |row| row.get(0)),
        Ok(7)
    );

    // After the database has been moved out again, neither file may be replaced or ignored.
    Mount::remove_guard(&killed.join("app.db")).unwrap();
    fs::copy(killed.join("app.db.before-sqlrep"), killed.join("app.db")).unwrap();
    let error = startup_error(moving_in(killed)).to_string();
    assert!(error.contains("already belongs to a cluster"), "{error}");
    fs::remove_dir_all(killed.join("data")).unwrap();
    let error = startup_error(moving_in(killed)).to_string();
    assert!(error.contains("before-sqlrep exists already"), "{error}");

    // SQLite would apply the log of the earlier file to this one.
    let mut earlier = killed.join("app.db.before-sqlrep");
    for suffix in ["-wal", "-journal"] {
        let log = killed.join(format!("app.db.before-sqlrep{suffix}"));
        fs::rename(earlier, &log).unwrap();
        let error = startup_error(moving_in(killed)).to_string();
        assert!(
            error.contains(&format!("{suffix} exists already")),
            "{error}"
        );
        earlier = log;
    }
}
