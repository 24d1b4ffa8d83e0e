//! `--mount-dir`: the files that stay behind after an import.

use super::application::Application;
use super::directory::{READ, directory, shell, spawn, start};
use super::imports::{create, originals, wait_for_problem};
use super::named::db;
use crate::harness::waiting::{now, until};
use rusqlite::{Connection, OpenFlags};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Restarts the node so that it is as limited as a user other than root.
#[cfg(target_os = "linux")]
fn restart_without(capabilities: &str, cluster: &mut crate::harness::cluster::Cluster) {
    let mut flags = cluster.bootstrap_flags();
    flags.push(format!("--mount-dir={}", directory(cluster, 0).display()));
    let node = &mut cluster.nodes[0];
    node.kill();
    node.spawn_as(crate::harness::command::without(
        capabilities,
        node.command(&flags),
    ));
    cluster.wait_until_ready();
}

/// Imports a copy of `seed` as the database `a`, and returns its original.
fn import_copy(seed: &Path, directory: &Path, application: &Application) -> PathBuf {
    let before = originals(directory, "a");
    fs::copy(seed, directory.join("a")).unwrap();
    drop(application.open(directory.join("a")));
    let mut after = originals(directory, "a").into_iter();
    after.find(|file| !before.contains(file)).unwrap()
}

#[test]
fn an_original_that_changes_after_its_import_is_reported_and_never_deleted() {
    let (mut cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let [early, late, unchanged] = ["early", "late", "unchanged"].map(|name| {
        drop(create(
            &directory.join(name),
            "PRAGMA journal_mode = WAL",
            "imported",
        ));
        drop(application.open(directory.join(name)));
        originals(&directory, name).remove(0)
    });
    let change = |path: &Path| {
        let sqlite = Connection::open_with_flags_and_vfs(path, OpenFlags::default(), "unix");
        let sqlite = sqlite.unwrap();
        sqlite.execute_batch("DELETE FROM t").unwrap();
        sqlite
    };
    // Its change stays in the -wal file.
    let writer = change(&early);
    assert!(shell(
        &directory,
        "mv late renamed && rm renamed early unchanged"
    ));
    for name in ["early", "unchanged"] {
        db(&cluster, 0, &["purge", name]);
    }
    until("the unchanged original is deleted", || {
        (!unchanged.exists()).then_some(())
    });
    assert_eq!([early.exists(), late.exists()], [true; 2]);
    wait_for_problem(&cluster, Some(".early."));

    db(&cluster, 0, &["undelete", "renamed"]);
    cluster.nodes[0].kill();
    drop((writer, change(&late)));
    fs::remove_file(early).unwrap();
    spawn(&mut cluster, 0);
    wait_for_problem(&cluster, Some("renamed"));
    fs::remove_file(late).unwrap();
    wait_for_problem(&cluster, None);
}

#[test]
fn a_write_through_a_mapping_of_an_original_is_reported() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    drop(create(&directory.join("a"), "", "early"));
    let script = r#"python3 -c 'if True:
        import mmap, os, sqlite3, time
        file = mmap.mmap(os.open("a", os.O_RDWR), 0)
        file[-1] = 48
        time.sleep(0.1)
        sqlite3.connect("a")
        file[-1] = 49'"#;
    assert!(shell(&directory, script));
    wait_for_problem(&cluster, Some("written to after its import"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_write_to_an_empty_file_that_a_placeholder_has_replaced_is_reported() {
    use std::os::unix::fs::PermissionsExt;

    let mut cluster = start(1);
    let directory = directory(&cluster, 0);
    // The node can't write to these files, and forgets that a program has opened them.
    let [idle, _] = ["a", "unchanged"].map(|name| {
        let path = directory.join(name);
        let sqlite = Connection::open_with_flags_and_vfs(&path, OpenFlags::default(), "unix");
        fs::set_permissions(path, fs::Permissions::from_mode(0o444)).unwrap();
        sqlite.unwrap()
    });
    restart_without("-dac_override", &mut cluster);
    for name in ["a", "unchanged"] {
        drop(Application::python().open(directory.join("new")));
        assert!(shell(&directory, &format!("mv -f new {name}")));
    }
    assert!(shell(
        &directory,
        "mv a b && touch a && chmod 444 a && mv -f b a"
    ));
    let late = "PRAGMA journal_mode = MEMORY; CREATE TABLE late (v)";
    idle.execute_batch(late).unwrap();
    assert_eq!(originals(&directory, "a").len(), 2);
    wait_for_problem(&cluster, Some(".a."));
    for command in ["delete", "purge"] {
        db(&cluster, 0, &[command, "unchanged"]);
    }
    until("the empty file is deleted", || {
        originals(&directory, "unchanged").is_empty().then_some(())
    });
}

#[test]
fn a_transaction_on_an_empty_file_is_reported_although_its_database_is_renamed() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    for vfs in ["unix", "unix-none"] {
        let (path, flags) = (directory.join(vfs), OpenFlags::default());
        let local = Connection::open_with_flags_and_vfs(path, flags, vfs).unwrap();
        let begin = "PRAGMA journal_mode = MEMORY; BEGIN; CREATE TABLE late (v)";
        local.execute_batch(begin).unwrap();
        drop(Application::python().open(directory.join("new")));
        assert!(shell(&directory, &format!("mv new {vfs} && mv {vfs} b")));
        local.execute_batch("COMMIT").unwrap();
        assert_eq!(originals(&directory, vfs).len(), 1);
        wait_for_problem(&cluster, Some(&format!(".{vfs}.")));
    }
}

#[test]
fn an_empty_file_leaves_its_other_hard_links_empty() {
    let cluster = start(1);
    let directory = directory(&cluster, 0);
    let outside = directory.with_extension("empty");
    fs::write(&outside, "").unwrap();
    for name in ["a", "b"] {
        fs::hard_link(&outside, directory.join(name)).unwrap();
        drop(Application::python().open(directory.join(name)));
        assert_eq!(fs::read(&outside).unwrap(), b"");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_later_import_does_not_delete_an_original_that_is_open() {
    let (mut cluster, application) = (start(1), Application::python());
    restart_without("-lease", &mut cluster);
    let directory = directory(&cluster, 0);
    let seed = directory.with_extension("seed");
    drop(create(&seed, "", "imported"));
    let import = || import_copy(&seed, &directory, &application);
    let open = [false, true, true].map(|is_hidden| {
        let path = import();
        if is_hidden && crate::harness::command::is_root() {
            std::os::unix::fs::chown(&path, Some(65534), None).unwrap();
        }
        (fs::File::options().write(true).open(&path).unwrap(), path)
    });
    let [closed, newest] = [import(), import()];
    until("the unused original is deleted", || {
        (!closed.exists()).then_some(())
    });
    // The check that deletes this one begins after that check has ended.
    import();
    until("the next one is deleted", || {
        (!newest.exists()).then_some(())
    });
    assert_eq!(open.map(|(_, path)| path.exists()), [true; 3]);
}

#[test]
fn a_later_import_does_not_delete_an_original_with_other_contents() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    let [first, second] = ["first", "second"].map(|text| {
        let seed = directory.with_extension(text);
        drop(create(&seed, "", text));
        seed
    });
    let only_copy = import_copy(&first, &directory, &application);
    let (file, address) = (second.to_str().unwrap(), &cluster.nodes[0].client.http);
    let load =
        crate::harness::command::sqlrep(&["load", "--database=a", "--addr", address, file], "");
    assert_eq!(load.code, Some(0), "{load:?}");
    let mut newest = import_copy(&second, &directory, &application);
    // The second deletion shows that a whole check has seen both contents.
    for _ in 0..2 {
        let older = std::mem::replace(&mut newest, import_copy(&second, &directory, &application));
        until("the equal original is deleted", || {
            (!older.exists()).then_some(())
        });
    }
    assert!(only_copy.exists());
}

#[test]
fn an_original_is_deleted_after_an_immediate_purge() {
    let (cluster, application) = (start(1), Application::python());
    let directory = directory(&cluster, 0);
    drop(create(&directory.join("a"), "", "imported"));
    drop(application.open(directory.join("a")));
    for command in ["delete", "purge"] {
        db(&cluster, 0, &[command, "a"]);
    }
    until("the original is deleted", || {
        originals(&directory, "a").is_empty().then_some(())
    });
}

#[test]
fn an_original_is_reported_and_kept_if_the_cluster_returns_to_a_time_before_its_import() {
    let (mut cluster, application) = (start(1), Application::python());
    let (directory, data) = (directory(&cluster, 0), cluster.nodes[0].directory.clone());
    db(&cluster, 0, &["create", "empty"]);
    drop(application.open(directory.join("reserved")));
    assert!(shell(&directory, "rm reserved && echo text > reserved"));
    wait_for_problem(&cluster, Some("reserved"));
    until("the name is reserved", || {
        let (status, _) = cluster.nodes[0].get("/v1/namespaces/reserved")?;
        (status == 200).then_some(())
    });
    cluster.nodes[0].kill();
    assert!(shell(&data, r#"cp -a "$PWD" "$PWD.earlier""#));
    for name in ["reserved", "empty"] {
        fs::remove_file(directory.join(name)).unwrap();
    }
    let names = ["reserved", "unknown", "empty"];
    for name in names {
        drop(create(&directory.join(name), "", "last copy"));
    }
    spawn(&mut cluster, 0);
    for name in names {
        drop(application.open(directory.join(name)));
    }
    cluster.nodes[0].kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(data.with_added_extension("earlier"), &data).unwrap();
    spawn(&mut cluster, 0);
    cluster.wait_until_ready();

    db(&cluster, 0, &["delete", "reserved"]);
    for name in names {
        wait_for_problem(&cluster, Some(&format!(".{name}.")));
    }
    for name in names {
        until("the placeholder is gone", || {
            (name == "empty" || !directory.join(name).exists()).then_some(())
        });
        fs::rename(&originals(&directory, name)[0], directory.join(name)).unwrap();
        let database = application.open(directory.join(name));
        assert_eq!(database.run(READ), "last copy");
    }
    wait_for_problem(&cluster, None);
}

/// A node that is killed at the end of an import leaves such a file.
#[test]
fn a_file_from_before_the_deletion_of_its_database_does_not_bring_that_back() {
    let (mut cluster, application) = (start(3), Application::python());
    let [own, other] = [0, 1].map(|node| directory(&cluster, node));
    cluster.nodes[0].kill();
    drop(create(&own.join("a"), "", "deleted"));
    let later = now().after(Duration::from_millis(500));
    application.open(other.join("a")).run("CREATE TABLE t (v)");
    until("the file is older", || (now() >= later).then_some(()));
    assert!(shell(&other, "rm a"));
    spawn(&mut cluster, 0);
    let is_imported = until("the node has looked at the file", || {
        let is_imported = !originals(&own, "a").is_empty();
        let problems = cluster.nodes[0].get("/v1/problems")?.1;
        (is_imported || problems.contains("older than")).then_some(is_imported)
    });
    assert!(!is_imported);
    // A reservation would outlast a purge, and the next start would import the file into it.
    assert_eq!(cluster.nodes[0].get("/v1/namespaces/a").unwrap().0, 404);
    assert_eq!(application.open(own.join("a")).run(READ), "deleted");
}
