//! Detects a database that a newer RocksDB has opened.
//!
//! Builds of one release can link different libraries. An older one would report what it cannot read as corruption, and
//! rewrites files as soon as it opens them.

use std::path::Path;
use std::sync::{Once, OnceLock};
use std::{fmt, fs};

use rocksdb::{DB, Env, InfoLogger, LogLevel, Options};

/// If a newer RocksDB than the linked one has opened the database in `dir`, returns its version and the linked one.
///
/// RocksDB writes its version to an `OPTIONS` file at each open. It works without these files, so unreadable ones are
/// skipped. This changes nothing in `dir`.
pub fn newer_rocksdb(dir: &Path) -> Option<(String, String)> {
    let files = fs::read_dir(dir).ok()?.flatten();
    let options = files.filter(|file| file.file_name().to_string_lossy().starts_with("OPTIONS-"));
    let texts = options.filter_map(|file| fs::read(file.path()).ok());
    let found = texts.filter_map(|text| Version::after("rocksdb_version=", &String::from_utf8_lossy(&text))).max()?;
    Version::linked().filter(|linked| *linked < found).map(|linked| (found.to_string(), linked.to_string()))
}

/// Patch releases share their formats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    fn after(label: &str, text: &str) -> Option<Self> {
        let mut numbers = text.split_once(label)?.1.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }

    /// RocksDB's C interface has no call for it, but every open logs it.
    fn linked() -> Option<Self> {
        static LINKED: OnceLock<Version> = OnceLock::new();
        static PROBE: Once = Once::new();
        PROBE.call_once(|| {
            let Ok(memory) = Env::mem_env() else { return };
            let mut options = Options::default();
            options.set_env(&memory);
            options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Info, |_, line| {
                if let Some(version) = Self::after("RocksDB version: ", line) {
                    LINKED.get_or_init(|| version);
                }
            }));
            // This fails, because the file system in memory is empty. The bindings would create any other path on disk.
            let _ = DB::open(&options, "/");
        });
        LINKED.get().copied()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
