//! The plain copy with which the steps are compared.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Result;

/// Copies through a buffer, because the kernel might share the file's blocks instead.
pub(super) async fn synced_copy(from: &Path, to: &Path) -> Result<()> {
    let mut from = File::open(from)?;
    let mut to = File::create_new(to)?;
    let copy = move || {
        let mut buffer = vec![0; 8 << 20];
        loop {
            match from.read(&mut buffer)? {
                0 => return to.sync_all(),
                bytes => to.write_all(&buffer[..bytes])?,
            }
        }
    };
    Ok(tokio::task::spawn_blocking(copy).await??)
}
