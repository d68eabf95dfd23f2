//! The object store of a run with `--snapshot-store`: one that the demo starts, or a prefix in the user's own.

use std::path::Path;

use anyhow::{Context, Result, bail};
use bequest_harness::{StoreKind, TestStore};
use bequest_recovery::record::Uuid;
use bequest_recovery::store::{Client, DELETE_NAMES_MAX, Location, Reply, Request, Settings};

/// The value of `--snapshot-store`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Private(StoreKind),
    Existing(Location),
}

impl Choice {
    /// Parses the value. This is not left to clap, whose error would quote a URL that may hold a secret.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Ok(match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Self::Private(StoreKind::for_tests()?),
            "s3" => Self::Private(StoreKind::S3),
            "file" => Self::Private(StoreKind::File),
            _ => Self::Existing(Location::parse(text).context("--snapshot-store takes s3, file or a URL")?),
        })
    }
}

#[derive(Debug)]
pub(crate) enum Store {
    /// A store that the demo has started in the run's directory.
    Private(TestStore),
    /// A new prefix below the user's URL.
    Existing(Location),
}

impl Store {
    /// Starts a private store in `dir`, or chooses the prefix `name` in an existing one.
    pub(crate) async fn start(choice: Choice, dir: &Path, name: &str) -> Result<Self> {
        match choice {
            Choice::Private(kind) => {
                if kind == StoreKind::S3 {
                    println!("starting SeaweedFS, an S3 server, which takes 15 s");
                }
                Ok(Self::Private(TestStore::start_in(kind, dir).await?))
            }
            Choice::Existing(parent) => {
                let location = Location::parse(&format!("{parent}/{name}")).context("invalid --snapshot-store")?;
                if let Some(dir) = location.directory() {
                    // `create_dir` fails if the directory exists. It is therefore this run's, and may be deleted
                    // afterwards.
                    let created = dir.parent().map_or(Ok(()), std::fs::create_dir_all);
                    created
                        .and_then(|()| std::fs::create_dir(dir))
                        .with_context(|| format!("cannot create {}: check --snapshot-store", dir.display()))?;
                }
                Ok(Self::Existing(location))
            }
        }
    }

    pub(crate) fn url(&self) -> String {
        match self {
            Self::Private(store) => store.url(),
            Self::Existing(location) => location.to_string(),
        }
    }

    /// The variables with which `bequest` reaches the store.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        match self {
            Self::Private(store) => store.environment(),
            Self::Existing(_) => std::env::vars_os()
                .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)))
                .filter(|(key, _)| key.starts_with("AWS_"))
                .collect(),
        }
    }

    /// Stops a private server, or says where objects were `kept` in the user's store.
    pub(crate) fn close(self, kept: bool) {
        if let (Self::Existing(location), true) = (self, kept) {
            eprintln!("rebirth: any objects of this run are kept in {location}");
        }
    }

    /// Deletes the run's objects from the user's store. No node may be running.
    pub(crate) async fn clean(&self, group: Uuid) -> Result<()> {
        let Self::Existing(location) = self else { return Ok(()) };
        if let Some(dir) = location.directory() {
            return Ok(std::fs::remove_dir_all(dir)?);
        }
        let client = Client::open(location, &Settings::from_env())?;
        let names = match client.execute(Request::List(group)).await {
            Reply::Names(names) => names,
            other => bail!("cannot list them: {other:?}"),
        };
        for batch in names.chunks(DELETE_NAMES_MAX) {
            if let Reply::Failed(why) = client.execute(Request::Delete(batch.to_vec())).await {
                bail!(why);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_is_a_kind_or_a_url_and_errors_hold_no_secret() {
        assert_eq!(Choice::parse("S3").expect("a kind"), Choice::Private(StoreKind::S3));
        assert_eq!(Choice::parse("file").expect("a kind"), Choice::Private(StoreKind::File));
        assert!(matches!(Choice::parse("file:///shared/dir"), Ok(Choice::Existing(_))));
        for text in ["hunter2", "s3://key:hunter2@bucket/prefix", "s3://bucket/prefix?secret=hunter2"] {
            let error = format!("{:#}", Choice::parse(text).expect_err(text));
            assert!(error.contains("takes s3, file or a URL") && !error.contains("hunter2"), "{error}");
        }
    }
}
