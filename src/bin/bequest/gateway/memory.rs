//! Keeps the gateway's group in a file, so that a restart does not make it serve whichever group answers first.
//!
//! The file is named after `--listen`, which distinguishes the gateways of one host. It applies for as long as `--group`
//! and at least one endpoint stay the same: replacing a node keeps it, and pointing the gateway elsewhere does not.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::identity::Group;
use super::poll::TIMEOUT;
use super::record::Record;

/// Far more than the endpoints of a group need.
const FILE_BYTES_MAX: u64 = 1 << 20;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-');
const FORGETS: &str = "cannot remember the group, so a restart may serve another one; give --state-dir a writable \
                       directory, and restart the gateway";

pub(super) struct Memory {
    /// `None` if the gateway has no place for it.
    path: Option<PathBuf>,
    name: Option<String>,
    endpoints: Vec<String>,
    /// What was last read, or given to a write.
    record: Option<Record>,
}

impl Memory {
    /// Reads the file of the gateway on `listen`, from the directory `given` or the default one.
    ///
    /// # Errors
    /// If the file is corrupt, or `given` has no file and cannot take one. An unusable default directory only causes a
    /// warning, because a gateway must also start in a read-only container.
    pub(super) fn open(given: Option<&Path>, listen: &str, name: Option<&str>, endpoints: &[&str]) -> Result<Self> {
        let name = name.map(str::to_owned);
        let endpoints = endpoints.iter().map(|endpoint| endpoint.to_ascii_lowercase()).collect();
        let mut memory = Self { path: None, name, endpoints, record: None };
        let Some(dir) = given.map(Path::to_owned).or_else(default_dir) else {
            tracing::warn!("{FORGETS}");
            return Ok(memory);
        };
        let path = dir.join(file_name(listen));
        let prepared = prepare(&dir);
        let unreadable = |cause: String| {
            anyhow!(
                "cannot read the gateway's state: path={} cause={cause}; check --endpoints, and delete the file",
                path.display()
            )
        };
        let record = match read(&path) {
            Ok(bytes) => Some(Record::parse(&bytes).map_err(unreadable)?),
            Err(error) if error.kind() == ErrorKind::NotFound || prepared.is_err() => None,
            Err(error) => return Err(unreadable(error.to_string())),
        };
        if let (Err(error), None) = (prepared, &record) {
            if given.is_some() {
                bail!("--state-dir needs a writable directory: path={} cause={error}", dir.display());
            }
            tracing::warn!(dir = %dir.display(), %error, "{FORGETS}");
            return Ok(memory);
        }
        match record {
            Some(record) if memory.is_meant_by(&record) => {
                tracing::info!(uuid = record.uuid, path = %path.display(), "serving the group from before the restart");
                memory.record = Some(record);
            }
            Some(record) => {
                tracing::warn!(uuid = record.uuid, "forgetting a group: --group or all endpoints have changed");
            }
            None => {}
        }
        memory.path = Some(path);
        Ok(memory)
    }

    fn is_meant_by(&self, record: &Record) -> bool {
        record.name == self.name && record.endpoints.iter().any(|endpoint| self.endpoints.contains(endpoint))
    }

    pub(super) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    pub(super) fn group(&self) -> Option<Group> {
        self.record.as_ref().map(|record| Group { uuid: record.uuid.clone(), epoch: record.epoch })
    }

    /// Durably records `group` with the present settings, unless the file has them. A full or hanging disk must not stop
    /// the clients, so a failure only causes a warning.
    pub(super) async fn keep(&mut self, Group { uuid, epoch }: &Group) {
        let Some(path) = &self.path else { return };
        let is_current = |old: &Record| old.uuid == *uuid && old.epoch == *epoch && old.endpoints == self.endpoints;
        if self.record.as_ref().is_some_and(is_current) {
            return;
        }
        let record =
            Record { name: self.name.clone(), endpoints: self.endpoints.clone(), uuid: uuid.clone(), epoch: *epoch };
        let text = record.encode();
        self.record = Some(record);
        let target = path.clone();
        let written = async { timeout(TIMEOUT, spawn_blocking(move || write(&target, &text))).await?? };
        if let Err(error) = written.await {
            tracing::warn!(path = %path.display(), %error, "{FORGETS}");
        }
    }
}

/// Returns the directory that systemd has made for the service, or else that for the user's state.
fn default_dir() -> Option<PathBuf> {
    let variable = |name| std::env::split_paths(&std::env::var_os(name)?).find(|path| path.is_absolute());
    let of_user = || variable("XDG_STATE_HOME").or_else(|| Some(std::env::home_dir()?.join(".local/state")));
    variable("STATE_DIRECTORY").or_else(|| Some(of_user()?.join("bequest")))
}

fn file_name(listen: &str) -> String {
    format!("gateway-{}.json", utf8_percent_encode(&listen.replace(':', "-"), ESCAPED))
}

/// Creates `dir`, and checks that it takes a file.
fn prepare(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    tempfile::tempfile_in(dir).map(drop)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().expect("the path was joined to a directory");
    let mut file = NamedTempFile::with_prefix_in(".gateway-", dir)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("fixtures/state-1.json");
    const LISTEN: &str = "127.0.0.1:2379";

    fn group() -> Group {
        Group { uuid: "0123456789abcdef0123456789abcdef".to_owned(), epoch: 3 }
    }

    #[tokio::test]
    async fn the_state_file_matches_its_fixture() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let open = || Memory::open(Some(dir.path()), LISTEN, Some("orders"), &["Zoo2:8101", "zoo3:8101"]);
        open()?.keep(&group()).await;
        assert_eq!(std::fs::read_to_string(dir.path().join("gateway-127.0.0.1-2379.json"))?, FIXTURE);
        assert_eq!(open()?.group(), Some(group()));
        Ok(())
    }

    #[tokio::test]
    async fn the_group_outlasts_replaced_nodes_but_not_other_settings() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let open = |listen, name, endpoints: [&str; 2]| Memory::open(Some(dir.path()), listen, name, &endpoints);
        open(LISTEN, None, ["a:1", "b:1"])?.keep(&group()).await;
        for endpoints in [["b:1", "c:1"], ["d:1", "c:1"]] {
            let mut memory = open(LISTEN, None, endpoints)?;
            assert_eq!(memory.group(), Some(group()), "{endpoints:?}");
            memory.keep(&group()).await;
        }
        assert_eq!(open(LISTEN, None, ["a:1", "b:1"])?.group(), None);
        assert_eq!(open(LISTEN, Some("orders"), ["d:1", "c:1"])?.group(), None);
        assert_eq!(open("[::1]:2379", None, ["d:1", "c:1"])?.group(), None);
        Ok(())
    }

    #[test]
    fn a_bad_file_or_directory_is_refused_with_the_remedy() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join(file_name(LISTEN));
        let refusal = |dir: &Path| Memory::open(Some(dir), LISTEN, None, &["a:1"]).err().expect("an error").to_string();
        let newer = FIXTURE.replace("\"format\":1", "\"format\":2");
        for (text, cause) in [("", "not JSON"), (&newer, "format=2"), (&FIXTURE.replace("abc", ""), "bad uuid")] {
            std::fs::write(&path, text)?;
            let error = refusal(dir.path());
            assert!(error.contains(cause) && error.contains("delete the file"), "{error}");
        }
        assert!(refusal(&path).contains("--state-dir needs a writable directory"));
        Ok(())
    }
}
