//! A port whose connections end as soon as the process is killed, however much memory it has.
//!
//! Linux frees the memory of a killed process before it closes its files: about a tenth of a millisecond for each
//! resident megabyte, in which its peers see nothing. Only the last of its threads has to free the memory, though, and
//! a thread with a table of files of its own closes them as soon as it ends itself. [`Lifeline`] is such a thread.
//!
//! Should it happen to be the last one, then nothing holds up the others, and all other connections of the process end
//! at once. So whoever watches an ordinary connection as well always learns of the death before the memory is freed.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{mpsc, Arc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Connections that are kept. The oldest is ended for one more; its owner may come again.
pub const CONNECTIONS_MAX: usize = 64;

// Wait when no connection can be accepted, for instance for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
// How long a dropped lifeline tries to wake its thread. It takes microseconds.
const WAKE_LIMIT: Duration = Duration::from_millis(500);
const WAKE_PAUSE: Duration = Duration::from_micros(100);

/// A port whose connections end when the process does, or when this is dropped.
///
/// Each connection is told the nonce, eight bytes in little endian, and nothing more.
#[derive(Debug)]
pub struct Lifeline {
    address: SocketAddr,
    over: Arc<AtomicBool>,
    // Always there until dropped.
    thread: Option<JoinHandle<()>>,
}

impl Lifeline {
    /// Listens on a free port of this address.
    ///
    /// # Errors
    /// If the address cannot be listened on, and where the system does not give a thread files of its own: on anything
    /// but Linux 5.9 or later, or where a sandbox forbids it.
    pub fn start(address: IpAddr, nonce: u64) -> io::Result<Self> {
        let over = Arc::<AtomicBool>::default();
        // Nothing but plain data may pass: a descriptor means another file on the other side, or none.
        let (told, bound) = mpsc::channel();
        let thread = {
            let over = over.clone();
            std::thread::Builder::new().name("bequest-life".into()).spawn(move || run(address, nonce, &over, &told))?
        };
        let address = bound.recv().map_err(io::Error::other)??;
        Ok(Self { address, over, thread: Some(thread) })
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.address.port()
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        self.over.store(true, Ordering::Release);
        thread.thread().unpark();
        // It waits for a connection. If it cannot be given one, it ends with the next that somebody else makes.
        let began = Instant::now();
        drop(reachable(self.address).into_iter().find_map(|to| TcpStream::connect_timeout(&to, WAKE_LIMIT).ok()));
        while !thread.is_finished() && began.elapsed() < WAKE_LIMIT {
            std::thread::park_timeout(WAKE_PAUSE);
        }
        if thread.is_finished() {
            // Nothing in there panics.
            drop(thread.join());
        }
    }
}

/// Where this process may reach a port that it listens on. A host with only IPv4 can bind `[::]`, but has no `::1`.
fn reachable(address: SocketAddr) -> Vec<SocketAddr> {
    if !address.ip().is_unspecified() {
        return vec![address];
    }
    let ipv6 = address.is_ipv6().then_some(IpAddr::V6(Ipv6Addr::LOCALHOST));
    ipv6.into_iter().chain([Ipv4Addr::LOCALHOST.into()]).map(|ip| SocketAddr::new(ip, address.port())).collect()
}

fn run(address: IpAddr, nonce: u64, over: &AtomicBool, told: &mpsc::Sender<io::Result<SocketAddr>>) {
    let listen = || {
        seclude()?;
        let listener = TcpListener::bind((address, 0))?;
        Ok((listener.local_addr()?, listener))
    };
    // Whoever started this thread waits for the answer.
    match listen() {
        Ok((address, listener)) => {
            drop(told.send(Ok(address)));
            accept(listener, nonce, over);
        }
        Err(error) => drop(told.send(Err(error))),
    }
}

fn accept(listener: TcpListener, nonce: u64, over: &AtomicBool) {
    let mut connections = Vec::with_capacity(CONNECTIONS_MAX);
    while !over.load(Ordering::Acquire) {
        let Ok((mut connection, _)) = listener.accept() else {
            std::thread::park_timeout(ACCEPT_PAUSE);
            continue;
        };
        connections.retain_mut(is_open);
        if connections.len() == CONNECTIONS_MAX {
            connections.remove(0);
        }
        // Eight bytes fit any new connection.
        let greeted = connection.set_nonblocking(true).and_then(|()| connection.write_all(&nonce.to_le_bytes()));
        if greeted.is_ok() {
            connections.push(connection);
        }
    }
    // Before the connections: who sees one end and comes again must be refused.
    drop(listener);
}

/// Whether the other side still listens, in both senses: it has nothing to say here.
fn is_open(connection: &mut TcpStream) -> bool {
    matches!(connection.read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// Gives the current thread a table of file descriptors of its own, with nothing in it, and keeps the process' signal
/// handlers away from it.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "none of these calls has a safe interface")]
fn seclude() -> io::Result<()> {
    let mut signals = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: `sigfillset` initialises the set that `pthread_sigmask` reads, and a null pointer asks for no old set.
    //
    // A handler may write to a descriptor, and would find another file under its number here: so none runs here.
    let blocked = unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut())
    };
    if blocked != 0 {
        return Err(io::Error::from_raw_os_error(blocked));
    }
    // Not `unshare`, which containers usually forbid.
    //
    // SAFETY: no memory is passed. Descriptors are closed in this thread's new table only: the old one is shared with
    // the thread that waits for this one to listen, so there is a copy. This thread owns no descriptor from before,
    // none that it opens is given to another thread, and nothing runs on it but this file: no logging, no foreign code.
    let done = unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_UNSHARE) };
    if done != 0 {
        return Err(io::Error::last_os_error());
    }
    // Whoever reads the process' output to its end must see one when the process closes it.
    let null = std::fs::File::options().read(true).write(true).open("/dev/null")?;
    for standard in 0..3 {
        // SAFETY: as above, this thread's own table. Standard input, output and error must be something: what is opened next
        // would otherwise take their numbers.
        if unsafe { libc::dup2(null.as_raw_fd(), standard) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn seclude() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}
