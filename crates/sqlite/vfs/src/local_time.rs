//! Makes the `'localtime'` and `'utc'` modifiers behave the same on every node, regardless of the
//! host's time zone.
//!
//! SQLite normally uses the time zone of the process, so replicas in different zones would write
//! different rows (safety rule 35: local values). It has one process-wide hook for replacing that
//! function (`SQLITE_TESTCTRL_LOCALTIME_FAULT`), which the first [`Connection`](crate::Connection)
//! installs. The hook uses the time zone that the current thread has [entered](LocalTime::enter).
//! Other code, such as an embedding application's own use of SQLite, still gets the host's local
//! time.
//!
//! # Limitations
//!
//! - If an application-defined function uses SQLite itself, it sees the time zone of the calling
//!   statement.
//! - An application that installs its own hook replaces this one.
//! - SQLite calls the hook only for the years 1970 to 2037. It shifts other instants by whole years
//!   into 2000 to 2003, and shifts the result back.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Error, Timestamp};
use rusqlite::ffi;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::fmt;
use std::panic::catch_unwind;
use std::sync::Once;

/// A time zone that does not depend on the host. Its text form is `UTC` (the default) or a POSIX TZ
/// string. For example, `IST-5:30` is always 5:30 ahead of UTC, and `CET-1CEST,M3.5.0,M10.5.0/3`
/// has daylight saving time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LocalTime {
    text: String,
    zone: TimeZone,
}

const UTC: &str = "UTC";

thread_local! {
    /// The time zone of the current thread. `None` means the host's time zone.
    static ZONE: RefCell<Option<TimeZone>> = const { RefCell::new(None) };
}

impl Default for LocalTime {
    fn default() -> Self {
        Self {
            text: UTC.to_owned(),
            zone: TimeZone::UTC,
        }
    }
}

impl TryFrom<String> for LocalTime {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text == UTC {
            return Ok(Self::default());
        }
        match TimeZone::posix(&text) {
            Ok(zone) => Ok(Self { text, zone }),
            Err(error) => Err(format!(
                "invalid local_time {text:?}: expected UTC or a POSIX TZ string such as \
                 CET-1CEST,M3.5.0,M10.5.0/3, which is the last line of a zone's file in \
                 /usr/share/zoneinfo ({error})"
            )),
        }
    }
}

impl From<LocalTime> for String {
    fn from(local: LocalTime) -> Self {
        local.text
    }
}

impl fmt::Display for LocalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl LocalTime {
    /// Makes this SQLite's time zone on the current thread. The returned scope must be dropped on
    /// the same thread.
    #[must_use]
    pub fn enter(&self) -> LocalTimeScope {
        LocalTimeScope {
            before: ZONE.replace(Some(self.zone.clone())),
        }
    }

    /// Whether this is UTC, the default.
    #[must_use]
    pub fn is_utc(&self) -> bool {
        self.text == UTC
    }

    /// Whether this is UTC under any name. A comma introduces the dates of daylight saving time.
    pub(crate) fn is_always_utc(&self) -> bool {
        !self.text.contains(',') && self.zone.to_offset(Timestamp::UNIX_EPOCH).seconds() == 0
    }
}

fn at(zone: &TimeZone, unix_seconds: i64) -> Result<DateTime, Error> {
    Timestamp::from_second(unix_seconds).map(|at| zone.to_datetime(at))
}

/// A guard that restores the thread's previous time zone when it is dropped.
#[derive(Debug)]
pub struct LocalTimeScope {
    before: Option<TimeZone>,
}

impl Drop for LocalTimeScope {
    fn drop(&mut self) {
        ZONE.set(self.before.take());
    }
}

type LocalTimeHook = unsafe extern "C" fn(*const c_void, *mut c_void) -> c_int;

/// Installs the hook once. SQLite does this in two steps, and a statement on another connection
/// that needs the local time between them fails with "local time unavailable".
pub(crate) fn install() {
    static ONCE: Once = Once::new();
    const USE_HOOK: c_int = 2;
    ONCE.call_once(|| {
        let hook: LocalTimeHook = x_local_time;
        // SAFETY: this test control takes an int and a function of this type, and the function
        // lives as long as the process.
        let code = unsafe {
            ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, USE_HOOK, hook)
        };
        assert_eq!(code, ffi::SQLITE_OK, "this test control cannot fail");
    });
}

/// # Safety
///
/// As with `localtime_r`: `seconds` points to a `time_t`, `out` to a `struct tm`.
unsafe extern "C" fn x_local_time(seconds: *const c_void, out: *mut c_void) -> c_int {
    const NONE: c_int = 1;
    let (seconds, out) = (seconds.cast::<libc::time_t>(), out.cast::<libc::tm>());
    // SAFETY: the caller guarantees that `seconds` points to a `time_t`.
    let requested = unsafe { *seconds };
    let result = catch_unwind(|| {
        // The thread-local may already be destroyed if the thread is exiting.
        let zone = ZONE.try_with(|zone| zone.borrow().clone()).ok().flatten();
        zone.map(|zone| at(&zone, requested))
    });
    match result {
        // SAFETY: the caller guarantees that both pointers are valid.
        Ok(None) => unsafe { host_local_time(seconds, out) },
        Ok(Some(Ok(at))) => {
            // SAFETY: the caller guarantees that `out` points to a `struct tm`.
            write(at, unsafe { &mut *out });
            0
        }
        Ok(Some(Err(_))) | Err(_) => NONE,
    }
}

/// Fills in the fields of `out` that SQLite reads.
fn write(at: DateTime, out: &mut libc::tm) {
    out.tm_year = c_int::from(at.year()) - 1900;
    out.tm_mon = c_int::from(at.month()) - 1;
    out.tm_mday = at.day().into();
    out.tm_hour = at.hour().into();
    out.tm_min = at.minute().into();
    out.tm_sec = at.second().into();
}

/// # Safety
///
/// As [`x_local_time`].
unsafe fn host_local_time(seconds: *const libc::time_t, out: *mut libc::tm) -> c_int {
    // SAFETY: the caller guarantees that both pointers are valid.
    let result = unsafe { libc::localtime_r(seconds, out) };
    result.is_null().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::Connection;

    fn query_text(sqlite: &Connection, sql: &str) -> String {
        sqlite.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn time_zone_applies_only_in_its_scope_and_thread() {
        install();
        let sqlite = Connection::open_in_memory().unwrap();
        let local = "SELECT datetime(1720000000, 'unixepoch', 'localtime')";
        let outside = query_text(&sqlite, local);
        let hours = LocalTime::try_from("XXX-5".to_owned()).unwrap();
        {
            let _outer = hours.enter();
            assert_eq!(query_text(&sqlite, local), "2024-07-03 14:46:40");
            {
                let _inner = LocalTime::default().enter();
                assert_eq!(query_text(&sqlite, local), "2024-07-03 09:46:40");
            }
            assert_eq!(
                query_text(&sqlite, "SELECT datetime('2024-07-03 14:46:40', 'utc')"),
                "2024-07-03 09:46:40"
            );
            assert_eq!(
                query_text(
                    &sqlite,
                    "SELECT datetime('0001-01-01', 'localtime') || datetime('9999-12-31', 'localtime')"
                ),
                "0001-01-01 05:00:009999-12-31 05:00:00"
            );
            std::thread::scope(|scope| {
                let elsewhere = scope.spawn(|| {
                    let sqlite = Connection::open_in_memory().unwrap();
                    query_text(&sqlite, local)
                });
                assert_eq!(elsewhere.join().unwrap(), outside);
            });
        }
        assert_eq!(query_text(&sqlite, local), outside);
    }

    #[test]
    fn daylight_saving_rules_work_and_zone_names_are_rejected() {
        install();
        let sqlite = Connection::open_in_memory().unwrap();
        let berlin = LocalTime::try_from("CET-1CEST,M3.5.0,M10.5.0/3".to_owned()).unwrap();
        let _scope = berlin.enter();
        for (utc, local) in [
            ("2024-03-31 00:59:59", "2024-03-31 01:59:59"),
            ("2024-03-31 01:00:00", "2024-03-31 03:00:00"),
            ("2024-10-27 00:59:59", "2024-10-27 02:59:59"),
            ("2024-10-27 01:00:00", "2024-10-27 02:00:00"),
            ("1960-07-01 12:00:00", "1960-07-01 14:00:00"),
        ] {
            let sql = format!("SELECT datetime('{utc}', 'localtime')");
            assert_eq!(query_text(&sqlite, &sql), local);
        }
        for text in ["Europe/Berlin", "", "utc", "+5", "CET-1CEST,M3"] {
            let error = LocalTime::try_from(text.to_owned()).unwrap_err();
            assert!(error.contains("invalid local_time"), "{error}");
        }
    }
}
