//! Checks a checkpoint before it is published or installed.
//!
//! A corrupt copy has its node rebuilt, so an error that says nothing about the copy must be a [`CouldNotCheck`].

use std::fs;
use std::path::Path;

use bequest::durable::{CouldNotCheck, Error, Result};
use rocksdb::{DB, ErrorKind, IteratorMode, ReadOptions};

use crate::adapter::{family, options};

pub(crate) fn verify(path: &Path) -> Result<()> {
    let options = options();
    // A copy from another release of the service may have other column families.
    let names = DB::list_cf(&options, path).map_err(classify)?;
    let families = names.iter().map(|name| (name, options.clone()));
    let db = DB::open_cf_with_opts_for_read_only(&options, path, families, false).map_err(classify)?;
    check_manifest(&db)?;
    names.iter().try_for_each(|name| read_all(&db, name).map_err(classify))
}

/// RocksDB takes a truncated MANIFEST for the result of a crash, and opens an older state without an error. But a
/// checkpoint has only the files that its whole MANIFEST names.
fn check_manifest(db: &DB) -> Result<()> {
    let named = db.live_files().map_err(classify)?.len();
    let mut found = 0;
    for entry in fs::read_dir(db.path()).map_err(CouldNotCheck::new)? {
        let path = entry.map_err(CouldNotCheck::new)?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            found += 1;
        }
    }
    if named != found {
        return Err(format!("the copy's MANIFEST does not match its SST files: named={named} found={found}").into());
    }
    Ok(())
}

/// The `rocksdb` crate lacks `VerifyChecksum`, but a full scan reads every data block too.
fn read_all(db: &DB, name: &str) -> Result<(), rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options.fill_cache(false);
    db.iterator_cf_opt(family(db, name), options, IteratorMode::Start).try_for_each(|entry| entry.map(drop))
}

/// RocksDB also calls it corruption if it cannot access a file that its MANIFEST names, and then quotes the I/O error.
pub(crate) fn is_corruption(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Corruption && (lacks_a_file(error) || !error.as_ref().contains("IO error"))
}

/// RocksDB reports some missing files as I/O errors, and the crate passes on only the text.
fn lacks_a_file(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("No such file or directory")
}

fn classify(error: rocksdb::Error) -> Error {
    if is_corruption(&error) || lacks_a_file(&error) {
        return error.into();
    }
    CouldNotCheck::new(error).into()
}
