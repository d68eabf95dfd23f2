//! A directory that serves as an object store, and can be made unavailable.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use percent_encoding::percent_encode;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::object::{ESCAPED, StoredObject};
use crate::Error;
use crate::error::file_error;

/// The file with which `bequest init` marks a directory as a store. It is not an object.
const MARKER: &str = "bequest-store";

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    /// A regular file, which changes places with `root` during an outage.
    spare: PathBuf,
}

impl Directory {
    pub(super) fn create(dir: &Path) -> Result<Self, Error> {
        let root = dir.join("objects");
        let spare = dir.join("spare");
        fs::create_dir(&root).map_err(file_error("create", &root))?;
        fs::write(&spare, "").map_err(file_error("create", &spare))?;
        Ok(Self { root, spare })
    }

    pub(super) fn create_prefix(&self, prefix: &str) -> Result<(), Error> {
        let path = self.root.join(prefix);
        fs::create_dir(&path).map_err(file_error("create", &path))
    }

    pub(super) fn url(&self, prefix: &str) -> String {
        format!("file://{}", percent_encode(self.root.join(prefix).as_os_str().as_bytes(), ESCAPED))
    }

    /// The exchange is atomic, so a client gets `ENOTDIR` and never sees an object as missing.
    pub(super) fn set_available(&self, available: bool) -> Result<(), Error> {
        if self.root.is_dir() == available {
            return Ok(());
        }
        renameat_with(CWD, &self.root, CWD, &self.spare, RenameFlags::EXCHANGE)
            .map_err(|error| file_error("exchange", &self.root)(error.into()))
    }

    pub(super) fn list(&self, prefix: &str) -> Result<Vec<StoredObject>, Error> {
        let top = self.root.join(prefix);
        let mut objects = Vec::new();
        collect(&top, "", &mut objects).map_err(file_error("list", &top))?;
        Ok(objects)
    }

    pub(super) fn read(&self, key: &str) -> Result<Bytes, Error> {
        let path = self.root.join(key);
        fs::read(&path).map(Bytes::from).map_err(file_error("read", &path))
    }

    pub(super) fn write(&self, key: &str, content: &[u8]) -> Result<(), Error> {
        let path = self.root.join(key);
        let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
        parent.and_then(|()| fs::write(&path, content)).map_err(file_error("write", &path))
    }

    pub(super) fn delete(&self, key: &str) -> Result<(), Error> {
        let path = self.root.join(key);
        unless_gone(fs::remove_file(&path)).map_err(file_error("delete", &path))
    }
}

fn collect(dir: &Path, prefix: &str, objects: &mut Vec<StoredObject>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        // Nodes may delete entries meanwhile.
        unless_gone(entry.metadata().and_then(|metadata| {
            if metadata.is_dir() {
                return collect(&entry.path(), &format!("{name}/"), objects);
            }
            // Clients write to `NAME#N`, and rename that.
            if !name.contains('#') && name != MARKER {
                objects.push(StoredObject { name, bytes: metadata.len() });
            }
            Ok(())
        }))?;
    }
    Ok(())
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
