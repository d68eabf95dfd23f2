//! HAProxy with the settings of the three-host guide, in front of either bequest or etcd.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use bequest::security::ClientCredentials;
use bequest_harness::{confine, free_address, HttpClient, Method, Process, StatusCode};
use tokio::net::TcpStream;

use super::{poll, SETTLE_TIMEOUT};

/// The settings are read from the guide, so that the benchmarks measure what users are told to run.
const GUIDE: &str = include_str!("../../../../docs/guides/three-hosts.md");
const READY: &str = "/readyz";
/// Older versions of etcd have only this check.
const HEALTH: &str = "/health";
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Debian installs it outside an ordinary user's `PATH`.
const DEBIAN_PROGRAM: &str = "/usr/sbin/haproxy";

/// The installed program, if there is one.
pub(crate) fn program() -> Option<PathBuf> {
    ["haproxy", DEBIAN_PROGRAM].into_iter().find(|program| confine::is_installed(program)).map(PathBuf::from)
}

/// Waits until all servers pass their health check, and starts HAProxy. Returns it with the address that it serves.
pub(crate) async fn start(
    program: &Path,
    servers: &[SocketAddr],
    credentials: &ClientCredentials,
    dir: &Path,
) -> Result<(Process, SocketAddr)> {
    let (client, mut path) = (HttpClient::with_tls(CHECK_TIMEOUT, credentials.clone()), READY);
    for &server in servers {
        let is_ready = async || {
            let status = client.exchange(Method::GET, server, path, String::new()).await.ok().map(|it| it.status);
            if status == Some(StatusCode::NOT_FOUND) {
                path = HEALTH;
            }
            Ok(status.filter(StatusCode::is_success))
        };
        poll(&format!("the health check of {server}"), SETTLE_TIMEOUT, is_ready).await?;
    }
    let (address, file) = (free_address()?, dir.join("haproxy.cfg"));
    std::fs::write(&file, settings(address, servers, path, credentials.is_tls())?)?;
    let process = Process::builder(program).args(["-db", "-f"]).arg(&file).log(dir.join("haproxy.log")).spawn()?;
    let is_listening = async || {
        process.check_running()?;
        Ok(TcpStream::connect(address).await.ok())
    };
    poll("HAProxy", SETTLE_TIMEOUT, is_listening).await?;
    Ok((process, address))
}

/// The guide's settings, with these addresses and this path for the health check.
fn settings(address: SocketAddr, servers: &[SocketAddr], check: &str, is_tls: bool) -> Result<String> {
    let block = GUIDE.split("```").find_map(|block| block.strip_prefix("text\nlisten bequest\n"));
    let lines = block.context("the three-host guide has no settings for HAProxy")?.lines();
    let kept = lines.filter(|line| !["bind ", "server "].iter().any(|word| line.trim_start().starts_with(word)));
    let mut settings = format!("listen bench\n    bind {address}\n");
    settings.extend(kept.map(|line| line.replace(READY, check) + "\n"));
    let tls = if is_tls { " check-ssl verify none" } else { "" };
    settings.extend(servers.iter().enumerate().map(|(at, server)| format!("    server server{at} {server}{tls}\n")));
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_keep_the_health_check_of_the_guide_and_none_of_its_addresses() {
        let [proxy, servers @ ..] = [1, 2, 3, 4].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let settings = settings(proxy, &servers, HEALTH, false).expect("the guide has settings");
        for part in ["option httpchk GET /health\n", "on-marked-down shutdown-sessions", "server server2 127.0.0.1:4\n"]
        {
            assert!(settings.contains(part), "{part}: {settings}");
        }
        let count = |word| settings.lines().filter(|line| line.trim_start().starts_with(word)).count();
        assert_eq!((count("bind "), count("server ")), (1, 3), "{settings}");
    }
}
