//! The `sqlrep` binary. All of its code is in the library, so that tests run the same code.
#![forbid(unsafe_code)]

use std::io;
use std::time::Duration;

/// The allocator for Rust and for SQLite. Many threads allocate and free buffers of varying sizes,
/// and glibc's allocator retains most of them, which takes two to three times as much memory.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    sqlrep_service::release::set_commit(env!("SOURCE_COMMIT"));
    sqlrep_vfs::allow_seeding_sqlite();
    sqlrep_cli::set_page_release(release_freed_pages);
    sqlrep_cli::run(std::env::args_os())
}

fn release_freed_pages(time: Duration) -> io::Result<()> {
    cfg_select! {
        not(feature = "jemalloc") => Err(io::Error::other(format!(
            "releasing freed pages within {time:?} requires jemalloc; build sqlrep without \
             --no-default-features"
        ))),
        not(target_os = "linux") => Err(io::Error::other(format!(
            "releasing freed pages within {time:?} requires Linux"
        ))),
        _ => sqlrep_vfs::release_freed_pages(time),
    }
}
