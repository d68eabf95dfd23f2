//! A child process that can be killed, paused and resumed, and that never outlives its parent.

use crate::Error;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::watch;

const LOG_TAIL_LINES: usize = 20;
const LOG_TAIL_BYTES: u64 = 64 * 1024;
// A killed process exits within milliseconds. After this long, it hangs in the kernel and waiting does not help.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(2);

/// The settings of a process. See [`Process::builder`].
#[derive(Clone)]
pub struct ProcessBuilder {
    name: String,
    program: OsString,
    args: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    not_inherited: Vec<String>,
    prefix: Vec<OsString>,
    dir: Option<PathBuf>,
    log: Option<PathBuf>,
}

// Omits the arguments and the environment, which may contain a password.
impl std::fmt::Debug for ProcessBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProcessBuilder")
            .field("name", &self.name)
            .field("program", &self.program)
            .finish_non_exhaustive()
    }
}

impl ProcessBuilder {
    /// Sets the process's name in error messages. Defaults to the program's file name.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.args.push(arg.as_ref().to_owned());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<A: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.args.extend(args.into_iter().map(|arg| arg.as_ref().to_owned()));
        self
    }

    /// Sets an environment variable, in addition to the inherited ones.
    #[must_use]
    pub fn env(mut self, key: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.environment.push((key.as_ref().to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Keeps the process from inheriting the environment variables whose names match.
    #[must_use]
    pub(crate) fn without_env_where(mut self, matches: impl Fn(&str) -> bool) -> Self {
        let keys = std::env::vars_os().filter_map(|(key, _)| key.into_string().ok());
        self.not_inherited.extend(keys.filter(|key| matches(key)));
        self
    }

    /// Starts the program through a wrapper that executes it, such as `ip netns exec NAME`.
    #[must_use]
    pub fn prefix<A: AsRef<OsStr>>(mut self, prefix: impl IntoIterator<Item = A>) -> Self {
        self.prefix = prefix.into_iter().map(|arg| arg.as_ref().to_owned()).collect();
        self
    }

    /// Sets the working directory. Defaults to the caller's.
    #[must_use]
    pub fn dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.dir = Some(dir.into());
        self
    }

    /// Appends standard output and standard error to this file. By default they are discarded.
    #[must_use]
    pub fn log(mut self, log: impl Into<PathBuf>) -> Self {
        self.log = Some(log.into());
        self
    }

    /// Starts the process.
    ///
    /// # Errors
    /// [`Error::Spawn`] if the program cannot be executed, [`Error::File`] if its log cannot be opened.
    pub fn spawn(&self) -> Result<Process, Error> {
        let mut argv = kill_with_parent();
        argv.extend(self.prefix.iter().cloned());
        argv.push(self.program.clone());
        argv.extend(self.args.iter().cloned());
        let mut command = Command::new(&argv[0]);
        for key in &self.not_inherited {
            command.env_remove(key);
        }
        command.args(&argv[1..]).envs(self.environment.iter().map(|(key, value)| (key, value))).stdin(Stdio::null());
        if let Some(dir) = &self.dir {
            command.current_dir(dir);
        }
        let (out, err) = self.output()?;
        command.stdout(out).stderr(err);
        let failed = |source| Error::Spawn { program: self.program.to_string_lossy().into_owned(), source };
        // Behind a wrapper, a missing program would look like one that started and exited.
        if find_program(&self.program).is_none() {
            return Err(failed(std::io::ErrorKind::NotFound.into()));
        }
        let child = spawn_on_lasting_thread(command).map_err(failed)?;
        Process::watch(child, self.name.clone(), self.log.clone()).map_err(failed)
    }

    /// Runs the program to completion, and returns its exit status and output.
    ///
    /// # Errors
    /// As [`spawn`](Self::spawn). If the program is still running after `limit`, it is killed, and the error is
    /// [`Error::NotReady`] with its output.
    pub async fn run(self, limit: Duration) -> Result<(ExitStatus, String), Error> {
        let dir = tempfile::tempdir().map_err(|source| Error::File {
            action: "make a folder in",
            path: std::env::temp_dir(),
            source,
        })?;
        let log = dir.path().join("log");
        let process = self.log(&log).spawn()?;
        let ended = tokio::time::timeout(limit, process.wait()).await;
        let output = fs::read_to_string(&log).unwrap_or_default();
        match ended {
            Ok(status) => Ok((status, output)),
            Err(_) => {
                let name = process.name.clone();
                let wanted = "it to exit".to_owned();
                Err(Error::NotReady { name, wanted, waited: limit, log_tail: output })
            }
        }
    }

    fn output(&self) -> Result<(Stdio, Stdio), Error> {
        let Some(path) = &self.log else {
            return Ok((Stdio::null(), Stdio::null()));
        };
        let failed = |source| Error::File { action: "open log", path: path.clone(), source };
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        let out = OpenOptions::new().create(true).append(true).open(path).map_err(failed)?;
        let err = out.try_clone().map_err(failed)?;
        Ok((out.into(), err.into()))
    }
}

/// A child process, which may have exited. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: String,
    pid: Pid,
    log: Option<PathBuf>,
    exit_state: Arc<ExitState>,
    exit: watch::Receiver<Option<ExitStatus>>,
}

/// Holds the exit status. Signals are sent under its lock, so that none can hit a reused process ID.
#[derive(Debug, Default)]
struct ExitState {
    status: Mutex<Option<ExitStatus>>,
    changed: Condvar,
}

impl ExitState {
    fn lock(&self) -> MutexGuard<'_, Option<ExitStatus>> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Process {
    /// Describes a program to start: a path, or a name to be looked for in `PATH`.
    pub fn builder(program: impl AsRef<OsStr>) -> ProcessBuilder {
        let program = program.as_ref().to_owned();
        let name = Path::new(&program).file_name().unwrap_or(&program).to_string_lossy().into_owned();
        ProcessBuilder {
            name,
            program,
            args: Vec::new(),
            environment: Vec::new(),
            // A child of `cargo test` must not conclude that `cargo run` started it.
            not_inherited: vec!["CARGO".to_owned()],
            prefix: Vec::new(),
            dir: None,
            log: None,
        }
    }

    fn watch(child: Child, name: String, log: Option<PathBuf>) -> std::io::Result<Self> {
        let pid = Pid::from_child(&child);
        let exit_state = Arc::new(ExitState::default());
        let (sender, exit) = watch::channel(None);
        let reaper = Arc::clone(&exit_state);
        std::thread::Builder::new().name(format!("reap-{name}")).spawn(move || reap(child, pid, &reaper, &sender))?;
        Ok(Self { name, pid, log, exit_state, exit })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().unsigned_abs()
    }

    /// Whether it has not exited yet. A paused process counts as running.
    pub fn is_running(&self) -> bool {
        self.exit_state.lock().is_none()
    }

    /// Waits until it exits, and returns its status.
    pub async fn wait(&self) -> ExitStatus {
        let mut exit = self.exit.clone();
        loop {
            if let Some(status) = *exit.borrow_and_update() {
                return status;
            }
            // The reaper sends before it exits, so a closed channel already holds the status.
            if exit.changed().await.is_err() {
                tokio::time::sleep(POLL).await;
            }
        }
    }

    /// Sends SIGKILL, and waits until it has exited. Does nothing if it already has.
    ///
    /// # Errors
    /// [`Error::Signal`] if the signal cannot be sent.
    pub async fn kill(&self) -> Result<ExitStatus, Error> {
        self.kill_now()?;
        Ok(self.wait().await)
    }

    /// Sends SIGKILL without waiting. Does nothing if it has already exited.
    ///
    /// # Errors
    /// [`Error::Signal`] if the signal cannot be sent.
    pub fn kill_now(&self) -> Result<(), Error> {
        match self.signal(Signal::KILL) {
            Err(Error::NotRunning { .. }) => Ok(()),
            other => other,
        }
    }

    /// Sends SIGTERM. Does not wait: see [`Process::wait`].
    ///
    /// # Errors
    /// [`Error::NotRunning`] or [`Error::Signal`].
    pub fn terminate(&self) -> Result<(), Error> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGSTOP, and waits until all its threads have stopped.
    ///
    /// # Errors
    /// [`Error::NotRunning`], [`Error::Signal`], or [`Error::NotReady`] if a thread does not stop.
    pub async fn pause(&self) -> Result<(), Error> {
        self.signal(Signal::STOP)?;
        let started = Instant::now();
        while !self.is_paused() {
            if !self.is_running() {
                return Err(Error::NotRunning { name: self.name.clone() });
            }
            if started.elapsed() > EXIT_WAIT_MAX {
                return Err(self.not_ready("all threads to stop", started.elapsed()));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Resumes it after [`Process::pause`].
    ///
    /// # Errors
    /// [`Error::NotRunning`] or [`Error::Signal`].
    pub fn resume(&self) -> Result<(), Error> {
        self.signal(Signal::CONT)
    }

    /// Whether all its threads are stopped, as after [`Process::pause`].
    pub fn is_paused(&self) -> bool {
        // The lock keeps the process ID from being reused meanwhile.
        let status = self.exit_state.lock();
        if status.is_some() {
            return false;
        }
        // Unlike `waitid`, `/proc` also shows the threads that a tracer holds.
        let Ok(threads) = fs::read_dir(format!("/proc/{}/task", self.pid())) else {
            return is_stopped(self.pid);
        };
        threads.flatten().all(|thread| {
            // The name in parentheses may contain anything, so the state follows the last `)`. A thread that has just
            // exited is unreadable, and counts as stopped.
            fs::read_to_string(thread.path().join("stat")).map_or(true, |stat| {
                stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['T', 't', 'X', 'Z']))
            })
        })
    }

    /// The path of its log, if it has one.
    pub fn log(&self) -> Option<&Path> {
        self.log.as_deref()
    }

    /// The last lines of its output.
    pub fn log_tail(&self) -> String {
        self.log.as_deref().map_or_else(|| "(no log is kept)".to_owned(), log_tail)
    }

    /// Waits until `text` appears in its log.
    ///
    /// # Errors
    /// [`Error::Ended`] if the process ends first, [`Error::NotReady`] after `limit`.
    pub async fn wait_for_log(&self, text: &str, limit: Duration) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            let ended = *self.exit.borrow();
            let found = self.log.as_deref().and_then(|path| fs::read(path).ok());
            if found.is_some_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)) {
                return Ok(());
            }
            if let Some(status) = ended {
                return Err(self.ended(status));
            }
            if started.elapsed() > limit {
                return Err(self.not_ready(&format!("{text:?} in its log"), started.elapsed()));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Checks that the process has not exited.
    ///
    /// # Errors
    /// [`Error::Ended`] if it has.
    pub fn check_running(&self) -> Result<(), Error> {
        match *self.exit_state.lock() {
            Some(status) => Err(self.ended(status)),
            None => Ok(()),
        }
    }

    /// An [`Error::NotReady`] about this process, with the end of its log.
    pub fn not_ready(&self, wanted: &str, waited: Duration) -> Error {
        Error::NotReady { name: self.name.clone(), wanted: wanted.to_owned(), waited, log_tail: self.log_tail() }
    }

    pub(crate) fn ended(&self, status: ExitStatus) -> Error {
        Error::Ended { name: self.name.clone(), status, log_tail: self.log_tail() }
    }

    fn signal(&self, signal: Signal) -> Result<(), Error> {
        let status = self.exit_state.lock();
        if status.is_some() {
            return Err(Error::NotRunning { name: self.name.clone() });
        }
        kill_process(self.pid, signal).map_err(|error| Error::Signal {
            name: self.name.clone(),
            pid: self.pid(),
            source: error.into(),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Nothing more can be done if this fails. The kernel kills the child when this process exits.
        let _ = self.kill_now();
        // Its ports and files should be free when this returns.
        let status = self.exit_state.lock();
        let _ = self.exit_state.changed.wait_timeout_while(status, EXIT_WAIT_MAX, |status| status.is_none());
    }
}

/// Whether a signal has stopped this child.
fn is_stopped(pid: Pid) -> bool {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    matches!(waitid(WaitId::Pid(pid), options), Ok(Some(status)) if status.stopped())
}

/// Waits for the child to exit, and then reaps it under the lock, because reaping frees its process ID.
fn reap(mut child: Child, pid: Pid, exit_state: &ExitState, exit: &watch::Sender<Option<ExitStatus>>) {
    loop {
        match waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT) {
            Err(rustix::io::Errno::INTR) => {}
            // macOS also reports a stopped child. Waiting for it under the lock would block its resumption.
            Ok(Some(status)) if status.stopped() || status.continued() => std::thread::park_timeout(POLL),
            _ => break,
        }
    }
    let mut status = exit_state.lock();
    // This fails only if something else has reaped the child, which has then exited too.
    *status = Some(child.wait().unwrap_or_default());
    exit.send_replace(*status);
    exit_state.changed.notify_all();
}

/// The end of the file at `path`, for an error message.
pub(crate) fn log_tail(path: &Path) -> String {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        Ok(lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
    };
    match read() {
        Ok(text) if text.is_empty() => "(empty)".to_owned(),
        Ok(text) => text,
        Err(error) => format!("({}: {error})", path.display()),
    }
}

/// Resolves `program`: as given if it is a path, or else by searching `PATH`.
pub(crate) fn find_program(program: impl AsRef<OsStr>) -> Option<PathBuf> {
    let program = Path::new(program.as_ref());
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|candidate| candidate.is_file())
}

/// The command prefix that makes the kernel kill a child when this process exits, for whatever reason. If this process
/// has exited before that takes effect, the child sees another parent and does not start the program.
///
/// `setpriv` is part of Debian's base system. Where it is missing, children outlive a killed parent.
fn kill_with_parent() -> Vec<OsString> {
    const UNLESS_ORPHANED: &str = r#"[ "$PPID" = "$0" ] && exec "$@""#;
    find_program("setpriv").map_or_else(Vec::new, |setpriv| {
        let argv = ["--pdeathsig", "KILL", "--", "sh", "-c", UNLESS_ORPHANED];
        let parent = std::process::id().to_string();
        [setpriv.into_os_string()].into_iter().chain(argv.map(OsString::from)).chain([parent.into()]).collect()
    })
}

/// Starts `command` on a thread that lives as long as this process.
///
/// The kernel sends the parent-death signal when the *thread* that started the child exits, and a runtime's threads
/// come and go.
fn spawn_on_lasting_thread(command: Command) -> std::io::Result<Child> {
    type Job = (Command, mpsc::Sender<std::io::Result<Child>>);
    static SPAWNER: Mutex<Option<mpsc::Sender<Job>>> = Mutex::new(None);

    let mut spawner = SPAWNER.lock().unwrap_or_else(PoisonError::into_inner);
    let jobs = match spawner.take() {
        Some(jobs) => jobs,
        None => {
            let (jobs, inbox) = mpsc::channel::<Job>();
            std::thread::Builder::new().name("spawner".to_owned()).spawn(move || {
                for (mut command, answer) in inbox {
                    // This cannot fail, because the caller waits for the answer.
                    let _ = answer.send(command.spawn());
                }
            })?;
            jobs
        }
    };
    let (answer, result) = mpsc::channel();
    let sent = jobs.send((command, answer));
    *spawner = Some(jobs);
    drop(spawner);
    match sent.map(|()| result.recv()) {
        Ok(Ok(child)) => child,
        Ok(Err(_)) | Err(_) => Err(std::io::Error::other("the thread that starts processes has ended")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_seen_without_proc() {
        let process = Process::builder("sleep").arg("600").spawn().expect("it starts");
        assert!(!is_stopped(process.pid));
        process.signal(Signal::STOP).expect("it runs");
        waitid(WaitId::Pid(process.pid), WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT).expect("it stops");
        assert_eq!([is_stopped(process.pid), is_stopped(process.pid)], [true; 2]);
        process.resume().expect("it runs");
        assert!(!is_stopped(process.pid));
    }
}
