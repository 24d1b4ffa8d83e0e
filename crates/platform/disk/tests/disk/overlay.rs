//! Tests that an overlay exposes the underlying disk and never modifies it.

use proptest::prelude::*;
use sqlrep_disk::{Disk, DiskError, OpenMode, Operation, OverlayDisk, RealDisk, SimulatedDisk};
use std::path::Path;
use std::sync::Arc;

const MEMORY_BYTES: u64 = 64 << 10;

fn write(disk: &dyn Disk, path: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
    disk.open(path, OpenMode::Create)?.write_at(offset, bytes)
}

fn read(disk: &dyn Disk, path: &str) -> Result<Vec<u8>, DiskError> {
    let file = disk.open(path, OpenMode::Existing)?;
    let mut bytes = vec![0; usize::try_from(file.size()?).unwrap()];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Returns every path below a directory, with its contents and modification time.
fn tree(directory: &Path) -> Vec<(std::path::PathBuf, Option<Vec<u8>>, std::time::SystemTime)> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.metadata().unwrap();
        let bytes = metadata.is_file().then(|| std::fs::read(&path).unwrap());
        all.push((path.clone(), bytes, metadata.modified().unwrap()));
        if metadata.is_dir() {
            all.extend(tree(&path));
        }
    }
    all.sort();
    all
}

#[test]
fn underlying_directory_is_never_modified() {
    let parent = tempfile::tempdir().unwrap();
    let real = RealDisk::open(parent.path()).unwrap();
    real.create_dir("d").unwrap();
    for path in ["a", "d/b", "d/c"] {
        write(&real, path, 0, &[7; 9000]).unwrap();
    }
    let before = tree(parent.path());
    let below = Arc::new(RealDisk::read_only(parent.path()).unwrap());
    let disk = OverlayDisk::new(below, MEMORY_BYTES);
    let lock = disk.lock().unwrap();
    write(&disk, "a", 4000, &[1; 200]).unwrap();
    disk.open("d/b", OpenMode::Existing)
        .unwrap()
        .set_len(5)
        .unwrap();
    disk.rename("d/c", "e").unwrap();
    disk.create_dir("f").unwrap();
    write(&disk, "f/g", 0, b"new").unwrap();
    let mut a = vec![7; 9000];
    a[4000..4200].fill(1);
    assert_eq!(read(&disk, "a").unwrap(), a);
    assert_eq!(read(&disk, "d/b").unwrap(), [7; 5]);
    assert_eq!(read(&disk, "e").unwrap(), [7; 9000]);
    assert_eq!(disk.list("").unwrap(), ["a", "d", "e", "f"]);
    assert_eq!(disk.list("d").unwrap(), ["b"]);
    disk.remove_dir("d").unwrap();
    disk.create_dir("d").unwrap();
    assert!(
        disk.list("d").unwrap().is_empty(),
        "removed files must not reappear"
    );
    assert!(disk.open("d/b", OpenMode::Existing).is_err());
    drop(lock);
    assert_eq!(
        tree(parent.path()),
        before,
        "the directory must be unchanged, without even a lock file"
    );
}

#[test]
fn read_only_disk_rejects_changes_and_respects_the_lock() {
    let parent = tempfile::tempdir().unwrap();
    let missing = RealDisk::read_only(&parent.path().join("no")).unwrap_err();
    assert!(missing.to_string().contains("/no"), "{missing}");
    let real = RealDisk::open(parent.path()).unwrap();
    write(&real, "a", 0, b"kept").unwrap();
    let disk = RealDisk::read_only(parent.path()).unwrap();
    let assert_rejected = |result: Result<(), DiskError>| {
        assert!(matches!(result, Err(DiskError::Io { .. })), "{result:?}");
    };
    assert_rejected(write(&disk, "b", 0, b"x"));
    assert_rejected(disk.open("a", OpenMode::Create).map(drop));
    assert_rejected(disk.rename("a", "b"));
    assert_rejected(disk.remove("a"));
    assert_rejected(disk.create_dir("d"));
    assert_rejected(disk.remove_dir("d"));
    let file = disk.open("a", OpenMode::Existing).unwrap();
    assert_rejected(file.write_at(0, b"x"));
    assert_rejected(file.set_len(0));
    assert_eq!(read(&disk, "a").unwrap(), b"kept");
    let held = real.lock().unwrap();
    assert!(matches!(disk.lock(), Err(DiskError::Locked { .. })));
    drop(held);
    drop(disk.lock().unwrap());
}

#[test]
fn memory_is_bounded_and_released() {
    let disk = OverlayDisk::new(Arc::new(SimulatedDisk::new(1)), MEMORY_BYTES);
    let file = disk.open("a", OpenMode::New).unwrap();
    file.preallocate(1 << 40).unwrap();
    for round in 0..3 {
        let at = round << 30;
        file.write_at(at, &[1; 64 << 10]).unwrap();
        assert_eq!(disk.free_bytes().unwrap(), 0);
        let error = write(&disk, "b", 0, b"x").unwrap_err();
        assert!(error.to_string().contains("65536 bytes"), "{error}");
        assert!(matches!(error, DiskError::Overlay { .. }) && !error.is_final());
        file.set_len(at).unwrap();
        assert_eq!(disk.free_bytes().unwrap(), MEMORY_BYTES);
    }
    write(&disk, "b", 0, b"x").unwrap();
    disk.remove("b").unwrap();
    assert_eq!(disk.free_bytes().unwrap(), MEMORY_BYTES);
}

#[test]
fn corruption_and_errors_of_the_underlying_disk_are_visible() {
    let below = SimulatedDisk::new(1);
    write(&below, "a", 0, b"x").unwrap();
    let disk = OverlayDisk::new(Arc::new(below.clone()), MEMORY_BYTES);
    below.flip("a", 0, 1);
    assert_eq!(read(&disk, "a").unwrap(), [b'x' ^ 1]);
    let error = disk.open("a/b", OpenMode::Existing).map(drop).unwrap_err();
    let reported =
        matches!(&error, DiskError::Io { operation: Operation::Open, path, .. } if path == "a/b");
    assert!(reported, "{error:?}");
}

#[derive(Clone, Debug)]
enum Step {
    Write(u64, Vec<u8>),
    Resize(u64),
    Grow(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let offset = 0u64..20_000;
    let step = prop_oneof![
        (offset.clone(), proptest::collection::vec(1u8.., 0..6000))
            .prop_map(|(offset, bytes)| Step::Write(offset, bytes)),
        offset.clone().prop_map(Step::Resize),
        offset.prop_map(Step::Grow),
    ];
    proptest::collection::vec(step, 1..20)
}

proptest! {
    #[test]
    fn overlay_file_behaves_like_a_copy_of_the_underlying_file(old in proptest::collection::vec(1u8.., 0..12_000), steps in steps()) {
        let (below, copy) = (SimulatedDisk::new(1), SimulatedDisk::new(2));
        write(&below, "a", 0, &old).unwrap();
        write(&copy, "a", 0, &old).unwrap();
        let disk = OverlayDisk::new(Arc::new(below.clone()), 1 << 20);
        for step in steps {
            for disk in [&disk as &dyn Disk, &copy] {
                let file = disk.open("a", OpenMode::Create).unwrap();
                match &step {
                    Step::Write(offset, bytes) => file.write_at(*offset, bytes).unwrap(),
                    Step::Resize(len) => file.set_len(*len).unwrap(),
                    Step::Grow(len) => file.preallocate(*len).unwrap(),
                }
            }
            prop_assert_eq!(read(&disk, "a").unwrap(), read(&copy, "a").unwrap());
        }
        prop_assert_eq!(read(&below, "a").unwrap(), old);
    }
}
