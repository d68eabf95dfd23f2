//! The warnings of all tests in this program. A test finds its own by its servers' addresses.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use tempfile::tempfile;

use super::wait::eventually;

static FILE: LazyLock<File> = LazyLock::new(|| {
    let file = tempfile().expect("a file");
    let writer = file.try_clone().expect("a descriptor");
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_ansi(false).with_writer(writer).init();
    file
});

pub(crate) fn capture() {
    LazyLock::force(&FILE);
}

fn text() -> String {
    let mut bytes = vec![0; FILE.metadata().expect("an open file").len() as usize];
    FILE.read_exact_at(&mut bytes, 0).expect("an open file");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The number of lines that contain all of `parts`.
pub(crate) fn count(parts: &[&str]) -> usize {
    text().lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}

/// Repeats `action` until a line contains all of `parts`.
pub(crate) async fn provoke(parts: &[&str], action: impl AsyncFn()) {
    let observe = async || {
        action().await;
        text()
    };
    eventually(&format!("a warning with {parts:?}"), observe, |_| count(parts) > 0).await;
}
