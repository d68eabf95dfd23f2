//! SASL GSSAPI (RFC 4752) on a new connection, with the system's Kerberos library.
//!
//! Each connection acquires its credentials anew, so it sees a renewed cache, or gets a new ticket from the keytab.
//! ZooKeeper never checks a ticket again on an established connection.

use std::io;

use libgssapi::context::{ClientCtx, CtxFlags, SecurityContext};
use libgssapi::credential::{Cred, CredUsage};
use libgssapi::error::Error;
use libgssapi::name::Name;
use libgssapi::oid::{OidSet, GSS_MECH_KRB5, GSS_NT_HOSTBASED_SERVICE, GSS_NT_KRB5_PRINCIPAL};
use tokio::sync::Semaphore;

use super::super::transport::{rejected, Reader, Writer};
use super::sasl::exchange;

/// A call outlives a cancelled attempt. This bounds the threads that a silent KDC can occupy.
static CALLS: Semaphore = Semaphore::const_new(32);
/// The only layer that ZooKeeper implements, and a maximum message size of zero.
const NO_SECURITY_LAYER: [u8; 4] = [1, 0, 0, 0];

const CLIENT_REMEDY: &str = "run kinit or set KRB5_CLIENT_KTNAME to a keytab, and check that the KDC is reachable and \
                             knows the service (--zk-kerberos)";
const SERVER_REMEDY: &str =
    "check the service (--zk-kerberos), the clocks, and the server's keytab and JAAS configuration";

/// An exchange that has its service ticket.
pub(super) struct Handshake {
    target: String,
    context: ClientCtx,
    token: Vec<u8>,
}

impl Handshake {
    /// Obtains a ticket for `service` on `host`, from the cache or the KDC.
    pub(super) async fn start(service: &str, host: &str) -> io::Result<Self> {
        let is_principal = service.contains(['/', '@']);
        let host = host.trim_end_matches('.').to_lowercase();
        let target = if is_principal { service.replace("_HOST", &host) } else { format!("{service}@{host}") };
        let name = target.clone();
        let started = call(move || {
            let mechanisms = OidSet::singleton(GSS_MECH_KRB5)?;
            let credentials = Cred::acquire(None, None, CredUsage::Initiate, Some(&mechanisms))?;
            let kind = if is_principal { GSS_NT_KRB5_PRINCIPAL } else { GSS_NT_HOSTBASED_SERVICE };
            let name = Name::new(name.as_bytes(), Some(kind))?;
            let flags = CtxFlags::GSS_C_MUTUAL_FLAG | CtxFlags::GSS_C_INTEG_FLAG;
            step(ClientCtx::new(Some(credentials), name, flags, Some(GSS_MECH_KRB5)), None)
        });
        let (context, token) = started.await.map_err(|cause| failed(&target, &cause, CLIENT_REMEDY))?;
        Ok(Self { target, context, token })
    }

    /// Succeeds only once the server has proved that it has the service's key.
    pub(super) async fn finish(self, reader: &mut Reader, writer: &mut Writer) -> io::Result<()> {
        let Self { target, mut context, mut token } = self;
        let failed = |cause: &str| failed(&target, cause, SERVER_REMEDY);
        let refused = || failed("the server did not accept the ticket");
        let offer = loop {
            let reply = exchange(reader, writer, &token).await?;
            let challenge = reply.filter(|challenge| !challenge.is_empty()).ok_or_else(refused)?;
            if context.is_complete() {
                break challenge;
            }
            (context, token) = call(move || step(context, Some(&challenge))).await.map_err(|cause| failed(&cause))?;
        };
        let choice = call(move || {
            // A server that did not offer this layer rejects the choice.
            context.unwrap(&offer)?;
            Ok(context.wrap(false, &NO_SECURITY_LAYER)?.to_vec())
        });
        let choice = choice.await.map_err(|cause| failed(&cause))?;
        exchange(reader, writer, &choice).await?.map(drop).ok_or_else(refused)
    }
}

fn step(mut context: ClientCtx, challenge: Option<&[u8]>) -> Result<(ClientCtx, Vec<u8>), Error> {
    let token = context.step(challenge, None)?.map(|token| token.to_vec()).unwrap_or_default();
    Ok((context, token))
}

/// Runs GSSAPI calls on another thread, because they wait for files, DNS and the KDC. Tokio's pool would make a
/// runtime's shutdown wait for them.
async fn call<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, String> {
    let permit = CALLS.acquire().await;
    blocking::unblock(move || {
        let _permit = permit;
        // The library keeps an error's details per thread.
        work().map_err(|error| error.to_string())
    })
    .await
}

fn failed(target: &str, cause: &str, remedy: &str) -> io::Error {
    rejected(format!("Kerberos authentication failed: service={target}: {cause}; {remedy}"))
}
