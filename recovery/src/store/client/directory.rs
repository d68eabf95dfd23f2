//! A store in a shared directory.
//!
//! The directory holds a marker file. Without it, the directory is taken for an empty mount point: nothing is written
//! there, and no object is reported as missing.

mod access;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use self::access::{failed, inherit};
use super::Listed;
use super::activity::Activity;
use super::error::{Fault, LISTED_NAMES_MAX};
use crate::format::pack::{OBJECT_BYTES_MAX, ObjectName};
use crate::format::record::Uuid;

/// The name of the marker file. Only its existence matters.
const MARKER: &str = "bequest-store";
/// The directories between the root and an object: group, ballot and upload.
const DEPTH: usize = 3;
/// A deletion can remove an empty directory just after a writer has created it.
const WRITE_ATTEMPTS_MAX: usize = 5;
/// The mode of the directories that hold objects, until [`inherit`] shares them.
const PRIVATE: u32 = 0o700;
/// The root and its marker hold no data, and the operator may yet give them to another user.
const BY_UMASK: u32 = 0o777;
const NOT_EXECUTABLE: u32 = 0o666;

pub(super) struct Directory {
    root: Arc<Root>,
}

impl Directory {
    /// `prefix` is the absolute path without its first slash.
    pub(super) fn new(prefix: &str, activity: &Arc<Activity>) -> Self {
        Self { root: Arc::new(Root { path: Path::new("/").join(prefix), activity: activity.clone() }) }
    }

    pub(super) async fn create(&self) -> Result<(), Fault> {
        self.blocking(|root| {
            if root.require_marker().is_ok() {
                return Ok(());
            }
            let marker = root.path.join(MARKER);
            let text = "Marks a snapshot store of bequest. Do not delete this file.\n";
            let missing = root.path.ancestors().take_while(|directory| !directory.exists()).count();
            root.write(&marker, missing, BY_UMASK, text.as_bytes()).map_err(failed("write", &marker))
        })
        .await
    }

    pub(super) async fn write(&self, name: ObjectName, bytes: Bytes) -> Result<(), Fault> {
        self.blocking(move |root| {
            let path = root.path.join(name.to_string());
            for attempt in 1.. {
                root.require_marker()?;
                match root.write(&path, DEPTH, PRIVATE, &bytes) {
                    Ok(()) => break,
                    Err(error) if attempt < WRITE_ATTEMPTS_MAX && error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(failed("write", &path)(error)),
                }
            }
            root.activity.sent(bytes.len());
            root.require_marker()
        })
        .await
    }

    pub(super) async fn read(&self, name: ObjectName) -> Result<Option<Bytes>, Fault> {
        self.blocking(move |root| root.read(&root.path.join(name.to_string()))).await
    }

    /// Returns whether the object exists, and fails if its first byte cannot be read.
    pub(super) async fn peek(&self, name: ObjectName) -> Result<bool, Fault> {
        self.blocking(move |root| {
            let path = root.path.join(name.to_string());
            match File::open(&path).and_then(|mut file| file.read_exact(&mut [0])) {
                Err(error) if error.kind() == ErrorKind::NotFound => root.require_marker().map(|()| false),
                read => read.map(|()| true).map_err(failed("read", &path)),
            }
        })
        .await
    }

    /// Lists a group's objects. Includes those of which only a staging file exists, so that what a crashed writer left
    /// is deleted too.
    pub(super) async fn list(&self, group: Uuid, which: Listed) -> Result<Vec<ObjectName>, Fault> {
        self.blocking(move |root| {
            let mut names = Vec::new();
            root.require_marker()?;
            root.collect(&group.to_string(), DEPTH, &mut names)?;
            if which == Listed::Empty {
                names.retain(|name| {
                    root.activity.progress().note();
                    fs::metadata(root.path.join(name.to_string())).is_ok_and(|file| file.len() == 0)
                });
            }
            root.require_marker().map(|()| names)
        })
        .await
    }

    pub(super) async fn delete(&self, names: Vec<ObjectName>) -> Result<(), Fault> {
        self.blocking(move |root| root.delete(&names.into_iter().collect())).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Root) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let root = self.root.clone();
        tokio::task::spawn_blocking(move || work(&root)).await?
    }
}

/// The blocking operations.
struct Root {
    path: PathBuf,
    activity: Arc<Activity>,
}

impl Root {
    fn require_marker(&self) -> Result<(), Fault> {
        let marker = self.path.join(MARKER);
        match fs::metadata(&marker) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Fault::Unreachable(format!(
                "the store's marker file is missing: path={}; mount the shared directory on this host, or create the \
                 file again if it was deleted. The systemd unit hides /home and /tmp",
                marker.display()
            ))),
            result => result.map(drop).map_err(failed("read", &marker)),
        }
    }

    /// Replaces a file atomically and durably. Creates the `depth` directories above it, as far as they are missing.
    fn write(&self, path: &Path, depth: usize, mode: u32, bytes: &[u8]) -> io::Result<()> {
        let ancestors: Vec<_> = path.ancestors().skip(1).take(depth + 1).collect();
        for directory in ancestors.iter().take(depth).rev() {
            match DirBuilder::new().mode(mode).create(directory) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                // An existing directory needs this step too, because its creator may have crashed before it.
                _ => inherit(&File::open(directory)?, directory)?,
            }
        }
        let (mut file, staged) = stage(path, mode & NOT_EXECUTABLE)?;
        let written = inherit(&file, &staged).and_then(|()| file.write_all(bytes)).and_then(|()| file.sync_all());
        if let Err(error) = written.and_then(|()| fs::rename(&staged, path)) {
            drop(fs::remove_file(&staged));
            return Err(error);
        }
        for directory in ancestors {
            self.activity.progress().note();
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    fn read(&self, path: &Path) -> Result<Option<Bytes>, Fault> {
        let (size, file) = match File::open(path).and_then(|file| Ok((file.metadata()?.len(), file))) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.require_marker().map(|()| None),
            opened => opened.map_err(failed("read", path))?,
        };
        if size > OBJECT_BYTES_MAX {
            return Err(Fault::TooLarge(size));
        }
        let mut bytes = Vec::with_capacity(size as usize);
        match file.take(size).read_to_end(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::IsADirectory => return Ok(None),
            read => self.activity.received(read.map_err(failed("read", path))?),
        }
        Ok(Some(bytes.into()))
    }

    fn collect(&self, directory: &str, depth: usize, names: &mut Vec<ObjectName>) -> Result<(), Fault> {
        for entry in self.entries(directory)? {
            if depth > 1 {
                self.collect(&entry, depth - 1, names)?;
            } else {
                names.extend(object_of(&entry));
            }
        }
        if names.len() > LISTED_NAMES_MAX {
            return Err(Fault::TooMany);
        }
        Ok(())
    }

    fn delete(&self, names: &BTreeSet<ObjectName>) -> Result<(), Fault> {
        self.require_marker()?;
        let uploads: BTreeSet<_> = names.iter().map(|&name| ObjectName { pack: 0, ..name }.to_string()).collect();
        for upload in uploads.iter().map(|first| first.strip_suffix("/0").unwrap_or(first)) {
            for entry in self.entries(upload)? {
                if object_of(&entry).is_some_and(|name| names.contains(&name)) {
                    let path = self.path.join(entry);
                    match fs::remove_file(&path) {
                        Err(error) if error.kind() != ErrorKind::NotFound => {
                            return Err(failed("delete", &path)(error));
                        }
                        _ => self.activity.progress().note(),
                    }
                }
            }
            // This stops at the first directory that is not empty.
            let _ = self.path.join(upload).ancestors().take(DEPTH).try_for_each(fs::remove_dir);
        }
        self.require_marker()
    }

    /// Returns the paths in a directory, relative to the root. There are none if it is absent or a file.
    fn entries(&self, directory: &str) -> Result<Vec<String>, Fault> {
        let path = self.path.join(directory);
        let read = |entries: fs::ReadDir| {
            let relative = |entry: fs::DirEntry| format!("{directory}/{}", entry.file_name().to_string_lossy());
            entries.map(|entry| entry.map(relative)).collect()
        };
        let entries = match fs::read_dir(&path).and_then(read) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
            result => result.map_err(failed("list", &path))?,
        };
        self.activity.progress().note();
        Ok(entries)
    }
}

/// Creates the first free one of the files `PATH#1`, `PATH#2` and so on.
fn stage(path: &Path, mode: u32) -> io::Result<(File, PathBuf)> {
    let mut attempt = 0_u64;
    loop {
        attempt += 1;
        let staged = PathBuf::from(format!("{}#{attempt}", path.display()));
        match File::options().write(true).create_new(true).mode(mode).open(&staged) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            file => return Ok((file?, staged)),
        }
    }
}

/// Returns the object that a file holds or is staged for.
fn object_of(file: &str) -> Option<ObjectName> {
    match file.split_once('#') {
        Some((name, attempt)) => attempt.parse::<u64>().ok().and(ObjectName::parse(name)),
        None => ObjectName::parse(file),
    }
}
