//! Finds and remembers the Kerberos principal of a server.
//!
//! Resolving a principal can need DNS, which takes longer than a connection attempt while a name server is down. A
//! resolution outlives its attempt, and later attempts use its result until the KDC or a server rejects it.
//!
//! Trusting reverse DNS adds no risk: ZooKeeper has no SASL security layer, so whoever controls DNS can already relay
//! the handshake. TLS always verifies the configured name.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use libgssapi::error::Error;
use libgssapi::name::Name;
use libgssapi::oid::{GSS_MECH_KRB5, GSS_NT_HOSTBASED_SERVICE, GSS_NT_KRB5_PRINCIPAL};

use super::super::transport::Target;

/// Bounds the memory for addresses that servers no longer have.
const RESOLVED_MAX: usize = 256;

/// A principal that a server may have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Principal {
    service: String,
    host: Host,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Host {
    Configured(String),
    /// The name of this address in reverse DNS. It tells apart the servers behind one configured name.
    Reverse(SocketAddr),
}

impl Principal {
    /// Returns the principals that `server` may have, at least one, in the order in which to try them.
    pub(super) fn candidates(service: &str, server: &Target) -> Vec<Self> {
        let on = |host| Self { service: service.to_owned(), host };
        let configured = on(Host::Configured(server.host.clone()));
        let depends_on_host = !is_principal(service) || service.contains("_HOST");
        let reverse = match server.address.parse::<SocketAddr>() {
            Ok(address) if depends_on_host => on(Host::Reverse(address)),
            _ => return vec![configured],
        };
        if resolved().contains_key(&reverse) { vec![reverse, configured] } else { vec![configured, reverse] }
    }

    /// Calls `get_ticket` with the resolved name, and remembers the name if that succeeds. Blocks.
    pub(super) fn with_name<T>(&self, get_ticket: impl FnOnce(Name) -> Result<T, Error>) -> Result<T, Error> {
        let known = resolved().get(self).cloned();
        let name = known.map_or_else(|| self.resolve().map(Arc::new), Ok)?;
        let ticket = get_ticket(name.duplicate()?).inspect_err(|_| self.forget())?;
        let mut resolved = resolved();
        if resolved.len() >= RESOLVED_MAX {
            resolved.clear();
        }
        resolved.insert(self.clone(), name);
        Ok(ticket)
    }

    pub(super) fn forget(&self) {
        resolved().remove(self);
    }

    fn resolve(&self) -> Result<Name, Error> {
        let host = match &self.host {
            Host::Configured(host) => host.clone(),
            Host::Reverse(address) => dns_lookup::lookup_addr(&address.ip()).unwrap_or(address.ip().to_string()),
        };
        let kind = if is_principal(&self.service) { GSS_NT_KRB5_PRINCIPAL } else { GSS_NT_HOSTBASED_SERVICE };
        Name::new(on_host(&self.service, &host).as_bytes(), Some(kind))?.canonicalize(Some(GSS_MECH_KRB5))
    }
}

/// Returns the GSSAPI name of `service` on `host`.
pub(super) fn on_host(service: &str, host: &str) -> String {
    let host = host.trim_end_matches('.').to_lowercase();
    if is_principal(service) { service.replace("_HOST", &host) } else { format!("{service}@{host}") }
}

fn is_principal(service: &str) -> bool {
    service.contains(['/', '@'])
}

/// Locks the resolved names. The whole process shares them, like its ticket cache.
fn resolved() -> MutexGuard<'static, BTreeMap<Principal, Arc<Name>>> {
    static RESOLVED: Mutex<BTreeMap<Principal, Arc<Name>>> = Mutex::new(BTreeMap::new());
    RESOLVED.lock().unwrap_or_else(PoisonError::into_inner)
}
