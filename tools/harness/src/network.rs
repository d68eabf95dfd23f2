//! Simulates hosts with network namespaces, and cables with veth pairs that can be cut. The program must first enter
//! its own network namespace: see [`confine`](crate::confine).

use std::net::IpAddr;

use crate::confine::run;

/// Creates a host.
///
/// # Errors
/// A message, if `ip` fails.
pub fn add_host(host: &str) -> Result<(), String> {
    run("ip", &["netns", "add", host])?;
    run("ip", &["-n", host, "link", "set", "lo", "up"])
}

/// The command prefix that runs a program on a host.
#[must_use]
pub fn on_host(host: &str) -> Vec<String> {
    vec!["nsenter".to_owned(), format!("--net=/run/netns/{host}"), "--".to_owned()]
}

/// Creates a cable to a host, with the address `far` at that end. Both ends are named `device`. The near end is down.
///
/// # Errors
/// A message, if `ip` fails.
pub fn add_cable(device: &str, host: &str, far: IpAddr) -> Result<(), String> {
    run("ip", &["link", "add", device, "type", "veth", "peer", "name", device, "netns", host])?;
    run("ip", &["-n", host, "addr", "add", &format!("{far}/24"), "dev", device])?;
    run("ip", &["-n", host, "link", "set", device, "up"])
}

/// Creates a switch named `bridge`, with the address `near` in this program's namespace.
///
/// # Errors
/// A message, if `ip` fails.
pub fn add_switch(near: IpAddr) -> Result<(), String> {
    run("ip", &["link", "add", "bridge", "type", "bridge"])?;
    run("ip", &["addr", "add", &format!("{near}/24"), "dev", "bridge"])?;
    run("ip", &["link", "set", "bridge", "up"])
}

/// Connects a cable's near end to the switch.
///
/// # Errors
/// A message, if `ip` fails.
pub fn plug(device: &str) -> Result<(), String> {
    run("ip", &["link", "set", device, "master", "bridge", "up"])
}

/// Takes a cable's near end down. Packets are then dropped silently, and no connection is closed.
///
/// # Errors
/// A message, if `ip` fails.
pub fn cut(device: &str) -> Result<(), String> {
    run("ip", &["link", "set", device, "down"])
}

/// Restores a cable that was cut.
///
/// # Errors
/// A message, if `ip` fails.
pub fn join(device: &str) -> Result<(), String> {
    run("ip", &["link", "set", device, "up"])
}
