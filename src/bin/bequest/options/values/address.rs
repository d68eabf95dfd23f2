//! Listen addresses and advertised addresses. Nothing here resolves a name.

use std::net::{Ipv6Addr, SocketAddr};

use bequest::config::ConfigError;
use bequest::unstable::endpoint;

/// Parses a peer address. The node's configuration check validates the host and the port.
pub(crate) fn peer_address(text: &str) -> Result<String, String> {
    host_and_port(text, "tcp")
}

/// Parses the HTTP listen address, where port 0 selects a free port.
pub(crate) fn http_listen(text: &str) -> Result<String, String> {
    let address = host_and_port(text, "http")?;
    if address.parse::<SocketAddr>().is_err() {
        let checked = address.strip_suffix(":0").map_or_else(|| address.clone(), |host| format!("{host}:1"));
        endpoint::listen("http", &checked).map_err(cause)?;
    }
    Ok(address)
}

/// Parses the address that a node publishes for clients, which must fit into a URL.
pub(crate) fn http_advertised(text: &str) -> Result<String, String> {
    let address = host_and_port(text, "http")?;
    let address = endpoint::advertised("http_advertise", &address).map_err(cause)?;
    if address.contains('%') || (address.matches(':').count() > 1 && !address.starts_with('[')) {
        return Err("expected host:port; write an IPv6 address in brackets and without a zone".to_owned());
    }
    Ok(address.to_owned())
}

/// Parses the name or the IP address of one host. The result has no brackets.
pub(crate) fn host(text: &str) -> Result<String, String> {
    let text = super::text(text)?;
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&text);
    let (host, address) = match unbracketed.parse::<Ipv6Addr>() {
        Ok(_) => (unbracketed, format!("[{unbracketed}]:1")),
        Err(_) => (text.as_str(), format!("{text}:1")),
    };
    if text.contains('%') || endpoint::advertised("host", &address).is_err() {
        return Err("expected the name or the IP address of one host, without a port".to_owned());
    }
    Ok(host.to_owned())
}

/// Removes the port's own `scheme`, and expands `:PORT` and `*:PORT` to the wildcard address.
fn host_and_port(text: &str, scheme: &str) -> Result<String, String> {
    let text = super::text(text)?;
    let address = match text.split_once("://") {
        None => &text,
        Some((given, rest)) if given.eq_ignore_ascii_case(scheme) => rest.strip_suffix('/').unwrap_or(rest),
        Some((given, _)) if scheme == "http" && given.eq_ignore_ascii_case("https") => {
            return Err("expected host:port; the port uses plain HTTP unless --http-cert is set".to_owned());
        }
        Some(_) => return Err(format!("this port uses plain {}; expected host:port", scheme.to_ascii_uppercase())),
    };
    Ok(match address.rsplit_once(':') {
        Some(("" | "*", port)) => format!("0.0.0.0:{port}"),
        _ => address.to_owned(),
    })
}

fn cause(error: ConfigError) -> String {
    match error {
        ConfigError::Field { what, .. } => what.to_owned(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_sent_to_a_host_and_a_port() {
        for good in ["kv1:8101", "10.0.0.1:80", "[::1]:8101"] {
            assert_eq!(http_advertised(good).as_deref(), Ok(good));
            assert_eq!(http_advertised(&format!("\"HTTP://{good}/\"\r")).as_deref(), Ok(good));
        }
        let malformed =
            ["", "kv1", "kv1:", "kv1:0", "kv1:http", "::1:8101", "[]:8101", "kv 1:8101", "http://kv1:80/kv"];
        for bad in
            malformed.into_iter().chain([":8101", "0.0.0.0:8101", "[::]:8101", "224.0.0.1:80", "https://kv1:443"])
        {
            assert_eq!(http_advertised(bad).ok(), None, "{bad}");
        }
    }

    #[test]
    fn a_host_is_one_name_or_address() {
        for (text, expected) in [("zoo2", "zoo2"), ("'10.0.0.2'\r", "10.0.0.2"), ("[::1]", "::1"), ("::1", "::1")] {
            assert_eq!(host(text).as_deref(), Ok(expected));
        }
        for bad in ["", "2", "10.0.2", "010.0.0.2", "0.0.0.0", "::", "zoo2:2181", "zoo2,zoo3", "a b", "[zoo2]", "a@b"] {
            assert_eq!(host(bad).ok(), None, "{bad}");
        }
    }

    #[test]
    fn listen_addresses_take_names_and_wildcards() {
        for (text, expected) in [("localhost:0", "localhost:0"), (":80", "0.0.0.0:80"), ("[::]:0 ", "[::]:0")] {
            assert_eq!(http_listen(text).as_deref(), Ok(expected));
        }
        assert!(http_listen("8101").is_err_and(|message| message.contains("port")));
        assert_eq!(peer_address("tcp://kv1:7101").as_deref(), Ok("kv1:7101"));
        assert!(peer_address("http://kv1:7101").is_err_and(|message| message.contains("plain TCP")));
    }
}
