//! Files and directories that must not appear on the local disk.

use super::*;

#[tokio::test]
async fn a_restore_deletes_only_the_files_of_interrupted_restores() {
    let mut backup = TestBackup::new().await;
    backup.change(1, &[]).await;
    let directory = TempDir::new().unwrap();
    let begin = async |name: &str| {
        let plan = Plan::find(&backup.store, Goal::Newest).await.unwrap();
        restore(backup.store.clone(), plan, directory.path().join(name))
            .await
            .unwrap()
    };
    let running = begin("app.db").await;
    let abandoned = begin("other.db").await.path().to_owned();
    let wal = abandoned.with_extension("tmp-wal");
    let unrelated = directory.path().join("app.db.backup.tmp");
    for path in [&abandoned, &wal, &unrelated] {
        fs::write(path, "pages").unwrap();
    }
    drop(begin("app.db").await);
    assert!(!abandoned.exists() && !wal.exists() && unrelated.exists());
    running.persist(false).unwrap();

    let upload = backup
        .directory
        .path()
        .join("ltx/0")
        .join(abandoned.file_name().unwrap());
    fs::write(&upload, "pages").unwrap();
    backup.writer = Writer::open(open_store(backup.directory.path()))
        .await
        .unwrap();
    backup.change(1, &[(1, 2)]).await;
    assert!(!upload.exists());
}

#[test]
fn a_mistyped_url_is_not_a_directory() {
    for text in [
        "s3:/bucket",
        "S3:bucket",
        "s3//bucket",
        "s3;//bucket",
        "gs:\\\\bucket",
        "file:/backup",
        "oss:/bucket",
        " s3://bucket",
        "'s3://bucket'",
        "://bucket",
        "s3+http://bucket",
    ] {
        let yaml = |key| format!("dbs:\n- path: /a.db\n  replica:\n    {key}: {text:?}\n");
        for error in [
            Destination::parse(text, &|_| None).err(),
            Destination::from_settings(&[("path", text.to_owned())], &|_| None).err(),
            sqlrep_backup::Config::parse(&yaml("path"), &|_| None).err(),
        ] {
            let error = error.expect(text).to_string();
            assert!(error.contains("URL"), "{error}");
        }
    }
    for text in [
        "s3",
        "s3/app",
        "./s3:/app",
        "/mnt/s3:/app",
        "backup-12:30/app",
        "a//b",
    ] {
        Destination::parse(text, &|_| None).expect(text);
    }
}
