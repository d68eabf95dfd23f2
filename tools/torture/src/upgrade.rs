//! Rolling upgrades and rollbacks of the ZooKeeper ensemble.
//!
//! The ensemble starts on the older release. Each `member-upgrade` fault switches one member, so the ensemble stays
//! mixed across rounds and meets the other faults in that state. When all members are upgraded, they are rolled back
//! in the same way. The plan chooses the order.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bequest_harness::{Ensemble, Installation, Mode, ZooKeeperServer};

/// An installed ZooKeeper release.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) installation: Installation,
    version: String,
}

impl Release {
    async fn of(installation: Installation) -> Result<Self> {
        Ok(Self { version: installation.version().await?, installation })
    }
}

/// The two releases between which members are switched.
#[derive(Debug)]
pub(crate) struct Releases {
    pub(crate) old: Release,
    pub(crate) new: Release,
}

impl Releases {
    /// Finds Debian's release and the one in `home` or `ZOOKEEPER_HOME`. Fails unless they differ.
    pub(crate) async fn find(home: Option<&Path>) -> Result<Self> {
        let named = Release::of(Installation::find(home)?).await?;
        let only = format!("only ZooKeeper {} is available", named.version);
        let debian = Installation::debian().ok().with_context(|| format!("{only}: install Debian's package too"))?;
        let debian = Release::of(debian).await?;
        ensure!(debian.version != named.version, "{only}: set --zookeeper or ZOOKEEPER_HOME to another release");
        let mut both = [debian, named];
        both.sort_by_key(|release| release.version.split('.').map(|part| part.parse::<u32>().ok()).collect::<Vec<_>>());
        let [old, new] = both;
        Ok(Self { old, new })
    }

    /// Both versions, for the report.
    pub(crate) fn describe(&self) -> String {
        format!("{} (rolling upgrades to {})", self.old.version, self.new.version)
    }

    /// Makes the server use the other release at its next start, and describes the change.
    pub(crate) fn switch(&self, server: &mut ZooKeeperServer) -> String {
        let (change, to) = if self.is_upgraded(server) { ("rollback", &self.old) } else { ("upgrade", &self.new) };
        server.set_installation(to.installation.clone());
        format!("{change} to ZooKeeper {}", to.version)
    }

    /// Checks that every member serves with its intended release, and lists the versions.
    pub(crate) async fn check(&self, ensemble: &Ensemble) -> Result<String> {
        let mut members = Vec::new();
        for server in ensemble.servers() {
            let info = server.info().await?;
            let intended = if self.is_upgraded(server) { &self.new.version } else { &self.old.version };
            ensure!(info.version == *intended, "server {} runs {}, not {intended}", server.address(), info.version);
            members.push(format!("{intended}{}", if info.mode == Mode::Leader { " (leader)" } else { "" }));
        }
        Ok(members.join(", "))
    }

    fn is_upgraded(&self, server: &ZooKeeperServer) -> bool {
        *server.installation() == self.new.installation
    }
}
