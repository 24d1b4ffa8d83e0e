//! A program under the preloaded library can open its mount as an ordinary file, but not copy it.

use std::fs;
use std::process::Output;

use sqlrep_pages_wire::Marker;

use crate::application::Library;
use crate::stand_in::Node;

const PYTHON: &str = "import ctypes, fcntl, mmap, os, shutil, subprocess, sys, tarfile
libc = ctypes.CDLL(None)
libc.fopen.restype = ctypes.c_void_p
stream = lambda mode: ctypes.c_void_p(libc.fopen(b'app.db', mode))
new = lambda: os.open('copy', os.O_WRONLY | os.O_CREAT)
";

/// Runs a script in the directory of `app.db`, which is a mount or an ordinary file.
fn run(program: &str, script: &str, is_mount: bool) -> Output {
    let node = Node::start();
    let library = Library::new();
    let path = node.marker("app.db", |_| {});
    match is_mount {
        true => fs::write(Marker::guard_path(&path), "").unwrap(),
        false => fs::write(&path, "data").unwrap(),
    }
    let script = match program {
        "python3" => format!("{PYTHON}{script}"),
        _ => script.to_owned(),
    };
    let mut command = library.preloaded(program);
    command.args(["-c", &script]).env("SQLREP_LIBRARY_LOG", "1");
    let output = command.current_dir(path.with_file_name("")).output();
    assert_eq!(Marker::is_marker(&fs::read(&path).unwrap()), is_mount);
    output.unwrap()
}

/// Asserts that the script fails only for a mount, and returns its error output.
fn assert_fails(program: &str, script: &str) -> String {
    let control = run(program, script, false);
    assert!(control.status.success(), "{script}: {control:?}");
    let output = run(program, script, true);
    assert!(!output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn assert_works(program: &str, script: &str) {
    for is_mount in [false, true] {
        let output = run(program, script, is_mount);
        assert!(output.status.success(), "{script}, {is_mount}: {output:?}");
    }
}

#[test]
fn a_copy_fails_and_names_the_backup_command() {
    for (program, script) in [
        ("python3", "shutil.copy('app.db', 'copy')"),
        ("python3", "tarfile.open('copy', 'w').add('app.db')"),
        (
            "python3",
            "os.environ.clear(); open('app.db', 'r+b').read()",
        ),
        (
            "python3",
            "file = open('app.db', 'rb'); fcntl.flock(file, fcntl.LOCK_SH); file.read()",
        ),
        ("bash", "cp app.db copy"),
        ("bash", "mkdir to; cp -a app.db to"),
        ("bash", "tar cf copy.tar app.db"),
        ("bash", "ln -s app.db link; cat < link"),
        ("bash", "ln app.db copy"),
        ("bash", "sha256sum app.db"),
        ("bash", "curl -s -o copy file://$PWD/app.db"),
        ("bash", "uniq app.db copy"),
    ] {
        let errors = assert_fails(program, script);
        let count = errors.matches("`sqlrep backup`").count();
        assert_eq!(count, 1, "{script}: {errors}");
    }
}

#[test]
fn no_way_of_reading_works_in_any_mode() {
    let script = "
# Python lacks os.copy_file_range if it was built for an old C library.
def copy_range(file):
    if libc.copy_file_range(file, None, new(), None, ctypes.c_size_t(4), 0) < 0: raise OSError
ways = [
    lambda file: os.read(file, 4),
    lambda file: os.pread(os.dup(file), 4, 0),
    lambda file: os.sendfile(new(), file, 0, 4),
    copy_range,
    lambda file: mmap.mmap(file, 4, mmap.MAP_PRIVATE, mmap.PROT_READ),
    lambda file: fcntl.lockf(file, fcntl.LOCK_SH) or os.read(file, 4),
]
def works(way, flags):
    file = os.open('app.db', flags)
    try: way(file); return True
    except OSError: return False
def stream_works(mode):
    file = stream(mode)
    return libc.fgetc(file) >= 0 or not libc.ferror(file)
modes = [access | create for access in (os.O_RDONLY, os.O_RDWR) for create in (0, os.O_CREAT)]
results = [works(way, flags) for way in ways for flags in modes]
print(set(results + [stream_works(mode) for mode in (b'r', b'r+', b'a+')]))";
    for (is_mount, expected) in [(false, "{True}\n"), (true, "{False}\n")] {
        let output = run("python3", script, is_mount);
        assert_eq!(output.stdout, expected.as_bytes(), "{output:?}");
    }
}

#[test]
fn a_program_can_create_inspect_and_chmod_its_mount() {
    let script = "
for mode in 'r', 'r+', 'a', 'a+':
    with open('app.db', mode) as file:
        assert os.path.samestat(os.fstat(file.fileno()), os.stat('app.db'))
        os.fchmod(file.fileno(), 0o640)
        os.fsync(file.fileno())
        os.utime(file.fileno())
    assert libc.fclose(stream(mode.encode())) == 0
assert os.stat('app.db').st_mode & 0o777 == 0o640";
    assert_works("python3", script);
    assert_works("bash", "touch app.db && : <> app.db && sync app.db");
}

#[test]
fn a_lock_excludes_others_until_it_is_released_or_its_file_is_closed() {
    let script = "
def is_free(lock):
    script = f'import fcntl; fcntl.{lock.__name__}(open(\"app.db\", \"r+\"), 6)'
    command = [sys.executable, '-Sc', script]
    return subprocess.run(command, env={}, capture_output=True).returncode == 0
descriptors = len(os.listdir('/proc/self/fd'))
for lock, kind in (fcntl.flock, fcntl.LOCK_EX), (fcntl.lockf, fcntl.LOCK_SH):
    for mode in 'r', 'r+':
        with open('app.db', mode) as file:
            lock(file, kind)
            assert not is_free(lock)
            lock(file, fcntl.LOCK_UN)
            assert is_free(lock)
            lock(file, kind)
        assert is_free(lock)
file = stream(b'a+')
fcntl.flock(libc.fileno(file), fcntl.LOCK_EX)
assert not is_free(fcntl.flock)
libc.fclose(file)
assert is_free(fcntl.flock)
assert len(os.listdir('/proc/self/fd')) == descriptors";
    assert_works("python3", script);
    for script in [
        "flock app.db sh -c '! flock -n app.db true'",
        "exec 9< app.db && flock 9 && ! flock -n app.db true",
        "exec 9>> app.db && flock 9 && ! flock -n app.db true",
    ] {
        assert_works("bash", script);
    }
}

#[test]
fn flock_lasts_until_the_last_duplicate_is_closed() {
    let script = "
is_free = lambda: subprocess.run(['flock', '-n', 'app.db', 'true']).returncode == 0
for flags in os.O_RDONLY, os.O_WRONLY, os.O_RDWR:
    file = os.open('app.db', flags)
    fcntl.flock(file, fcntl.LOCK_EX)
    duplicate = os.dup(file)
    os.close(file)
    assert not is_free()
    child = subprocess.Popen(['cat'], stdin=subprocess.PIPE, pass_fds=[duplicate])
    os.dup2(0, duplicate)
    assert not is_free()
    child.communicate()
    assert is_free()";
    assert_works("python3", script);
}
