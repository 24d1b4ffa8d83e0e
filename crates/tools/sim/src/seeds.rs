//! Runs seeds in parallel, with one thread per processor.

use sqlrep_env::Lock;

/// Calls `run` for each of `seeds`, on several threads.
pub(crate) fn each(seeds: impl Iterator<Item = u64> + Send, run: impl Fn(u64) + Sync) {
    let seeds = Lock::new(seeds);
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| std::iter::from_fn(|| seeds.lock().next()).for_each(&run));
        }
    });
}
