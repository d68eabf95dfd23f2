//! A store in a shared directory.
//!
//! The directory holds a marker file. Without it, the directory is taken for an empty mount point: nothing is written
//! there, and no object is reported as missing.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::ObjectStoreExt;

use super::activity::Activity;
use super::error::{causes, Fault, LISTED_NAMES_MAX};
use crate::format::pack::{ObjectName, OBJECT_BYTES_MAX};
use crate::format::record::Uuid;

/// Only its existence matters.
const MARKER: &str = "bequest-store";
/// The directories between the root and an object: group, ballot and upload.
const DEPTH: usize = 3;
/// A deletion can remove an empty directory just after a writer has created it.
const WRITE_ATTEMPTS_MAX: usize = 5;

pub(super) struct Directory {
    store: LocalFileSystem,
    root: Arc<Root>,
    prefix: object_store::path::Path,
}

impl Directory {
    /// `prefix` is the absolute path without its first slash.
    pub(super) fn new(prefix: &str, activity: &Arc<Activity>) -> Result<Self, String> {
        Ok(Self {
            store: LocalFileSystem::new().with_fsync(true),
            root: Arc::new(Root { path: Path::new("/").join(prefix), activity: activity.clone() }),
            prefix: object_store::path::Path::parse(prefix).map_err(|error| error.to_string())?,
        })
    }

    pub(super) async fn create(&self) -> Result<(), Fault> {
        if self.blocking(Root::require_marker).await.is_ok() {
            return Ok(());
        }
        let text = "Marks a snapshot store of bequest. Do not delete this file.\n";
        self.store.put(&self.path(MARKER), text.into()).await.map(drop).map_err(|error| self.fault("write", &error))
    }

    pub(super) async fn write(&self, name: ObjectName, bytes: Bytes) -> Result<(), Fault> {
        for attempt in 1.. {
            self.blocking(Root::require_marker).await?;
            match self.store.put(&self.path(&name.to_string()), bytes.clone().into()).await {
                Ok(_) => break,
                Err(error) if attempt < WRITE_ATTEMPTS_MAX && lost_directory(&error) => {}
                Err(error) => return Err(self.fault("write", &error)),
            }
        }
        self.root.activity.sent(bytes.len());
        self.blocking(move |root| root.sync_ancestors(name).and_then(|()| root.require_marker())).await
    }

    pub(super) async fn read(&self, name: ObjectName) -> Result<Option<Bytes>, Fault> {
        let object = match self.store.get(&self.path(&name.to_string())).await {
            Ok(object) if object.meta.size > OBJECT_BYTES_MAX => return Err(Fault::TooLarge(object.meta.size)),
            Ok(object) => object,
            Err(object_store::Error::NotFound { .. }) => {
                return self.blocking(Root::require_marker).await.map(|()| None)
            }
            Err(error) => return Err(self.fault("read", &error)),
        };
        let bytes = object.bytes().await.map_err(|error| self.fault("read", &error))?;
        self.root.activity.received(bytes.len());
        Ok(Some(bytes))
    }

    /// Includes objects of which only a staging file exists, so that what a crashed writer left is deleted too.
    pub(super) async fn list(&self, group: Uuid) -> Result<Vec<ObjectName>, Fault> {
        self.blocking(move |root| {
            let mut names = Vec::new();
            root.require_marker()?;
            root.collect(&group.to_string(), DEPTH, &mut names)?;
            root.require_marker().map(|()| names)
        })
        .await
    }

    pub(super) async fn delete(&self, names: Vec<ObjectName>) -> Result<(), Fault> {
        self.blocking(move |root| root.delete(&names.into_iter().collect())).await
    }

    fn path(&self, name: &str) -> object_store::path::Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    fn fault(&self, action: &str, error: &object_store::Error) -> Fault {
        let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
        Fault::Other(format!("cannot {action} in {}: {cause}", self.root.path.display()))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Root) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let root = self.root.clone();
        tokio::task::spawn_blocking(move || work(&root)).await?
    }
}

/// The blocking operations that `object_store` lacks.
struct Root {
    path: PathBuf,
    activity: Arc<Activity>,
}

impl Root {
    fn require_marker(&self) -> Result<(), Fault> {
        let marker = self.path.join(MARKER);
        match fs::metadata(&marker) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Fault::Other(format!(
                "the store's marker file is missing: path={}; mount the shared directory on this host, or create the \
                 file again if it was deleted",
                marker.display()
            ))),
            result => result.map(drop).map_err(failed("read", &marker)),
        }
    }

    /// Makes the path to an object durable. `object_store` syncs only the directories that the same call created.
    fn sync_ancestors(&self, name: ObjectName) -> Result<(), Fault> {
        for directory in self.path.join(name.to_string()).ancestors().skip(2).take(DEPTH) {
            File::open(directory).and_then(|file| file.sync_all()).map_err(failed("sync", directory))?;
            self.activity.progress().note();
        }
        Ok(())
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
                            return Err(failed("delete", &path)(error))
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

/// Returns the object that a file holds or is being written for. `object_store` stages `NAME` as `NAME#1`.
fn object_of(file: &str) -> Option<ObjectName> {
    match file.split_once('#') {
        Some((name, attempt)) => attempt.parse::<u64>().ok().and(ObjectName::parse(name)),
        None => ObjectName::parse(file),
    }
}

/// `create_dir_all` reports a directory that another writer created, and a deletion removed, as existing.
fn lost_directory(error: &object_store::Error) -> bool {
    let mut errors = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    errors.any(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists))
}

fn failed<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Fault + 'a {
    move |error| Fault::Other(format!("cannot {action} {}: {error}", path.display()))
}
