//! Locates Java and ZooKeeper's jars.

use crate::Error;
use crate::process::{Process, find_program};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEBIAN_JAR: &str = "/usr/share/java/zookeeper.jar";
// Debian's class path has no logger. This one writes the server's log to standard error.
const DEBIAN_LOGGER: &str = "/usr/share/java/slf4j-simple.jar";
// Debian's class path also lacks parts of Netty, which TLS needs.
const DEBIAN_NETTY: [&str; 2] = ["/usr/share/java/netty-codec.jar", "/usr/share/java/netty-resolver.jar"];
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);
const HOME_VARIABLE: &str = "ZOOKEEPER_HOME";

/// A ZooKeeper that can be started here: a Java runtime and a class path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    java: PathBuf,
    class_path: OsString,
}

impl Installation {
    /// Uses the jars in `home` or `home/lib`.
    ///
    /// # Errors
    /// [`Error::NoJava`], or [`Error::NoJars`] if there is no ZooKeeper in that folder.
    pub fn below(home: &Path) -> Result<Self, Error> {
        let java = java()?;
        let no_jars = || Error::NoJars { home: home.to_owned() };
        let home = home.canonicalize().map_err(|_| no_jars())?;
        let folders: Vec<PathBuf> = [home.clone(), home.join("lib")].into_iter().filter(|dir| has_jar(dir)).collect();
        if folders.is_empty() {
            return Err(no_jars());
        }
        // An unpacked release keeps its logger's settings in `conf`; without them it logs everything. Java expands `*`.
        let parts = std::iter::once(home.join("conf")).chain(folders.into_iter().map(|dir| dir.join("*")));
        let class_path = std::env::join_paths(parts).map_err(|_| no_jars())?;
        Ok(Self { java, class_path })
    }

    /// Debian's package `zookeeper`.
    ///
    /// # Errors
    /// [`Error::NoJava`], or [`Error::NoDebianPackage`] if it is not installed.
    pub fn debian() -> Result<Self, Error> {
        let jar = Path::new(DEBIAN_JAR);
        if !jar.is_file() {
            return Err(Error::NoDebianPackage { path: jar.to_owned() });
        }
        // The jar's manifest names the jars it needs.
        let mut class_path = OsString::from(DEBIAN_JAR);
        for jar in [DEBIAN_LOGGER].into_iter().chain(DEBIAN_NETTY).filter(|jar| Path::new(jar).is_file()) {
            class_path.push(":");
            class_path.push(jar);
        }
        Ok(Self { java: java()?, class_path })
    }

    /// Uses `home` if it is given, or else `ZOOKEEPER_HOME`, or else Debian's package.
    ///
    /// # Errors
    /// As [`Installation::below`] and [`Installation::debian`].
    pub fn find(home: Option<&Path>) -> Result<Self, Error> {
        match home.map(Path::to_owned).or_else(home_from_environment) {
            Some(home) => Self::below(&home),
            None => Self::debian(),
        }
    }

    /// The installations to test against: Debian's, if it is installed, and that in `ZOOKEEPER_HOME`, if it is set.
    ///
    /// # Errors
    /// As [`Installation::find`]: the list is never empty.
    pub fn every() -> Result<Vec<Self>, Error> {
        let mut all = Vec::from_iter(Self::debian().into_iter().chain([Self::find(None)?]));
        all.dedup();
        Ok(all)
    }

    /// The ZooKeeper release, such as `3.8.0`. Runs Java, but starts no server.
    ///
    /// # Errors
    /// As [`crate::ProcessBuilder::run`], or [`Error::Ended`] if no version is printed.
    pub async fn version(&self) -> Result<String, Error> {
        const CLASS: &str = "org.apache.zookeeper.Version";
        let command = Process::builder(&self.java).arg("-cp").arg(&self.class_path).arg(CLASS);
        let (status, output) = command.run(VERSION_TIMEOUT).await?;
        let line = output.lines().find(|line| line.starts_with(|c: char| c.is_ascii_digit()));
        match line.and_then(|line| line.split(['-', ',']).next()) {
            Some(version) if status.success() => Ok(version.to_owned()),
            _ => Err(Error::Ended { name: CLASS.to_owned(), status, log_tail: output }),
        }
    }

    /// The Java program.
    pub fn java(&self) -> &Path {
        &self.java
    }

    /// The class path to give to Java.
    pub fn class_path(&self) -> &std::ffi::OsStr {
        &self.class_path
    }
}

fn home_from_environment() -> Option<PathBuf> {
    std::env::var_os(HOME_VARIABLE).filter(|home| !home.is_empty()).map(PathBuf::from)
}

fn java() -> Result<PathBuf, Error> {
    let home = std::env::var_os("JAVA_HOME").map(|home| Path::new(&home).join("bin/java"));
    home.filter(|java| java.is_file()).or_else(|| find_program("java")).ok_or(Error::NoJava)
}

fn has_jar(dir: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return false;
    };
    entries.flatten().any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name == "zookeeper.jar"
            || name
                .strip_prefix("zookeeper-")
                .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()) && rest.ends_with(".jar"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_jars_is_refused_with_what_to_do() {
        let dir = tempfile::tempdir().expect("temporary folders can be made");
        let error = Installation::below(dir.path()).expect_err("the folder is empty");
        assert!(matches!(&error, Error::NoJars { home } if home == dir.path()), "{error:?}");
        assert!(error.to_string().contains("ZOOKEEPER_HOME"), "{error}");
    }

    #[test]
    fn a_missing_folder_is_refused_by_its_name() {
        let error = Installation::below(Path::new("/nowhere/at/all")).expect_err("there is no such folder");
        assert!(error.to_string().contains("/nowhere/at/all/lib"), "{error}");
    }
}
