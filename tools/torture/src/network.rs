//! The test network: hosts are network namespaces, and cables are veth pairs that can be cut individually.
//!
//! Every node has four cables to this program's namespace: for ZooKeeper, the other node, the object store and
//! clients. A cable's near end is in this program's namespace, and its far end is on the host. All traffic on the first
//! three cables passes through proxies at their near ends. The ZooKeeper servers share a bridge.

use std::net::{IpAddr, Ipv4Addr};

use bequest_harness::confine::run;
use bequest_harness::network::{self, add_host, on_host, plug};

/// A link between a host and this program's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cable {
    /// Carries the traffic between a node (0 or 1) and ZooKeeper.
    ZooKeeper(usize),
    /// Carries a node's traffic with the other node.
    Peers(usize),
    /// Carries a node's traffic with clients.
    Clients(usize),
    /// Carries a node's traffic with the object store.
    Store(usize),
    /// Connects a ZooKeeper server (0 to 2) to the bridge.
    Member(usize),
}

impl Cable {
    /// The name of the cable's network device.
    fn device(self) -> String {
        match self {
            Self::ZooKeeper(node) => format!("keeper{node}"),
            Self::Peers(node) => format!("peers{node}"),
            Self::Clients(node) => format!("clients{node}"),
            Self::Store(node) => format!("store{node}"),
            Self::Member(member) => format!("member{member}"),
        }
    }

    /// The third octet of the cable's subnet, `10.77.N.0/24`.
    fn subnet(self) -> u8 {
        let subnet = match self {
            Self::ZooKeeper(node) => 10 + node,
            Self::Peers(node) => 20 + node,
            Self::Clients(node) => 30 + node,
            Self::Member(_) => 40,
            Self::Store(node) => 50 + node,
        };
        subnet as u8
    }

    /// The address in this program's namespace.
    pub(crate) fn near(self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 77, self.subnet(), 1))
    }

    /// The address on the host.
    pub(crate) fn far(self) -> IpAddr {
        let host_octet = match self {
            Self::Member(member) => 11 + member,
            _ => 2,
        };
        IpAddr::V4(Ipv4Addr::new(10, 77, self.subnet(), host_octet as u8))
    }

    /// Takes the near end down. Packets are then dropped silently, and no connection is closed.
    pub(crate) fn cut(self) -> Result<(), String> {
        network::cut(&self.device())
    }

    /// Restores a cable that was cut.
    pub(crate) fn restore(self) -> Result<(), String> {
        network::join(&self.device())
    }
}

/// All cables of a node.
pub(crate) fn cables(node: usize) -> [Cable; 4] {
    [Cable::ZooKeeper(node), Cable::Peers(node), Cable::Clients(node), Cable::Store(node)]
}

/// The command prefix that runs a program on a node's host.
pub(crate) fn on_node(node: usize) -> Vec<String> {
    on_host(&format!("node{node}"))
}

/// The command prefix that runs a program on a ZooKeeper server's host.
pub(crate) fn on_member(member: usize) -> Vec<String> {
    on_host(&format!("zookeeper{member}"))
}

/// Creates all hosts and cables. This program must already be in its own network namespace.
pub(crate) fn create() -> Result<(), String> {
    // Cutting a cable removes its route. This default route leads to an unused device, so that packets are then
    // dropped silently instead of failing with "network is unreachable".
    run("ip", &["link", "add", "nowhere", "type", "veth", "peer", "name", "nothing"])?;
    run("ip", &["addr", "add", "10.78.0.1/24", "dev", "nowhere"])?;
    run("ip", &["link", "set", "nowhere", "up"])?;
    run("ip", &["link", "set", "nothing", "up"])?;
    run("ip", &["route", "add", "default", "via", "10.78.0.2", "dev", "nowhere"])?;
    run("ip", &["neigh", "add", "10.78.0.2", "lladdr", "02:00:00:00:00:02", "dev", "nowhere"])?;
    for node in 0..2 {
        let host = format!("node{node}");
        add_host(&host)?;
        for cable in cables(node) {
            add_cable(cable, &host)?;
            run("ip", &["addr", "add", &format!("{}/24", cable.near()), "dev", &cable.device()])?;
            cable.restore()?;
        }
    }
    network::add_switch(Cable::Member(0).near())?;
    for member in 0..3 {
        let host = format!("zookeeper{member}");
        add_host(&host)?;
        add_cable(Cable::Member(member), &host)?;
        plug(&Cable::Member(member).device())?;
    }
    Ok(())
}

fn add_cable(cable: Cable, host: &str) -> Result<(), String> {
    network::add_cable(&cable.device(), host, cable.far())
}
