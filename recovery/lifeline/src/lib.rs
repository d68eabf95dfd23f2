//! A port whose connections close as soon as the process is killed, however much memory it has.
//!
//! **This crate is internal to `bequest`,** and may change in any release.
//!
//! Linux frees a killed process's memory before it closes its files. That takes about 0.1 ms per resident megabyte,
//! during which its peers notice nothing. Only the last thread to exit frees the memory, though, and a thread with its
//! own file descriptor table closes its files as soon as it exits. [`Lifeline`] is such a thread.
//!
//! If that thread happens to be the last one, the other threads exit without delay, and the process's ordinary
//! connections close at once. A peer that watches both kinds of connection thus always detects the kill before the
//! memory is freed.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The maximum number of connections. A further one closes the oldest, whose owner may reconnect.
pub const CONNECTIONS_MAX: usize = 64;

// The delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
// How long a drop tries to wake the thread. That normally takes microseconds.
const WAKE_LIMIT: Duration = Duration::from_millis(500);
const WAKE_PAUSE: Duration = Duration::from_micros(100);

/// A port whose connections close when the process exits, or when this is dropped.
///
/// It sends each connection the nonce, as eight little-endian bytes, and nothing else.
#[derive(Debug)]
pub struct Lifeline {
    address: SocketAddr,
    stopped: Arc<AtomicBool>,
    // `None` only during the drop.
    thread: Option<JoinHandle<()>>,
}

impl Lifeline {
    /// Listens on a free port of `address`.
    ///
    /// # Errors
    /// If the address cannot be bound, or the thread cannot get its own descriptor table. That needs Linux 5.9 or
    /// later, and a sandbox may forbid it.
    pub fn start(address: IpAddr, nonce: u64) -> io::Result<Self> {
        let stopped = Arc::<AtomicBool>::default();
        // Only plain data may cross between the threads: a descriptor would refer to another file, or to none.
        let (bound_sender, bound) = mpsc::channel();
        let thread = {
            let stopped = stopped.clone();
            std::thread::Builder::new()
                .name("bequest-life".into())
                .spawn(move || run(address, nonce, &stopped, &bound_sender))?
        };
        let address = bound.recv().map_err(io::Error::other)??;
        Ok(Self { address, stopped, thread: Some(thread) })
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.address.port()
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        self.stopped.store(true, Ordering::Release);
        thread.thread().unpark();
        // The thread is blocked in `accept`, so connect to wake it. If that fails, it exits at the next connection.
        let began = Instant::now();
        drop(reachable(self.address).into_iter().find_map(|to| TcpStream::connect_timeout(&to, WAKE_LIMIT).ok()));
        while !thread.is_finished() && began.elapsed() < WAKE_LIMIT {
            std::thread::park_timeout(WAKE_PAUSE);
        }
        if thread.is_finished() {
            // The thread never panics.
            drop(thread.join());
        }
    }
}

/// Where this process may reach a port that it listens on. A host with only IPv4 can bind `[::]`, but has no `::1`.
fn reachable(address: SocketAddr) -> Vec<SocketAddr> {
    if !address.ip().is_unspecified() {
        return vec![address];
    }
    let ipv4 = SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()));
    let ipv6 = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
    if address.is_ipv6() { vec![ipv6, ipv4] } else { vec![ipv4] }
}

fn run(address: IpAddr, nonce: u64, stopped: &AtomicBool, bound_sender: &mpsc::Sender<io::Result<SocketAddr>>) {
    let listen = || {
        isolate_thread()?;
        let listener = TcpListener::bind((address, 0))?;
        Ok((listener.local_addr()?, listener))
    };
    // `start` waits for this message, so sending it cannot fail.
    match listen() {
        Ok((address, listener)) => {
            drop(bound_sender.send(Ok(address)));
            accept(listener, nonce, stopped);
        }
        Err(error) => drop(bound_sender.send(Err(error))),
    }
}

fn accept(listener: TcpListener, nonce: u64, stopped: &AtomicBool) {
    let mut connections = Vec::with_capacity(CONNECTIONS_MAX);
    while !stopped.load(Ordering::Acquire) {
        let Ok((mut connection, _)) = listener.accept() else {
            std::thread::park_timeout(ACCEPT_PAUSE);
            continue;
        };
        connections.retain_mut(is_open);
        if connections.len() == CONNECTIONS_MAX {
            connections.remove(0);
        }
        // Eight bytes always fit in a new connection's send buffer.
        let greeted = connection.set_nonblocking(true).and_then(|()| connection.write_all(&nonce.to_le_bytes()));
        if greeted.is_ok() {
            connections.push(connection);
        }
    }
    // Close the listener first: a peer that sees its connection close and reconnects must be refused.
    drop(listener);
}

/// Whether the peer is still connected. Peers never send anything, so one that does counts as closed.
fn is_open(connection: &mut TcpStream) -> bool {
    matches!(connection.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// Gives the current thread its own empty file descriptor table, and blocks all signals on it.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "none of these calls has a safe interface")]
fn isolate_thread() -> io::Result<()> {
    let mut signals = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigfillset` initialises the set that `pthread_sigmask` reads, and a null pointer asks for no old set.
    //
    // A signal handler may write to a descriptor whose number means another file here, so none may run on this thread.
    let blocked = unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut())
    };
    if blocked != 0 {
        return Err(io::Error::from_raw_os_error(blocked));
    }
    // Not `unshare`, which containers usually forbid.
    //
    // SAFETY: the call takes no pointers. It closes descriptors only in this thread's new table: the spawning thread
    // waits in `start` and shares the old table, so the kernel makes a copy. This thread owns no earlier descriptor,
    // and passes none that it opens to another thread. It runs only the code in this file, without logging or
    // callbacks.
    let done = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_UNSHARE) };
    if done != 0 {
        return Err(io::Error::last_os_error());
    }
    // Drop the copies of the standard streams, so that a reader sees end-of-file when the process closes them.
    let null = std::fs::File::options().read(true).write(true).open("/dev/null")?;
    for standard in 0..3 {
        // SAFETY: as above, this affects only this thread's table. The numbers 0 to 2 must stay occupied, or the next
        // sockets would take them.
        if unsafe { libc::dup2(null.as_raw_fd(), standard) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn isolate_thread() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}
