//! SASL GSSAPI (RFC 4752) on a new connection, with the system's Kerberos library.
//!
//! Each connection acquires its credentials anew, so it sees a renewed cache, or gets a new ticket from the keytab.
//! ZooKeeper never checks a ticket again on an established connection.

use std::future::Future;
use std::io;

use libgssapi::context::{ClientCtx, CtxFlags, SecurityContext};
use libgssapi::credential::{Cred, CredUsage};
use libgssapi::error::Error;
use libgssapi::oid::{GSS_MECH_KRB5, OidSet};
use tokio::sync::Semaphore;

use super::super::diagnostics::Diagnostics;
use super::super::transport::{self, Reader, Target, Writer, rejected};
use super::greeted::Greeted;
use super::principal::{Principal, on_host};
use super::sasl::exchange;
use crate::zk::keeper::Fault;

/// A call outlives a cancelled attempt. This bounds the threads that a silent KDC can occupy.
static CALLS: Semaphore = Semaphore::const_new(32);
/// The only layer that ZooKeeper implements, and a maximum message size of zero.
const NO_SECURITY_LAYER: [u8; 4] = [1, 0, 0, 0];

const CLIENT_REMEDY: &str = "run kinit or set KRB5_CLIENT_KTNAME to a keytab, and check that the KDC is reachable and \
                             knows the service (--zk-kerberos)";
const SERVER_REMEDY: &str =
    "check the service (--zk-kerberos), the clocks, and the server's keytab and JAAS configuration";

/// Returns an authenticated connection. A server closes one whose ticket it rejects, so `greet` opens one per ticket.
pub(super) async fn connect<F: Future<Output = io::Result<Greeted>>>(
    service: &str,
    server: &Target,
    diagnostics: &Diagnostics,
    greet: impl Fn() -> F,
) -> io::Result<Greeted> {
    let target = on_host(service, &server.host);
    let mut candidates = Principal::candidates(service, server);
    let mut rejection = None;
    loop {
        // The ticket comes first, so that a failing KDC costs the ensemble no sessions.
        diagnostics.awaiting_ticket();
        let tried = candidates.clone();
        let started = call(move || Handshake::start(&tried)).await;
        let (principal, handshake) =
            started.map_err(|cause| rejection.unwrap_or_else(|| failed(&target, &cause, CLIENT_REMEDY)))?;
        let mut greeted = greet().await?;
        if greeted.is_expired() {
            return Ok(greeted);
        }
        let error = match handshake.finish(&target, &mut greeted.reader, &mut greeted.writer).await {
            Err(error) if transport::rejection(&error).is_some() => error,
            result => return result.map(|()| greeted),
        };
        principal.forget();
        candidates.retain(|other| *other != principal);
        if candidates.is_empty() {
            return Err(error);
        }
        rejection = Some(error);
    }
}

/// An exchange that has its service ticket.
struct Handshake {
    context: ClientCtx,
    token: Vec<u8>,
}

impl Handshake {
    /// Obtains a ticket for the first of `candidates` that the cache or the KDC knows. Blocks.
    fn start(candidates: &[Principal]) -> Result<(Principal, Self), Error> {
        let credentials = Cred::acquire(None, None, CredUsage::Initiate, Some(&OidSet::singleton(GSS_MECH_KRB5)?))?;
        let flags = CtxFlags::GSS_C_MUTUAL_FLAG | CtxFlags::GSS_C_INTEG_FLAG;
        let get_ticket = |name| step(ClientCtx::new(Some(credentials.clone()), name, flags, Some(GSS_MECH_KRB5)), None);
        let start = |principal: &Principal| {
            principal.with_name(get_ticket).map(|(context, token)| (principal.clone(), Self { context, token }))
        };
        candidates[1..].iter().fold(start(&candidates[0]), |started, next| started.or_else(|_| start(next)))
    }

    /// Succeeds only once the server has proved that it has the service's key.
    async fn finish(self, target: &str, reader: &mut Reader, writer: &mut Writer) -> io::Result<()> {
        let Self { mut context, mut token } = self;
        let failed = |cause: &str| failed(target, cause, SERVER_REMEDY);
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

pub(super) fn failed(target: &str, cause: &str, remedy: &str) -> io::Error {
    let fault = Fault::Authentication;
    rejected(fault.cause(format!("Kerberos {fault}: service={target}: {cause}; {remedy}")))
}
