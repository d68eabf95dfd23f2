//! Three sites as network namespaces, about 10 ms apart.
//!
//! ```text
//! site N ── bridge lanN ── wirefilter ── bridge wan
//!               └── this process
//! ```
//!
//! This process is a client in every site. `wirefilter` adds the delay, because not every kernel has netem.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bequest_harness::{confine, network};

use crate::wait::poll;

pub(crate) const SITES: [usize; 3] = [0, 1, 2];
/// The site without a node has the lowest ZooKeeper id, as `deploy/zoo.cfg` advises.
pub(crate) const THIRD_SITE: usize = 0;
pub(crate) const NODE_SITES: [usize; 2] = [1, 2];
/// A round trip crosses two uplinks, twice each.
const UPLINK_DELAY_MS: &str = "2.5";
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The processes that carry packets between sites. They also exit when this one does, which closes their input.
#[derive(Debug)]
pub(crate) struct Network(Vec<Child>);

impl Network {
    /// Creates the sites. This process must be confined to its own namespaces.
    pub(crate) async fn create() -> Result<Self> {
        ensure!(
            confine::is_installed("vde_switch") && confine::is_installed("wirefilter"),
            "vde_switch or wirefilter is missing; `scripts/install bench` installs them"
        );
        let mut network = Self(Vec::new());
        ip("link add wan up type bridge")?;
        for site in SITES {
            wire(site)?;
            let hub = format!("/run/hub{site}");
            network.spawn("vde_switch", &["--hub", "--tap", &format!("inner{site}"), "--sock", &hub])?;
            let started = async || Ok(Path::new(&hub).join("ctl").exists().then_some(()));
            poll("vde_switch", START_TIMEOUT, started).await.context("check access to /dev/net/tun")?;
            network.spawn("wirefilter", &["-v", &format!("{hub}:tap://uplink{site}"), "-d", UPLINK_DELAY_MS])?;
        }
        Ok(network)
    }

    fn spawn(&mut self, program: &str, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        self.0.push(command.spawn().with_context(|| format!("cannot start {program}"))?);
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Fails only if it has exited.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// A site's address, and the command prefix that runs a program there.
pub(crate) fn host(site: usize) -> (IpAddr, Vec<String>) {
    (address(site), network::on_host(&format!("site{site}")))
}

/// Drops all packets to and from a site, including those of clients.
pub(crate) fn unplug(site: usize) -> Result<()> {
    ip(&format!("link set site{site} nomaster"))
}

pub(crate) fn plug(site: usize) -> Result<()> {
    ip(&format!("link set site{site} master lan{site} up"))
}

/// Starts or stops dropping the packets between two sites. Both still reach the third site and their clients.
pub(crate) fn partition(sites: [usize; 2], partitioned: bool) -> Result<()> {
    let state = if partitioned { "on" } else { "off" };
    sites.iter().try_for_each(|site| ip(&format!("link set uplink{site} type bridge_slave isolated {state}")))
}

/// Connects the sites directly, or through `wirefilter` again, which is too slow for gigabytes.
pub(crate) fn bypass_delay(bypass: bool) -> Result<()> {
    let (delayed, direct) = (["inner", "uplink"], ["directlan", "directwan"]);
    let (old, [lan, wan]) = if bypass { (delayed, direct) } else { (direct, delayed) };
    for site in SITES {
        old.iter().try_for_each(|port| ip(&format!("link set {port}{site} nomaster")))?;
        ip(&format!("link set {lan}{site} master lan{site} up"))?;
        ip(&format!("link set {wan}{site} master wan up"))?;
    }
    Ok(())
}

fn wire(site: usize) -> Result<()> {
    let (name, client) = (format!("site{site}"), 100 + site);
    network::add_host(&name)
        .and_then(|()| network::add_cable(&name, &name, address(site)))
        .map_err(anyhow::Error::msg)?;
    ip(&format!("-n {name} link set {name} address {}", mac(site)))?;
    ip(&format!("link add lan{site} address {} up type bridge", mac(client)))?;
    ip(&format!("addr add {}/32 dev lan{site}", address(client)))?;
    ip(&format!("route add {}/32 dev lan{site}", address(site)))?;
    // With ARP, connections to a lost site would fail with "no route to host" instead of hanging.
    ip(&format!("neigh add {} lladdr {} dev lan{site}", address(site), mac(site)))?;
    for other in SITES.into_iter().filter(|other| *other != site).chain([client]) {
        ip(&format!("-n {name} neigh add {} lladdr {} dev {name}", address(other), mac(other)))?;
    }
    for (tap, bridge) in [(format!("inner{site}"), format!("lan{site}")), (format!("uplink{site}"), "wan".to_owned())] {
        ip(&format!("tuntap add {tap} mode tap"))?;
        ip(&format!("link set {tap} master {bridge} up"))?;
    }
    ip(&format!("link add directlan{site} type veth peer name directwan{site}"))?;
    plug(site)
}

fn address(host: usize) -> IpAddr {
    Ipv4Addr::new(10, 77, 60, host as u8 + 1).into()
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:{:02x}", host + 1)
}

fn ip(arguments: &str) -> Result<()> {
    confine::run("ip", &arguments.split(' ').collect::<Vec<_>>()).map_err(anyhow::Error::msg)
}
