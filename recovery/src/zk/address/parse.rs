//! Splits an address into scheme, credentials, servers and path.
//!
//! Credentials are removed first, up to the last `@`, so that no later step can put a password into an error or a path.

use std::collections::HashSet;
use std::net::Ipv6Addr;

use super::text::{comment_start, strip_prefix_ignoring_case, trim, unescape, unquoted, without_comment};
use super::{Address, AddressError, Credentials, DEFAULT_PORT, EXACT_SCHEME, SCHEME, Server, chroot};

const AMBIGUOUS_AT: AddressError = AddressError::Ambiguous {
    why: "the last @ may or may not end a password; give credentials once, with %2F for /, %40 for @ and %23 for #, \
          and use no @ in a comment",
};
const PATHS_DIFFER: AddressError = AddressError::Ambiguous {
    why: "the servers have different paths; write the path once, after the last server, like zk://h1:2181,h2:2181/path",
};

pub(super) fn address(text: &str) -> Result<Address, AddressError> {
    let text = unquoted(text);
    let exact = strip_prefix_ignoring_case(text, EXACT_SCHEME);
    let after_scheme = match exact {
        Some(rest) => rest,
        None => without_scheme(text)?,
    };
    let (credentials, rest) = split_credentials(after_scheme)?;
    let rest = without_comment(rest);
    let location = if exact.is_some() { exact_location(rest) } else { typed_location(rest) };
    match location {
        Ok((servers, chroot)) => Ok(Address { servers, chroot, credentials }),
        Err(error) if credentials.is_some() => Err(error),
        Err(_) if rest.contains('@') => Err(AMBIGUOUS_AT),
        Err(error) => Err(redacted(error)),
    }
}

/// The path that version 0.1.0 read from `text`, unless it refused the scheme, a server or the path.
pub(super) fn legacy_chroot(text: &str) -> Option<String> {
    let (authority, path) = split_path(text.strip_prefix(SCHEME)?);
    let servers = authority.rsplit('@').next()?;
    if servers.split(',').any(|server| parse_server(server).is_err()) {
        return None;
    }
    chroot::literal(path).ok()
}

pub(super) fn credentials(text: &str) -> Result<Credentials, AddressError> {
    let (user, password) = text.split_once(':').ok_or(AddressError::Credentials)?;
    let user = unescape(user).filter(|user| !user.is_empty() && !user.contains(':'));
    let password = unescape(password).filter(|password| !password.is_empty());
    match (user, password) {
        (Some(user), Some(password)) => Ok(Credentials { user, password }),
        _ => Err(AddressError::Credentials),
    }
}

fn without_scheme(text: &str) -> Result<&str, AddressError> {
    if let Some(rest) = strip_prefix_ignoring_case(text, SCHEME) {
        return Ok(rest);
    }
    let (head, path) = split_path(without_comment(text));
    let other_scheme = head.ends_with(':') || path.starts_with("//");
    // A single word may as well be a path or a cluster's name.
    let single_word = path.is_empty() && !head.contains([':', ',', '.']);
    if head.is_empty() || other_scheme || single_word {
        return Err(AddressError::NoScheme);
    }
    Ok(text)
}

fn split_credentials(text: &str) -> Result<(Option<Credentials>, &str), AddressError> {
    let Some((before, after)) = text.rsplit_once('@') else { return Ok((None, text)) };
    if before.contains('/') || comment_start(before).is_some() {
        if !before.contains(':') {
            // There is no password, so the `@` belongs to the path or the comment.
            return Ok((None, text));
        }
        // `a:1/b@c` is both server `a:1` with a path, and user `a` at server `c`.
        let (head, _) = split_path(without_comment(before));
        let first = head.split([',', ';', ' ']).find(|word| !word.is_empty()).unwrap_or_default();
        if head.contains('@') || !head.contains(':') || before.contains("://") || parse_server(first).is_ok() {
            return Err(AMBIGUOUS_AT);
        }
    }
    // Credentials in the middle of the server list would make a password of the servers before them.
    let user = before.split(':').next().unwrap_or_default();
    let repeated =
        before.split(',').skip(1).any(|part| trim(part).split_once(':').is_some_and(|(name, _)| name == user));
    if repeated && before.contains('@') {
        return Err(AMBIGUOUS_AT);
    }
    Ok((Some(credentials(before)?), after))
}

fn exact_location(text: &str) -> Result<(Vec<Server>, String), AddressError> {
    let (servers, path) = split_path(text);
    Ok((parse_servers(&servers.split(',').collect::<Vec<_>>())?, chroot::exact(path)?))
}

/// Parses the servers and the path of a `zk://` address. The last server carries the path, and any other may repeat it.
fn typed_location(text: &str) -> Result<(Vec<Server>, String), AddressError> {
    let parts = text.split(',').map(trim).map(|part| strip_prefix_ignoring_case(part, SCHEME).unwrap_or(part));
    let (servers, paths): (Vec<_>, Vec<_>) = parts.map(split_path).unzip();
    let last = paths.last().copied().unwrap_or_default();
    if paths.iter().any(|path| !path.is_empty() && path.trim_end_matches('/') != last.trim_end_matches('/')) {
        return Err(PATHS_DIFFER);
    }
    Ok((parse_servers(&servers)?, chroot::typed(last)?))
}

fn split_path(text: &str) -> (&str, &str) {
    text.split_at(text.find('/').unwrap_or(text.len()))
}

fn parse_servers(parts: &[&str]) -> Result<Vec<Server>, AddressError> {
    let mut servers = Vec::new();
    let mut seen = HashSet::new();
    for part in parts.iter().copied().map(trim) {
        if part.is_empty() {
            return Err(AddressError::EmptyServer { servers: parts.join(",") });
        }
        let server = parse_server(part)?;
        if !seen.insert(server.clone()) {
            return Err(AddressError::Twice { server: server.to_string() });
        }
        servers.push(server);
    }
    Ok(servers)
}

pub(super) fn parse_server(text: &str) -> Result<Server, AddressError> {
    let bad_host = || AddressError::Host { host: text.to_owned() };
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once(']').ok_or_else(bad_host)?;
            if host.parse::<Ipv6Addr>().is_err() {
                return Err(bad_host());
            }
            match port.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if port.is_empty() => (host, None),
                None => return Err(bad_host()),
            }
        }
        None => {
            let (host, port) = text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
            let is_name = |host: &str| host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            // More than one colon is an IPv6 address that lacks its brackets.
            if host.is_empty() || !is_name(host) || port.is_some_and(|port| port.contains(':')) {
                return Err(bad_host());
            }
            (host, port)
        }
    };
    let port = match port {
        None => DEFAULT_PORT,
        Some(port) => port
            .parse()
            .ok()
            .filter(|number| *number != 0)
            .ok_or_else(|| AddressError::Port { port: port.to_owned(), server: text.to_owned() })?,
    };
    Ok(Server { host: host.to_owned(), port })
}

/// Hides what may be a password whose `@` is missing, as when a shell cuts the address at a `;` or `&`.
fn redacted(error: AddressError) -> AddressError {
    let hide = |server: &str| {
        let (name, rest) = server.split_once(':')?;
        let is_ipv6 = server.starts_with('[') || server.parse::<Ipv6Addr>().is_ok();
        let is_port = rest.len() <= 5 && rest.bytes().all(|byte| byte.is_ascii_digit());
        (!is_ipv6 && !is_port).then(|| format!("{name}:***"))
    };
    let hidden = match &error {
        AddressError::Host { host } => hide(host).map(|host| AddressError::Host { host }),
        AddressError::Port { server, .. } => {
            hide(server).map(|server| AddressError::Port { port: "***".to_owned(), server })
        }
        _ => None,
    };
    hidden.unwrap_or(error)
}
