//! Checks of `host:port` settings, shared with the programs. No name is resolved: it may exist only for peers.
//!
//! These are a resolver's addresses, not a URL's. `http` and `url` refuse `::1:7000`, and accept `10.0.1:7`; the tests
//! below need the opposite.

use std::net::{IpAddr, Ipv6Addr};

pub use bequest_recovery::address::clean;

use super::error::ConfigError;

/// Checks an address to listen on. Returns it without blanks, quotes and comment.
///
/// # Errors
/// [`ConfigError::Field`] for `field`, unless `text` is `host:port`. Port 0 is allowed.
pub fn listen<'a>(field: &'static str, text: &'a str) -> Result<&'a str, ConfigError> {
    let text = clean(text);
    host(text).map(|_| text).map_err(|what| invalid(field, text, what))
}

/// Checks an address that others connect to. Returns it without blanks, quotes and comment.
///
/// # Errors
/// As [`listen`], and for port 0 or a wildcard, multicast or broadcast address.
pub fn advertised<'a>(field: &'static str, text: &'a str) -> Result<&'a str, ConfigError> {
    let text = advertised_host(field, text)?;
    match host_of_port_zero(text) {
        Some(_) => Err(invalid(field, text, "host:port, with a port from 1 to 65535")),
        None => Ok(text),
    }
}

/// Returns the host of a `host:port` whose port is 0.
pub(super) fn host_of_port_zero(text: &str) -> Option<&str> {
    text.rsplit_once(':').filter(|(_, port)| port.parse() == Ok(0u16)).map(|(host, _)| host)
}

/// As [`advertised`], but allows port 0.
pub(super) fn advertised_host<'a>(field: &'static str, text: &'a str) -> Result<&'a str, ConfigError> {
    let text = clean(text);
    let what = match host(text) {
        Err(what) => what,
        Ok(_) if is_wildcard(text) => "nobody can connect to a wildcard address: use this host's name or IP address",
        Ok(Host::Ip(ip)) if ip.is_multicast() || ip == IpAddr::from([255; 4]) => {
            "nobody can connect to a multicast or broadcast address: use this host's name or IP address"
        }
        Ok(_) => return Ok(text),
    };
    Err(invalid(field, text, what))
}

/// Whether `text` is a `host:port` that stands for all interfaces.
pub fn is_wildcard(text: &str) -> bool {
    matches!(host(clean(text)), Ok(Host::Ip(ip)) if ip.is_unspecified())
}

pub(in crate::node) enum Host {
    Ip(IpAddr),
    Name,
}

pub(in crate::node) fn host(text: &str) -> Result<Host, &'static str> {
    if text.contains(['/', '@']) {
        return Err("host:port, without a scheme, credentials or a path");
    }
    let split = text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let (host, _) = split.ok_or("host:port, with a port from 1 to 65535")?;
    if host.contains([':', '[']) {
        let ip = ipv6(host).ok_or("one host:port; an IPv6 address goes in brackets, like [::1]:7000")?;
        return Ok(Host::Ip(ip.to_canonical()));
    }
    if host == "0" {
        return Ok(Host::Ip([0; 4].into()));
    }
    if !is_name(host) {
        return Err("host:port, with a host name or IP address, like localhost:7000");
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        // The resolver would read 10.0.1 as 10.0.0.1, and 010.0.0.1 as 8.0.0.1.
        return host.parse().map(Host::Ip).or(Err("an IPv4 address has four numbers up to 255, without leading zeros"));
    }
    Ok(Host::Name)
}

/// Accepts what the standard library resolves: a numeric zone in brackets, or any zone without them.
fn ipv6(host: &str) -> Option<Ipv6Addr> {
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = bracketed.unwrap_or(host);
    let (ip, zone) = host.split_once('%').unwrap_or((host, "0"));
    let valid_zone = is_name(zone) && (bracketed.is_none() || zone.parse::<u32>().is_ok());
    if !valid_zone {
        return None;
    }
    ip.parse().ok()
}

fn is_name(host: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    host.len() <= 253 && host.split('.').all(is_label)
}

fn invalid(field: &'static str, text: &str, what: &'static str) -> ConfigError {
    // The text may be a ZooKeeper address given for the wrong setting.
    let value = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, rest)| format!("***@{rest}"));
    ConfigError::Field { field, value: value.escape_debug().to_string(), what }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn names_and_ip_addresses_are_accepted() {
        for text in ["localhost:1", "Node_1.example.:65535", "10.0.0.1:7", "[::1]:7", "[fe80::1%2]:7", "::1:7000"] {
            assert_eq!(advertised("advertise", &format!(" \"{text}\" # peer\r\n")), Ok(text));
        }
    }

    #[test]
    fn a_wildcard_can_be_listened_on_but_not_advertised() {
        for text in ["0.0.0.0:7", "0:7", "[::]:7", "[0::0]:7", ":::7", "[::ffff:0.0.0.0]:7"] {
            assert_eq!(listen("listen", text), Ok(text));
            assert!(advertised("advertise", text).expect_err(text).to_string().contains("wildcard"), "{text}");
        }
    }

    #[test]
    fn an_address_that_nobody_can_dial_is_refused_with_the_cause() {
        for (cause, texts) in [
            ("without a scheme", &["http://h:7", "h:7/", "zk://ann:secret@h:7"][..]),
            ("with a port", &["", "h", "7000", "h:0", "h:65536", "[::1]"]),
            ("with a host name", &[":7", "*:7", "a b:7", "a..b:7", "$(POD_IP):7"]),
            ("one host:port", &["a:7,b:7", "fe80::1", "[h]:7"]),
            ("four numbers", &["10.0.1:7", "010.0.0.1:7", "10.0.0.256:7"]),
            ("multicast or broadcast", &["224.0.0.1:7", "[ff02::1]:7", "255.255.255.255:7"]),
        ] {
            for text in texts {
                let error = advertised("advertise", text).expect_err(text).to_string();
                assert!(error.contains(cause) && !error.contains("secret"), "{text}: {error}");
            }
        }
    }

    #[test]
    fn socket_addresses_are_classified_as_by_the_standard_library() {
        let pieces = ["[", "]", "[::", "::", "0", "1", "0.0.", "0.0", "1.1", "%", ":", "é"];
        let mut valid = 0;
        for seed in 0..20_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let host: String = (0..=seed % 5).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            let text = format!("{host}:7");
            let checked = listen("listen", &text);
            if let Ok(address) = text.parse::<SocketAddr>() {
                valid += 1;
                assert_eq!((checked, is_wildcard(&text)), (Ok(&*text), address.ip().is_unspecified()), "seed={seed}");
            } else if host.starts_with('[') {
                assert!(matches!(checked, Err(ConfigError::Field { .. })), "seed={seed} {text}");
            }
        }
        assert!(valid > 50, "valid={valid}");
    }
}
