//! Logs a line when a fatal signal terminates the process.
//!
//! The handler may interrupt any code, the allocator included, and runs on the small alternate
//! stack that the Rust runtime gives each thread. So it formats into a fixed buffer and makes only
//! async-signal-safe calls. Then it calls the previous handler, which is how the Rust runtime
//! reports a stack overflow, and raises the signal again with its default action: the exit status
//! and the core dump are the same as without this module.
//!
//! If a blocked standard error keeps the handler from finishing, an alarm aborts the process.

use jiff::Timestamp;
use jiff::tz::Offset;
use libc::{c_int, c_uint, c_void, siginfo_t};
use std::sync::OnceLock;
use std::{io, mem, ptr};

const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGABRT, "SIGABRT"),
];

/// Time after which a handler that hasn't finished is given up. It includes the time for [`FLUSH`].
const HANDLER_SECONDS_MAX: c_uint = 6;

/// The format of the line that [`log_fatal_signals`] writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FatalLogFormat {
    /// Plain text.
    Text,
    /// One JSON object.
    Json,
}

type Handler = extern "C" fn(c_int, *mut siginfo_t, *mut c_void);

struct Installed {
    format: FatalLogFormat,
    /// The previous handlers, in the order of [`SIGNALS`].
    previous: [Option<Handler>; SIGNALS.len()],
}

/// Set before the handler is installed, so reading it in the handler is a single atomic load.
static INSTALLED: OnceLock<Installed> = OnceLock::new();

static FLUSH: OnceLock<fn()> = OnceLock::new();

/// Makes the handlers of [`log_fatal_signals`] call `flush` first, so that their line follows the
/// program's buffered lines. `flush` must neither lock nor allocate. Only the first call counts.
pub fn flush_before_fatal_signal(flush: fn()) {
    FLUSH.get_or_init(|| flush);
}

/// Makes SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT write a line to standard error before they
/// terminate the process. Only the first call has an effect.
///
/// The handlers are process-wide, so this is for a program's `main`, not for a library.
///
/// # Errors
///
/// The operating system rejected a handler.
pub fn log_fatal_signals(format: FatalLogFormat) -> io::Result<()> {
    let mut previous = [None; SIGNALS.len()];
    for ((signal, _), previous) in SIGNALS.iter().zip(&mut previous) {
        *previous = current_handler(*signal)?;
    }
    if INSTALLED.set(Installed { format, previous }).is_err() {
        return Ok(());
    }
    let mut action = empty_action();
    action.sa_sigaction = handle as Handler as libc::sighandler_t;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
    for (signal, _) in SIGNALS {
        // SAFETY: `action` is valid, and its handler has the signature that SA_SIGINFO requires.
        if unsafe { libc::sigaction(signal, &raw const action, ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

fn empty_action() -> libc::sigaction {
    // SAFETY: all zeros is a valid `sigaction`: the default action, no flags and an empty mask.
    unsafe { mem::zeroed() }
}

/// Returns the signal's handler if it takes `siginfo_t`, as the Rust runtime's handler does.
fn current_handler(signal: c_int) -> io::Result<Option<Handler>> {
    let mut action = empty_action();
    // SAFETY: with a null new action, the call only writes to `action`.
    if unsafe { libc::sigaction(signal, ptr::null(), &raw mut action) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let is_function = ![libc::SIG_DFL, libc::SIG_IGN].contains(&action.sa_sigaction);
    if !is_function || action.sa_flags & libc::SA_SIGINFO == 0 {
        return Ok(None);
    }
    // SAFETY: with SA_SIGINFO, `sa_sigaction` is the address of a function of this type.
    Ok(Some(unsafe {
        mem::transmute::<libc::sighandler_t, Handler>(action.sa_sigaction)
    }))
}

extern "C" fn handle(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    abort_later();
    if let Some(flush) = FLUSH.get() {
        flush();
    }
    let index = SIGNALS.iter().position(|(known, _)| *known == signal);
    let installed = INSTALLED.get().zip(index);
    if let Some((installed, index)) = installed {
        log(installed.format, SIGNALS[index].1);
    }
    // The Rust runtime aborts after reporting a stack overflow. That abort must not log a second
    // line.
    restore_default(libc::SIGABRT);
    restore_default(signal);
    if let Some(previous) = installed.and_then(|(installed, index)| installed.previous[index]) {
        previous(signal, info, context);
    }
    // Unlike a fault, a signal sent by another process doesn't recur by itself, so raise it again.
    // The signal is blocked until this handler returns, so a core dump shows the interrupted code.
    // SAFETY: `raise` is async-signal-safe and has no preconditions.
    unsafe { libc::raise(signal) };
}

fn abort_later() {
    extern "C" fn abort(_: c_int) {
        restore_default(libc::SIGABRT);
        std::process::abort();
    }
    let handler = abort as extern "C" fn(c_int) as libc::sighandler_t;
    // SAFETY: `signal` is async-signal-safe, and the handler has the type that it requires.
    unsafe { libc::signal(libc::SIGALRM, handler) };
    // SAFETY: `alarm` is async-signal-safe and has no preconditions.
    unsafe { libc::alarm(HANDLER_SECONDS_MAX) };
}

fn restore_default(signal: c_int) {
    // SAFETY: `signal` is async-signal-safe, and SIG_DFL is a valid action.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}

/// Writes the line in the layout of the program's other log lines.
// Not inlined, so that the buffer is off the stack again when the previous handler runs.
#[inline(never)]
fn log(format: FatalLogFormat, signal: &str) {
    let [before_time, before_signal, before_thread, end] = match format {
        FatalLogFormat::Text => [
            "",
            " ERROR sqlrep: terminated by a fatal signal signal=",
            " thread=",
            "\n",
        ],
        FatalLogFormat::Json => [
            r#"{"timestamp":""#,
            r#"","level":"ERROR","fields":{"message":"terminated by a fatal signal","signal":""#,
            r#"","thread":""#,
            "\"},\"target\":\"sqlrep\"}\n",
        ],
    };
    let mut line = Line {
        bytes: [0; 256],
        len: 0,
    };
    line.push_str(before_time);
    line.push_time();
    line.push_str(before_signal);
    line.push_str(signal);
    line.push_str(before_thread);
    line.push_thread_name();
    line.push_str(end);
    // SAFETY: the first `len` bytes are initialized. A failure can't be reported anywhere.
    unsafe { libc::write(libc::STDERR_FILENO, line.bytes.as_ptr().cast(), line.len) };
}

/// A log line in a stack buffer. Bytes beyond its capacity are dropped.
struct Line {
    bytes: [u8; 256],
    len: usize,
}

impl Line {
    fn push(&mut self, byte: u8) {
        if self.len < self.bytes.len() {
            self.bytes[self.len] = byte;
            self.len += 1;
        }
    }

    fn push_str(&mut self, text: &str) {
        for byte in text.as_bytes() {
            self.push(*byte);
        }
    }

    /// Appends the current UTC time in RFC 3339 format, to the second.
    fn push_time(&mut self) {
        // SAFETY: `time` is async-signal-safe and accepts a null pointer.
        let seconds = unsafe { libc::time(ptr::null_mut()) };
        #[allow(
            clippy::useless_conversion,
            reason = "time_t has 32 bits on some targets"
        )]
        let now = Timestamp::from_second(seconds.into()).unwrap_or(Timestamp::UNIX_EPOCH);
        let now = Offset::UTC.to_datetime(now);
        let pairs = [
            (now.year() / 100, ""),
            (now.year() % 100, "-"),
            (now.month().into(), "-"),
            (now.day().into(), "T"),
            (now.hour().into(), ":"),
            (now.minute().into(), ":"),
            (now.second().into(), "Z"),
        ];
        for (number, separator) in pairs {
            let number = u8::try_from(number).unwrap_or(0);
            self.push(b'0' + number / 10);
            self.push(b'0' + number % 10);
            self.push_str(separator);
        }
    }

    /// Appends the kernel's name for this thread, without characters that would need escaping.
    fn push_thread_name(&mut self) {
        for byte in thread_name().into_iter().take_while(|byte| *byte != 0) {
            let is_plain = byte.is_ascii_alphanumeric() || byte == b'-';
            self.push(if is_plain { byte } else { b'_' });
        }
    }
}

#[cfg(target_os = "linux")]
fn thread_name() -> [u8; 16] {
    let mut name = [0; 16];
    // SAFETY: PR_GET_NAME writes at most 16 bytes. On failure the name stays empty.
    unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    name
}

#[cfg(not(target_os = "linux"))]
fn thread_name() -> [u8; 7] {
    *b"unknown"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hint::black_box;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    /// Tells a child process how to crash.
    const CRASH: &str = "SQLREP_TEST_CRASH";

    fn overflow_stack(depth: u64) -> u64 {
        let frame = black_box([depth; 64]);
        match black_box(true) {
            true => overflow_stack(depth + 1) + frame[1],
            false => 0,
        }
    }

    fn crash(how: &str) {
        let no_core = libc::rlimit {
            rlim_cur: 0,
            rlim_max: 0,
        };
        // SAFETY: the limit is a valid `rlimit`.
        assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_CORE, &no_core) }, 0);
        let format = match how {
            "abort" => FatalLogFormat::Json,
            _ => FatalLogFormat::Text,
        };
        log_fatal_signals(format).unwrap();
        match how {
            "abort" => std::process::abort(),
            "overflow" => drop(black_box(overflow_stack(0))),
            // SAFETY: the first page is never mapped, so the call faults and doesn't return.
            "fault" => drop(black_box(unsafe {
                libc::strlen(black_box(ptr::dangling()))
            })),
            // SAFETY: `raise` has no preconditions.
            signal => assert_eq!(unsafe { libc::raise(signal.parse().unwrap()) }, 0),
        }
    }

    /// Runs the test below in a child process. Returns the signal that killed it and its stderr.
    fn crash_child(how: &str) -> (Option<c_int>, String) {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["a_fatal_signal_is_logged", "--nocapture"]);
        let output = child.env(CRASH, how).output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert_eq!(log.matches("a fatal signal").count(), 1, "{how}: {log}");
        (output.status.signal(), log)
    }

    #[test]
    fn a_fatal_signal_is_logged_and_kills_the_process() {
        if let Ok(how) = std::env::var(CRASH) {
            return crash(&how);
        }
        for (signal, name) in SIGNALS {
            let (killed_by, log) = crash_child(&signal.to_string());
            assert_eq!(killed_by, Some(signal), "{log}");
            let (time, text) = log.split_once(' ').unwrap();
            assert!(time.parse::<Timestamp>().unwrap() > Timestamp::UNIX_EPOCH);
            assert!(text.contains(&format!("signal={name} thread=")), "{log}");
        }

        let (killed_by, log) = crash_child("fault");
        assert_eq!(killed_by, Some(libc::SIGSEGV), "{log}");

        let (killed_by, log) = crash_child("overflow");
        assert_eq!(killed_by, Some(libc::SIGABRT), "{log}");
        assert!(log.contains("has overflowed its stack"), "{log}");

        let (killed_by, log) = crash_child("abort");
        assert_eq!(killed_by, Some(libc::SIGABRT), "{log}");
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let signal = sqlite.query_row("SELECT ?1 ->> '$.fields.signal'", [&log], |row| row.get(0));
        assert_eq!(signal, Ok("SIGABRT".to_owned()), "{log}");
    }
}
