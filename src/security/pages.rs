//! Keeps web pages away from a port that admits requests without credentials.
//!
//! A browser sends a page's requests to any address that its user can reach, including loopback. The page can write
//! without a preflight. If its own name later resolves to the port (DNS rebinding), it can read too.

use std::net::{IpAddr, SocketAddr};

use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, UPGRADE};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Request, Version};
use bequest_security::{Cause, HostName};

use super::is_health_check;

/// Nobody can register a public name below these.
const PRIVATE_DOMAINS: [&str; 6] = [".localhost", ".localdomain", ".local", ".internal", ".svc", ".home.arpa"];
const FORWARDING_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];
/// These show no keys or values, so a browser may open them by any name of a port on a network.
const STATUS_PATHS: [&str; 3] = ["/ui", "/status", "/metrics"];

/// What a server knows about a request beside its headers.
#[derive(Clone, Copy, Default)]
pub(crate) struct Site<'a> {
    /// The names that the operator has listed. Their pages may write.
    pub(crate) listed: &'a [HostName],
    /// The names that the node listens on or advertises.
    pub(crate) own: &'a [HostName],
    /// The listener's address, if that is a loopback address.
    pub(crate) loopback: Option<SocketAddr>,
    pub(crate) is_tls: bool,
}

impl Site<'_> {
    /// Refuses a request that may come from a foreign page.
    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), Cause> {
        let headers = request.headers();
        let writes = !request.method().is_safe() || headers.contains_key(UPGRADE);
        let cause = if writes && !self.is_own_origin(headers) {
            Cause::ForeignOrigin
        } else if self.may_be_rebound(request) {
            Cause::ForeignHost
        } else {
            return Ok(());
        };
        if is_health_check(request.method(), request.uri().path()) {
            return Ok(());
        }
        Err(cause)
    }

    /// A page can neither set nor remove these two headers. A request with neither comes from no page.
    fn is_own_origin(&self, headers: &HeaderMap) -> bool {
        let origin = text(headers, ORIGIN.as_str());
        let is_same = match (text(headers, "sec-fetch-site"), origin) {
            // This holds behind a proxy that rewrites `Host` too.
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => {
                let authority = origin.split_once("://").map(|(_, authority)| authority);
                authority.zip(text(headers, HOST.as_str())).is_some_and(|(of, to)| of.eq_ignore_ascii_case(to))
            }
            (None, None) => true,
        };
        is_same || origin.and_then(HostName::of_address).is_some_and(|host| self.listed.contains(&host))
    }

    fn may_be_rebound<B>(&self, request: &Request<B>) -> bool {
        // A browser checks a certificate's names, and speaks HTTP/2 only with TLS.
        if self.is_tls || request.version() == Version::HTTP_2 {
            return false;
        }
        let headers = request.headers();
        let Some(host) = text(headers, HOST.as_str()).filter(|host| !self.is_known(host)) else { return false };
        if is_plaintext_page(headers) && !STATUS_PATHS.contains(&request.uri().path()) {
            return true;
        }
        // Programs reach a port on a network by names that the node cannot know. On loopback, only a proxy does.
        let Some(listener) = self.loopback else { return false };
        // A page can add a proxy's headers, but cannot hide the port that it has called.
        let port = host.parse::<Authority>().ok().and_then(|authority| authority.port_u16());
        let is_forwarded = FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name));
        !is_forwarded || port.unwrap_or(80) == listener.port()
    }

    /// Returns whether no stranger can make this `Host` resolve to the port.
    fn is_known(&self, host: &str) -> bool {
        // Most requests end here, without an allocation.
        if host.is_empty() || host.parse::<SocketAddr>().is_ok() {
            return true;
        }
        let Some(host) = HostName::of_address(host) else { return !host.contains('.') };
        let name = host.as_str();
        let is_private = !name.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain));
        is_private || name.parse::<IpAddr>().is_ok() || self.own.contains(&host) || self.listed.contains(&host)
    }
}

/// Returns whether a browser may have sent the request to an `http://` URL.
///
/// A page can change the value of `Accept-Language`, but can remove neither of the first two headers, nor add the third.
/// A browser sends that one only to loopback and over TLS, and Node.js always does.
fn is_plaintext_page(headers: &HeaderMap) -> bool {
    (headers.contains_key(ORIGIN) || headers.contains_key(ACCEPT_LANGUAGE)) && !headers.contains_key("sec-fetch-mode")
}

/// Returns a header's value. One that is not ASCII becomes a foreign name.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("malformed.invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: &str = "user-agent: Mozilla/5.0|accept-language: en";

    /// `headers` are separated by `|`.
    fn verdict(site: Site<'_>, line: &str, headers: &str) -> Option<Cause> {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request = Request::builder().method(method).uri(path);
        let headers = headers.split('|').filter_map(|header| header.split_once(": "));
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        site.check(&request.body(()).expect("a valid request")).err()
    }

    fn loopback() -> Site<'static> {
        Site { loopback: Some(SocketAddr::from(([127, 0, 0, 1], 8101))), ..Site::default() }
    }

    #[test]
    fn only_a_page_of_the_same_or_a_listed_origin_may_write() {
        let listed = ["app.example".parse().expect("a name")];
        let site = Site { listed: &listed, ..loopback() };
        for (headers, is_refused) in [
            ("", false),
            ("origin: http://127.0.0.1:8101", false),
            ("origin: https://shop.example|sec-fetch-site: same-origin", false),
            ("origin: https://APP.example:8443|sec-fetch-site: cross-site", false),
            ("origin: https://page.example", true),
            ("origin: https://app.example.page.example", true),
            ("origin: http://127.0.0.1:3000", true),
            ("origin: http://127.0.0.1:3000|sec-fetch-site: same-site", true),
            ("origin: null", true),
        ] {
            let headers = format!("host: 127.0.0.1:8101|{headers}");
            let expected = is_refused.then_some(Cause::ForeignOrigin);
            assert_eq!(verdict(site, "POST /v3/kv/put", &headers), expected, "{headers}");
            assert_eq!(verdict(site, "GET /socket", &format!("{headers}|upgrade: websocket")), expected, "{headers}");
            assert_eq!(verdict(site, "GET /kv/a", &headers), None, "{headers}");
        }
    }

    #[test]
    fn loopback_refuses_a_public_name_unless_a_proxy_has_forwarded_it() {
        let own = ["node.example".parse().expect("a name")];
        let site = Site { own: &own, ..loopback() };
        for (headers, is_refused) in [
            ("", false),
            ("host: localhost:8101", false),
            ("host: [::1]:8101", false),
            ("host: 10.0.0.1", false),
            ("host: zoo2:8101", false),
            ("host: bequest.default.svc.cluster.local:8101", false),
            ("host: Node.Example.:8101", false),
            ("host: shop.example|x-forwarded-for: 10.0.0.9", false),
            ("host: page.example:8101", true),
            ("host: page.example:2379", true),
            ("host: -page.example:8101", true),
            ("host: localhost.page.example:8101", true),
            ("host: page.example:8101|x-forwarded-for: 10.0.0.9", true),
        ] {
            assert_eq!(verdict(site, "GET /kv", headers), is_refused.then_some(Cause::ForeignHost), "{headers}");
            assert_eq!(verdict(site, "GET /health", headers), None, "{headers}");
        }
    }

    #[test]
    fn a_page_can_pose_neither_as_a_proxy_nor_as_a_program() {
        let posing = "host: page.example:2379|via: 1|user-agent: node|accept-language: *";
        for site in [loopback(), Site::default()] {
            assert_eq!(verdict(site, "GET /kv", posing), Some(Cause::ForeignHost));
            // Node.js, and a browser behind a proxy that ends TLS.
            assert_eq!(verdict(site, "GET /kv", &format!("{posing}|sec-fetch-mode: cors")), None);
            assert_eq!(verdict(site, "GET /ui", posing), None);
        }
    }

    #[test]
    fn a_port_on_a_network_refuses_an_unknown_name_only_to_browsers_without_tls() {
        let site = Site::default();
        let browser = format!("host: db.example:8101|{BROWSER}");
        assert_eq!(verdict(site, "GET /kv", &browser), Some(Cause::ForeignHost));
        let rebound = "host: db.example:8101|origin: http://db.example:8101";
        assert_eq!(verdict(site, "PUT /kv/a", rebound), Some(Cause::ForeignHost));
        assert_eq!(verdict(site, "GET /ui", &browser), None);
        assert_eq!(verdict(Site { is_tls: true, ..site }, "GET /kv", &browser), None);
        assert_eq!(verdict(site, "GET /kv", "host: db.example:8101|user-agent: curl"), None);
    }
}
