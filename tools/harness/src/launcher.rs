//! Compiles `deploy/FastFailover.java`, once per process and installation.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use crate::error::file_error;
use crate::{Error, Installation};

pub(crate) const CLASS: &str = "FastFailover";
/// A symbolic link to the example. Cargo packages the file's contents.
const SOURCE: &str = include_str!("../FastFailover.java");

/// The names and contents of the launcher's class files. They stay in memory, because statics are never dropped.
#[derive(Clone)]
pub(crate) struct Launcher(Vec<(OsString, Vec<u8>)>);

impl Launcher {
    /// Returns the launcher, or why it cannot run. The first call for an installation blocks for about a second.
    pub(crate) fn of(installation: &Installation) -> Result<Self, String> {
        static COMPILED: Mutex<Vec<(Installation, Result<Launcher, String>)>> = Mutex::new(Vec::new());
        let mut compiled = COMPILED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, result)) = compiled.iter().find(|(known, _)| known == installation) {
            return result.clone();
        }
        let result = Self::compile(installation).map_err(|error| error.to_string());
        compiled.push((installation.clone(), result.clone()));
        result
    }

    fn compile(installation: &Installation) -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        let source = format!("{CLASS}.java");
        let java = |arguments: &[&str], failure: &str| {
            let mut java = Command::new(installation.java());
            java.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(class_path(installation));
            let output = java.args(arguments).current_dir(&dir).output()?;
            output.status.success().then_some(()).ok_or_else(|| io::Error::other(failure))
        };
        fs::write(dir.path().join(&source), SOURCE)?;
        // Unlike a `javac` in PATH, the runtime's own compiler always has the runtime's version.
        // The source path keeps it from also compiling the sources in a Debian jar.
        let compile = ["com.sun.tools.javac.Main", "-proc:none", "-sourcepath", ".", "-d", CLASS, &source];
        java(&compile, "compiling it needs a JDK, such as default-jdk-headless, and ZooKeeper 3.8 or 3.9")?;
        java(&[CLASS, "--check"], "it needs ZooKeeper 3.8 or 3.9")?;
        let read = |file: fs::DirEntry| Ok((file.file_name(), fs::read(file.path())?));
        fs::read_dir(dir.path().join(CLASS))?.map(|file| read(file?)).collect::<io::Result<_>>().map(Self)
    }

    /// Writes the classes below a server's working directory, where [`class_path`] finds them.
    pub(crate) fn install(&self, dir: &Path) -> Result<(), Error> {
        let dir = dir.join(CLASS);
        fs::create_dir_all(&dir)
            .and_then(|()| self.0.iter().try_for_each(|(name, class)| fs::write(dir.join(name), class)))
            .map_err(file_error("write", &dir))
    }
}

pub(crate) fn class_path(installation: &Installation) -> OsString {
    let mut path = installation.class_path().to_owned();
    path.push(format!(":{CLASS}"));
    path
}
