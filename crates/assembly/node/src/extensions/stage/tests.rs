//! Tests of copying files, directories and archives into the directory of extensions.

use super::*;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::os::unix::fs::symlink;
use tar::EntryType;
use tempfile::TempDir;
use zip::write::SimpleFileOptions;

const LIMIT: u64 = 1 << 20;

struct Fixture(TempDir);

impl Fixture {
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fs::create_dir(fixture.path("data")).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), contents).unwrap();
    }

    /// Stages these paths, and returns `NAME=CONTENTS` for each copy.
    fn stage(&self, names: &[&str]) -> Result<Vec<String>, String> {
        let paths: Vec<_> = names.iter().map(|name| self.path(name)).collect();
        let directory = self.path("data/extensions");
        let staged = stage(&paths, &directory, LIMIT);
        assert!(!self.path("data/extensions.new").exists());
        let files = staged.map_err(|error| error.to_string())?;
        assert_eq!(fs::read_dir(&directory).unwrap().count(), files.len());
        let contents = |name| fs::read_to_string(directory.join(name)).unwrap();
        let describe = |name| format!("{name}={}", contents(name));
        Ok(files.keys().map(describe).collect())
    }

    fn assert_rejects(&self, name: &str, fragment: &str) {
        let error = self.stage(&[name]).unwrap_err();
        assert!(error.contains(name) && error.contains(fragment), "{error}");
    }
}

fn zip(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default();
    for (name, contents) in entries {
        match contents.strip_prefix("->") {
            Some(target) => archive.add_symlink(name, target, options).unwrap(),
            None => {
                archive.start_file(name, options).unwrap();
                archive.write_all(contents.as_bytes()).unwrap();
            }
        }
    }
    archive.finish().unwrap().into_inner()
}

fn tar(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, contents) in entries {
        let mut header = tar::Header::new_ustar();
        // `set_path` would normalize or reject some of the names.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(match (name.ends_with('/'), contents.starts_with("->")) {
            (true, _) => EntryType::Directory,
            (_, true) => EntryType::Symlink,
            _ => EntryType::Regular,
        });
        header.set_size(contents.len() as u64);
        header.set_cksum();
        archive.append(&header, contents.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn gzip(contents: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(contents).unwrap();
    encoder.finish().unwrap()
}

fn archives(entries: &[(&str, &str)]) -> [Vec<u8>; 3] {
    [zip(entries), gzip(&tar(entries)), tar(entries)]
}

#[test]
fn paths_are_merged_by_name_and_replace_the_previous_copies() {
    let fixture = Fixture::new();
    for name in [
        "all/b.so",
        "all/c.so",
        "all/.hidden",
        "all/sub/d.so",
        "b.so",
    ] {
        fixture.write(name, name);
    }
    symlink("sub/d.so", fixture.path("all/a.so")).unwrap();
    let expected = ["a.so=all/sub/d.so", "b.so=b.so", "c.so=all/c.so"];
    assert_eq!(fixture.stage(&["all", "b.so"]).unwrap(), expected);
    assert_eq!(fixture.stage(&["b.so", "all"]).unwrap()[1], "b.so=all/b.so");
    fs::create_dir(fixture.path("empty")).unwrap();
    assert!(fixture.stage(&["empty"]).unwrap().is_empty());
}

#[test]
fn the_hash_is_sha256() {
    let fixture = Fixture::new();
    fixture.write("a", "abc");
    let files = stage(&[fixture.path("a")], &fixture.path("copies"), LIMIT).unwrap();
    let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(files["a"].sha256, expected);
}

#[test]
fn archives_are_recognized_by_content_and_their_metadata_is_skipped() {
    let fixture = Fixture::new();
    let entries = [
        ("./", ""),
        ("./b.so", "b"),
        ("./._b.so", "metadata"),
        ("a.so", "a"),
        (".DS_Store", "metadata"),
        ("__MACOSX/", ""),
        ("__MACOSX/._a.so", "metadata"),
    ];
    for archive in archives(&entries) {
        fixture.write("archive.so", archive);
        let copies = fixture.stage(&["archive.so"]).unwrap();
        assert_eq!(copies, ["a.so=a", "b.so=b"]);
    }
    for archive in [zip(&[]), gzip(&tar(&[]))] {
        fixture.write("empty", archive);
        assert!(fixture.stage(&["empty"]).unwrap().is_empty());
    }
}

#[test]
fn entries_outside_the_top_level_and_links_are_rejected() {
    let fixture = Fixture::new();
    let absolute = fixture.path("x.so");
    for (entry, fragment) in [
        (("dir/x.so", "x"), "top level"),
        (("dir\\x.so", "x"), "top level"),
        ((".libs/x.so", "x"), "top level"),
        (("../x.so", "x"), "top level"),
        (("..", "x"), "top level"),
        ((absolute.to_str().unwrap(), "x"), "top level"),
        (("x.so", "->../identity"), "is a link"),
        (("x\n.so", "x"), "control character"),
    ] {
        for archive in archives(&[entry]) {
            fixture.write("archive", archive);
            fixture.assert_rejects("archive", fragment);
            assert_eq!(fs::read_dir(fixture.path("data")).unwrap().count(), 0);
            assert!(!absolute.exists());
        }
    }
}

#[test]
fn damaged_and_oversized_archives_are_rejected() {
    let fixture = Fixture::new();
    let contents = String::from_iter((0..2000).map(|number| number.to_string()));
    for archive in archives(&[("x.so", &contents)]) {
        fixture.write("cut", &archive[..archive.len() / 2]);
        fixture.assert_rejects("cut", "");
    }
    let mut flipped = gzip(&tar(&[("x.so", &contents)]));
    let checksum = flipped.len() - 8;
    flipped[checksum] ^= 1;
    fixture.write("flipped", flipped);
    fixture.assert_rejects("flipped", "checksum");
    fixture.write("x.so.gz", gzip(contents.as_bytes()));
    fixture.assert_rejects("x.so.gz", "not a tar archive");

    let large = "x".repeat(600 << 10);
    for archive in archives(&[("a.so", &large), ("b.so", &large)]) {
        fixture.write("large", archive);
        fixture.assert_rejects("large", "larger than 1 MiB");
    }
    fixture.write("hidden", gzip(&tar(&[(".a", &large.repeat(4))])));
    fixture.assert_rejects("hidden", "larger than 1 MiB");
    for number in 0..=FILES_MAX {
        fixture.write(&format!("many/{number}"), "");
    }
    fixture.assert_rejects("many", "more than 256");
}

#[test]
fn invalid_paths_leave_the_existing_copies_unchanged() {
    let fixture = Fixture::new();
    fixture.write("data/extensions/x.so", "x");
    fixture.assert_rejects("missing", "No such file");
    fixture.assert_rejects("data/extensions", "another directory");
    fixture.assert_rejects("data/extensions/x.so", "another directory");
    fs::create_dir(fixture.path("links")).unwrap();
    symlink("../data/extensions/x.so", fixture.path("links/x.so")).unwrap();
    fixture.assert_rejects("links", "another directory");
    let _socket = std::os::unix::net::UnixListener::bind(fixture.path("socket")).unwrap();
    fixture.assert_rejects("socket", "not a regular file");
    assert_eq!(
        fs::read(fixture.path("data/extensions/x.so")).unwrap(),
        b"x"
    );
}
