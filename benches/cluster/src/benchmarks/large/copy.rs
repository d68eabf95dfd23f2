//! The plain copy with which the steps are compared.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Result;

const BUFFER_BYTES: usize = 8 << 20;

/// Creates a file to copy, which a file system cannot compress.
pub(super) async fn create_random(path: &Path, bytes: u64) -> Result<()> {
    let mut file = File::create_new(path)?;
    let write = move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        rand::fill(&mut buffer[..]);
        for _ in 0..bytes.div_ceil(BUFFER_BYTES as u64) {
            file.write_all(&buffer)?;
        }
        file.set_len(bytes)
    };
    Ok(tokio::task::spawn_blocking(write).await??)
}

/// Copies through a buffer, because the kernel might share the file's blocks instead.
pub(super) async fn synced_copy(from: &Path, to: &Path) -> Result<()> {
    let mut from = File::open(from)?;
    let mut to = File::create_new(to)?;
    let copy = move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match from.read(&mut buffer)? {
                0 => return to.sync_all(),
                bytes => to.write_all(&buffer[..bytes])?,
            }
        }
    };
    Ok(tokio::task::spawn_blocking(copy).await??)
}
