//! Builds `bequest` under `cargo run --bin rebirth`, which leaves that program missing or out of date.

use std::env;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const FAILURE: &str = "cannot build the bequest executable: build it yourself, and pass --program";

/// Builds `bequest` next to this program, if cargo started this program from its own package.
pub(crate) fn build_node_program() -> Result<()> {
    let is_own_package = env::var_os("CARGO_MANIFEST_DIR").is_some_and(|dir| dir == PACKAGE);
    if !is_own_package {
        return Ok(());
    }
    let Some(cargo) = env::var_os("CARGO") else { return Ok(()) };
    let own = env::current_exe().context(FAILURE)?;
    let (target, output) = own.parent().and_then(|dir| dir.parent().zip(dir.file_name())).context(FAILURE)?;
    let mut build = Command::new(cargo);
    build.args(["build", "--bin", "bequest", "--profile"]).arg(if output == "debug" { "dev".as_ref() } else { output });
    build.arg("--manifest-path").arg(Path::new(PACKAGE).join("Cargo.toml")).arg("--target-dir").arg(target);
    if cfg!(feature = "kerberos") {
        build.arg("--features=kerberos");
    }
    // Remove the variables that cargo set for this program. Build scripts such as ring's watch them, and would run
    // again.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            build.env_remove(name);
        }
    }
    ensure!(build.status().context(FAILURE)?.success(), FAILURE);
    Ok(())
}
