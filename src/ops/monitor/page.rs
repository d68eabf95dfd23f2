//! The read-only status page: one self-contained document.
//!
//! Every string that is not a literal goes through [`Escaped`]. The content security policy is the second defence.

mod group;
mod text;

use std::fmt::{self, Write};

use super::overview::{Overview, ZooKeeperOverview};
use text::{Escaped, count, latency};

/// Keeps the page small on a node with many groups.
const GROUPS_MAX: usize = 50;

/// A node's status page. It loads nothing else, and refreshes itself by requesting its own path.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Page {
    /// The document, to be served as `text/html; charset=utf-8`.
    pub html: String,
    /// The value of its `Content-Security-Policy` header, which allows only this document's style and script.
    pub content_security_policy: String,
}

impl Page {
    /// Renders a node's overview. Of more than 50 groups, it shows those that need attention first.
    pub fn new(overview: &Overview) -> Self {
        Self::document(overview.node, |html| {
            let mut groups: Vec<_> = overview.groups.iter().collect();
            groups
                .sort_by_key(|group| (group.status.reason_code == crate::replica::status::ReasonCode::Ok, &group.name));
            for each in groups.iter().take(GROUPS_MAX) {
                group::group(html, each)?;
            }
            if groups.len() > GROUPS_MAX {
                write!(html, "<section>{} more groups are not shown.</section>", groups.len() - GROUPS_MAX)?;
            }
            zookeeper(html, &overview.zookeeper)
        })
    }

    /// Renders the page of a node that has not joined a group yet, with the reason.
    pub fn starting(node: u64, reason: &str) -> Self {
        Self::document(node, |html| write!(html, "<section><h2>Starting</h2><p>{}</p></section>", Escaped(reason)))
    }

    fn document(node: u64, content: impl FnOnce(&mut String) -> fmt::Result) -> Self {
        let nonce = format!("{:032x}", rand::random::<u128>());
        let mut main = String::new();
        content(&mut main).expect("writing to a string cannot fail");
        let html = format!(
            "<!doctype html><html lang=en><meta charset=utf-8>\
             <meta name=viewport content='width=device-width, initial-scale=1'><title>bequest node {node}</title>\
             <link rel=icon href=data:,><style nonce={nonce}>{style}</style>\
             <body><p id=stale role=alert>This node does not answer. The page shows its last known state.</p>\
             <main><header><h1>bequest</h1><span class=muted>node {node} &middot; version {version}</span></header>\
             {main}</main><script nonce={nonce}>{script}</script></body></html>",
            style = include_str!("page/style.css"),
            script = include_str!("page/refresh.js"),
            version = env!("CARGO_PKG_VERSION"),
        );
        let content_security_policy = format!(
            "default-src 'none'; style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; connect-src 'self'; \
             img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        );
        Self { html, content_security_policy }
    }
}

fn zookeeper(html: &mut String, zookeeper: &ZooKeeperOverview) -> fmt::Result {
    let (tone, state) =
        if zookeeper.session_timeout.is_some() { ("good", "connected") } else { ("bad", "disconnected") };
    write!(html, "<section class=zookeeper><header><h2>ZooKeeper</h2><span class='badge {tone}'>{state}</span>")?;
    html.push_str("</header><dl><div><dt>Servers<dd>");
    for server in &zookeeper.servers {
        write!(html, "<code>{}</code>", Escaped(server))?;
    }
    write!(html, "</div><div><dt>Path<dd><code>{}</code></div>", Escaped(&zookeeper.path))?;
    for (title, time) in [("Write latency", zookeeper.write_latency), ("Session timeout", zookeeper.session_timeout)] {
        write!(html, "<div><dt>{title}<dd>{}</div>", time.map_or("&ndash;".to_owned(), latency))?;
    }
    write!(html, "<div><dt>Lost connections<dd>{}</div></dl></section>", count(zookeeper.disconnects))
}
