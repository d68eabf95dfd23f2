//! The names by which clients reach a host.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use rustls::pki_types::DnsName;

/// A DNS name or an IP address, without a port. It compares without regard to case or a final dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName(String);

/// The text is neither a DNS name nor an IP address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad host name: name={0:?}; give a DNS name or an IP address, without a scheme, a port or a wildcard")]
pub struct HostNameError(String);

impl HostName {
    /// Returns the host in `[scheme://]host[:port][/path]`, if it is valid.
    #[doc(hidden)]
    pub fn of_address(address: &str) -> Option<Self> {
        let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
        let authority: http::uri::Authority = rest.split('/').next()?.parse().ok()?;
        authority.host().parse().ok()
    }

    /// Returns the name in lower case, or the address without brackets.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for HostName {
    type Err = HostNameError;

    fn from_str(text: &str) -> Result<Self, HostNameError> {
        let text = text.trim();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Ok(ip.into());
        }
        let name = DnsName::try_from(text).map_err(|_| HostNameError(text.to_owned()))?;
        Ok(Self(name.as_ref().trim_end_matches('.').to_ascii_lowercase()))
    }
}

impl From<IpAddr> for HostName {
    fn from(ip: IpAddr) -> Self {
        Self(ip.to_string())
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}
