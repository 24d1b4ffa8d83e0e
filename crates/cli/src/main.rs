//! The `sqlrep` binary. All of its code is in the library, so that tests run the same code.
#![forbid(unsafe_code)]

/// The allocator for Rust and for SQLite. Many threads allocate and free buffers of varying sizes,
/// and glibc's allocator retains most of them, which takes two to three times as much memory.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    sqlrep_service::release::set_commit(env!("SOURCE_COMMIT"));
    sqlrep_vfs::allow_seeding_sqlite();
    #[cfg(target_os = "linux")]
    sqlrep_cli::set_page_release(sqlrep_vfs::release_freed_pages);
    #[cfg(not(target_os = "linux"))]
    sqlrep_cli::set_page_release(|_| Err(std::io::Error::other("that requires Linux")));
    sqlrep_cli::run(std::env::args_os())
}
