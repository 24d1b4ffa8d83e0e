//! What `/proc` shows about a thread that opens the database.

use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;

fn read(thread: u32, file: &str) -> Option<String> {
    let contents = std::fs::read(format!("/proc/{thread}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&contents).into_owned())
}

/// Returns the ID and name of a thread's process. A thread outside the daemon's PID namespace has
/// the ID 0, which `/proc` doesn't list.
pub(crate) fn process_of(thread: u32) -> Option<(u32, String)> {
    let status = read(thread, "status")?;
    let process = status.lines().find_map(|line| line.strip_prefix("Tgid:"))?;
    let process: u32 = process.trim().parse().ok()?;
    Some((process, read(process, "comm")?.trim_end().to_owned()))
}

pub(crate) fn parent_of(process: u32) -> Option<u32> {
    let status = read(process, "status")?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

/// Returns the generation that a process has inherited. One that has outlived its instance must not
/// get that of a later instance on this machine.
///
/// This waits while another thread unmaps a file, which can in turn wait for the file system.
pub(crate) fn generation_of(thread: u32) -> Option<u64> {
    let environment = read(thread, "environ")?;
    let mut variables = environment.split('\0').filter_map(|it| it.split_once('='));
    let (_, value) = variables.find(|(name, _)| *name == GENERATION_VARIABLE)?;
    Some(value.parse().unwrap_or(0))
}
