//! Locks that the kernel gives to one process at a time, and releases when that process dies.
//!
//! A node's registration names the locks of its process. A starting process that holds one of them knows that its
//! predecessor has ended, and need not ask it. Every name includes the kernel's boot ID, which a cloned disk does not
//! carry over.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The locks of this process. Without any, a restart after a crash waits for the old ZooKeeper session to expire.
#[derive(Debug, Default)]
pub(crate) struct HostLocks {
    pub(crate) names: Vec<u64>,
    _socket: Option<UnixDatagram>,
}

impl HostLocks {
    /// Names the data directory, which the caller must have locked, and a socket that stands for the node on this
    /// host. The first survives a new container, and the second a lost disk.
    pub(crate) fn take(data_dir: &Path, cluster: &str, node: u64) -> Self {
        let Ok(boot) = fs::read_to_string(BOOT_ID) else { return Self::default() };
        let directory = fs::metadata(data_dir).ok().map(|found| format!("directory {} {}", found.dev(), found.ino()));
        let (socket, address) = bind(&format!("bequest-{:016x}-{node}", hash(cluster))).ok().unzip();
        let names = [directory, address].into_iter().flatten().map(|lock| hash(&format!("{boot} {lock}"))).collect();
        Self { names, _socket: socket }
    }

    /// The nodes of a test kit share one process, which runs each of them once at a time.
    pub(crate) fn of_sandbox() -> Self {
        Self { names: vec![0], _socket: None }
    }
}

/// Binds an abstract socket, which receives nothing. Returns it with a description that includes its network namespace.
#[cfg(target_os = "linux")]
fn bind(name: &str) -> io::Result<(UnixDatagram, String)> {
    use std::os::linux::net::SocketAddrExt;

    let namespace = fs::read_link("/proc/thread-self/ns/net")?;
    let socket = UnixDatagram::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?;
    socket.shutdown(std::net::Shutdown::Read)?;
    Ok((socket, format!("socket {} {name}", namespace.display())))
}

#[cfg(not(target_os = "linux"))]
fn bind(_: &str) -> io::Result<(UnixDatagram, String)> {
    Err(io::ErrorKind::Unsupported.into())
}

fn hash(text: &str) -> u64 {
    twox_hash::XxHash3_128::oneshot(text.as_bytes()) as u64
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_process_shares_a_lock_only_with_a_predecessor_that_has_released_it() {
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let cluster = own.path().display().to_string();
        let first = HostLocks::take(own.path(), &cluster, 1);
        let names = first.names.clone();
        let shared = |dir: &Path, node| {
            HostLocks::take(dir, &cluster, node).names.iter().filter(|name| names.contains(name)).count()
        };
        assert_eq!([shared(other.path(), 1), shared(other.path(), 2)], [0, 0]);
        drop(first);
        assert_eq!([shared(own.path(), 1), shared(other.path(), 1), shared(other.path(), 2)], [2, 1, 0]);
    }
}
