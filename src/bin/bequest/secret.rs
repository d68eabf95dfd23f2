//! `bequest secret`: makes a cluster's secret, and writes the files that other programs need from it.

use std::fs::{DirBuilder, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result};
use bequest::security::{Access, EnsembleKind, Secret};
use tempfile::NamedTempFile;

use crate::logging::print;
use crate::options::SecretCommand;

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// `load` is not called for a new secret, whose file the environment may already name.
pub(crate) fn secret(command: SecretCommand, load: impl FnOnce() -> Result<Option<Secret>>) -> Result<()> {
    let load = || load()?.context("no secret was given; pass --secret-file, or set BEQUEST_SECRET_FILE");
    match command {
        SecretCommand::New { dedicated_ensemble, output } => {
            let kind = if dedicated_ensemble { EnsembleKind::Dedicated } else { EnsembleKind::Shared };
            new(&Secret::generate(kind), output.as_deref())
        }
        SecretCommand::Show => {
            print(&describe(&load()?));
            Ok(())
        }
        SecretCommand::ForClients { dir } => write_all(&dir, &client_files(&load()?, &std::path::absolute(&dir)?)?),
        SecretCommand::ForZookeeper { dir, names } => {
            let secret = load()?;
            let (user, password) = secret.zookeeper_digest();
            let files = match secret.ensemble() {
                EnsembleKind::Dedicated => {
                    vec![
                        ("ca.pem", PUBLIC, secret.ca_pem()),
                        ("server.pem", PRIVATE, secret.zookeeper_server_pem(&names)),
                    ]
                }
                EnsembleKind::Shared => vec![("credentials", PRIVATE, format!("digest {user}:{password}\n"))],
            };
            write_all(&dir, &files)
        }
    }
}

fn new(secret: &Secret, output: Option<&Path>) -> Result<()> {
    let line = format!("{}\n", secret.reveal());
    let Some(path) = output else {
        return std::io::stdout().write_all(line.as_bytes()).context("cannot write to stdout");
    };
    let written = stage(path, PRIVATE, &line).and_then(|file| Ok(file.persist_noclobber(path)?));
    written.with_context(|| format!("cannot create {}; a secret replaces no existing file", path.display()))?;
    print(&format!("wrote {}: {}", path.display(), describe(secret)));
    Ok(())
}

fn describe(secret: &Secret) -> String {
    let ensemble = match secret.ensemble() {
        EnsembleKind::Dedicated => "dedicated",
        EnsembleKind::Shared => "shared",
    };
    format!("fingerprint={} ensemble={ensemble}", secret.fingerprint())
}

/// A file's name, mode and content.
type Derived = (&'static str, u32, String);

fn client_files(secret: &Secret, dir: &Path) -> Result<Vec<Derived>> {
    let [read_only, read_write] = [Access::ReadOnly, Access::ReadWrite].map(|access| secret.token(access));
    let ca = dir.join("ca.pem");
    let ca = ca.to_str().filter(|path| !path.contains(char::is_control));
    let ca = ca.context("the directory's path is not printable UTF-8; choose another")?;
    let for_curl = ca.replace('\\', r"\\").replace('"', r#"\""#);
    let for_shell = shlex::try_quote(ca)?;
    let curlrc = format!("cacert = \"{for_curl}\"\nproto-default = https\noauth2-bearer = {read_write}\n");
    Ok(vec![
        ("ca.pem", PUBLIC, secret.ca_pem()),
        ("read-write.token", PRIVATE, format!("{read_write}\n")),
        ("read-only.token", PRIVATE, format!("{read_only}\n")),
        ("tokens", PRIVATE, format!("read-write {read_write}\nread-only {read_only}\n")),
        ("curlrc", PRIVATE, curlrc),
        ("etcdctl.env", PRIVATE, format!("export ETCDCTL_CACERT={for_shell} ETCDCTL_USER=bequest:{read_write}\n")),
    ])
}

fn write_all(dir: &Path, files: &[Derived]) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o755).create(dir);
    created.with_context(|| format!("cannot create {}", dir.display()))?;
    for (name, mode, content) in files {
        let path = dir.join(name);
        let written = stage(&path, *mode, content).and_then(|file| Ok(file.persist(&path)?));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    let names: Vec<_> = files.iter().map(|(name, ..)| *name).collect();
    print(&format!("wrote to {}: {}", dir.display(), names.join(", ")));
    Ok(())
}

/// Writes a durable temporary file beside `path`. It is private from its creation on, unless `mode` opens it.
fn stage(path: &Path, mode: u32, content: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(std::path::absolute(path)?.with_file_name(""))?;
    file.write_all(content.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    Ok(file)
}
