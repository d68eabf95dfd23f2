//! Reports the steps of an import on stderr.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs `work`. Prints its name at once and every five seconds, with the size of the file that it writes, if any.
pub(crate) fn step<T>(name: &str, output: Option<&Path>, work: impl FnOnce() -> T) -> T {
    eprintln!("import: {name}");
    let began = Instant::now();
    std::thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let file = output.and_then(|path| path.metadata().ok());
                let written = file.map_or_else(String::new, |file| format!(", {} MiB written", file.len() >> 20));
                eprintln!("import: {name}: {} s{written}", began.elapsed().as_secs());
            }
        });
        work()
    })
}
