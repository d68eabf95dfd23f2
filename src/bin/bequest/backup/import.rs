//! `bequest backup --from-etcd`: logs in to etcd, and says what an import lacks.

use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use bequest::backup::Imported;
use bequest::etcd::client::{Client, Error};
use bequest::etcd::proto::AuthenticateRequest;

use crate::options::Backup;
use crate::recipes::secured;

const PASSWORD_BYTES_MAX: usize = 4096;

pub(super) async fn connect(Backup { import, .. }: &Backup) -> Result<Client> {
    // A foreign etcd must not be sent the token of the cluster's secret.
    let (credentials, _) = import.security.load(None)?;
    let endpoints = || import.from_etcd.iter().map(|text| text.trim());
    let client = secured(credentials.clone()).build(endpoints())?;
    let Some((name, file)) = import.user.clone().zip(import.password_file.clone()) else { return Ok(client) };
    ensure!(!name.contains(':'), "--user takes only a name; put the password in the --password-file");
    match client.call(AuthenticateRequest { name, password: read_password(file).await? }).await {
        Ok(response) => Ok(secured(credentials.with_token(&response.token)).build(endpoints())?),
        Err(Error::Refused { message, .. }) if message.contains("authentication is not enabled") => Ok(client),
        Err(error) => Err(error).context("cannot log in to etcd"),
    }
}

/// Reads the password from the first line of a file. Errors do not quote the path, which may be the password itself.
async fn read_password(path: PathBuf) -> Result<String> {
    let read = move || {
        let source: Box<dyn Read> =
            if path.as_os_str() == "-" { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
        let mut line = Vec::new();
        BufReader::new(source.take(PASSWORD_BYTES_MAX as u64 + 1)).read_until(b'\n', &mut line)?;
        std::io::Result::Ok(line)
    };
    // Read on a plain thread. The runtime waits for its blocking tasks when it shuts down, so with one of those a
    // signal could not end the wait for a pipe.
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(read()).is_ok())?;
    let line = line.await?.context("cannot read the --password-file")?;
    ensure!(
        line.len() <= PASSWORD_BYTES_MAX,
        "the first line of the --password-file is too long: limit={PASSWORD_BYTES_MAX} bytes; check the path"
    );
    let text = String::from_utf8(line).ok().context("the --password-file is not UTF-8")?;
    let password = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
    ensure!(!password.is_empty(), "the --password-file has no password in its first line");
    Ok(password.to_owned())
}

/// Returns what an import lacks or may lack, in a line for each thing.
pub(super) fn caveats(imported: Imported) -> Vec<String> {
    let Imported { revision, missed_revisions, may_miss_revisions, is_unchecked, had_authentication, .. } = imported;
    let mut lines = Vec::new();
    if missed_revisions > 0 {
        let content = match (imported.has_missed_writes, may_miss_revisions) {
            (true, _) => "clients have written",
            (false, true) => "clients may have written",
            (false, false) => "only leases have ended",
        };
        lines.push(format!("The backup lacks the {missed_revisions} revisions after {revision}, in which {content}."));
    }
    if may_miss_revisions {
        lines.push(format!(
            "The backup may lack writes: could not check etcd after the copy, because it was unreachable or compacted, \
             or the login had expired. It is complete if `etcdctl endpoint status -w json` still shows revision {revision}."
        ));
    }
    if is_unchecked {
        lines.push(
            "Release 0.1.0 saved this snapshot without a checksum, so a corrupt key or value goes unnoticed. It \
             has no leases either: the lease of each key gets a TTL of 60 s."
                .to_owned(),
        );
    }
    if had_authentication {
        lines.push(
            "etcd's users and roles are not copied. Give its clients the tokens of `bequest secret for-clients`."
                .to_owned(),
        );
    }
    lines
}
