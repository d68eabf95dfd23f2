//! Errors from starting processes and injecting faults.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

/// An error from the harness. Its message names the remedy, if there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No Java runtime: ZooKeeper cannot be started here.
    #[error(
        "no java found in JAVA_HOME or PATH: install Java 11 or later, as by `apt-get install default-jre-headless`"
    )]
    NoJava,
    /// Debian's ZooKeeper package is not installed.
    #[error(
        "no ZooKeeper at {}: run `apt-get install default-jre-headless zookeeper`, or name a folder with \
         ZooKeeper's jars by --zookeeper DIR or ZOOKEEPER_HOME", .path.display()
    )]
    NoDebianPackage {
        /// Where the package puts its jar.
        path: PathBuf,
    },
    /// The named folder holds no ZooKeeper jars.
    #[error(
        "no zookeeper-*.jar in {0} or {0}/lib: let --zookeeper DIR or ZOOKEEPER_HOME name the folder of an unpacked \
         ZooKeeper, or unset it to use Debian's package", .home.display()
    )]
    NoJars {
        /// The folder that was named.
        home: PathBuf,
    },
    /// etcd is not installed.
    #[error("no etcd in PATH: run `scripts/install bench` or `apt-get install etcd-server`, or measure without it")]
    NoEtcd,
    /// The `bequest` executable was not found.
    #[error(
        "no bequest executable at {}: install or build it next to this program, or pass --program", .program.display()
    )]
    NoNodeProgram {
        /// The path that was tried.
        program: PathBuf,
    },
    /// A program could not be started.
    #[error("cannot start program={program}")]
    Spawn {
        /// The program.
        program: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A process has exited unexpectedly.
    #[error("process exited: name={name}, {status}; the end of its log:\n{log_tail}")]
    Ended {
        /// The process.
        name: String,
        /// Its exit status.
        status: ExitStatus,
        /// The last lines of its log.
        log_tail: String,
    },
    /// A process did not become ready in time.
    #[error("not ready after {waited:?}: name={name}, waiting for {wanted}; the end of its log:\n{log_tail}")]
    NotReady {
        /// The process.
        name: String,
        /// The awaited condition.
        wanted: String,
        /// The time waited.
        waited: Duration,
        /// The last lines of its log.
        log_tail: String,
    },
    /// A signal was meant for a process that is not running.
    #[error("not running: name={name}")]
    NotRunning {
        /// The process.
        name: String,
    },
    /// A signal could not be sent.
    #[error("cannot signal name={name}, pid={pid}")]
    Signal {
        /// The process.
        name: String,
        /// Its process ID.
        pid: u32,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A file or folder of the harness could not be used.
    #[error("cannot {action} {}", .path.display())]
    File {
        /// The attempted action.
        action: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The folder for a run's data is in use.
    #[error("{} is not empty: pass an empty or new directory to --dir", .dir.display())]
    NotEmpty {
        /// The folder.
        dir: PathBuf,
    },
    /// A server did not answer, or its answer could not be parsed.
    #[error("no usable answer from server={address} to `{command}`: {answer}")]
    Answer {
        /// The server.
        address: SocketAddr,
        /// The four-letter word or HTTP path that was requested.
        command: String,
        /// The response, or why there was none.
        answer: String,
    },
    /// An address could not be bound.
    #[error("cannot bind address={address}; if it is in use, stop the process that holds it")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// No free port was found.
    #[error("no free port below the ephemeral range after {tried} attempts")]
    NoFreePort {
        /// The number of ports that were tried.
        tried: u32,
    },
    /// An ensemble has no leader, or several servers claim to lead.
    #[error("ensemble without exactly one leader: modes={modes}")]
    NoLeader {
        /// The mode of each server.
        modes: String,
    },
    /// SeaweedFS is not installed.
    #[error(
        "SeaweedFS (weed) is not installed: install seaweedfs from conda-forge, as `scripts/install test` does, or use \
         a file store"
    )]
    NoSeaweed,
    /// `BEQUEST_TEST_STORE` has an unknown value.
    #[error("invalid BEQUEST_TEST_STORE={value:?}: use s3 or file, or unset it")]
    StoreKind {
        /// The value.
        value: String,
    },
}

/// Turns an I/O error into an [`Error::File`].
pub(crate) fn file_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |source| Error::File { action, path, source }
}
