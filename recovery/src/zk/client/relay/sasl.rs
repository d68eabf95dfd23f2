//! SASL DIGEST-MD5 on a new connection.
//!
//! The client library would hold back the relay's token until its own SASL exchange is complete. The relay therefore
//! runs the exchange itself, with the mechanism that the library registers in `rsasl`.

use std::io;

use rsasl::callback::{Context, Request, SessionCallback, SessionData};
use rsasl::prelude::{Mechname, SASLClient, SASLConfig, SessionError, State};
use rsasl::property::{AuthId, Password};

use super::super::transport::{Reader, Writer, rejected, send};
use super::frame::{self, PREFIX};
use crate::zk::address::Credentials;
use crate::zk::keeper::Fault;

const OPCODE: i32 = 102;
/// Negative, so that it collides with no request of the library.
const XID: i32 = -33;
/// Positions in a reply, after the xid and the zxid.
const ERROR_OFFSET: usize = 12;
const TOKEN_OFFSET: usize = 20;
/// A server's refusal does not say which of these is the cause.
const REFUSAL_REMEDY: &str = "check the password, that the server has fips-mode=false, without which ZooKeeper 3.9.6 \
    and later refuse DIGEST-MD5, and its JAAS configuration, which may require Kerberos";

struct Secrets(Credentials);

impl SessionCallback for Secrets {
    fn callback(&self, _: &SessionData, _: &Context<'_>, request: &mut Request<'_>) -> Result<(), SessionError> {
        request.satisfy::<AuthId>(&self.0.user)?.satisfy::<Password>(self.0.password.as_bytes())?;
        Ok(())
    }
}

/// Authenticates the connection. Succeeds only once the server has proved that it knows the password too.
pub(super) async fn authenticate(reader: &mut Reader, writer: &mut Writer, credentials: Credentials) -> io::Result<()> {
    let user = credentials.user.clone();
    let failed = |cause: &dyn std::fmt::Display| {
        let fault = Fault::Authentication;
        rejected(fault.cause(format!("SASL {fault}: user={user}: {cause}")))
    };
    let config =
        SASLConfig::builder().with_defaults().with_callback(Secrets(credentials)).map_err(|error| failed(&error))?;
    let mechanism = Mechname::parse(b"DIGEST-MD5").expect("a valid name");
    let mut session = SASLClient::new(config).start_suggested(&[mechanism]).map_err(|error| failed(&error))?;
    let mut token = Vec::new();
    loop {
        let reply = exchange(reader, writer, &std::mem::take(&mut token)).await?;
        let Some(challenge) = reply.filter(|challenge| !challenge.is_empty()) else {
            return Err(failed(&REFUSAL_REMEDY));
        };
        if let State::Finished(_) = session.step(Some(&challenge), &mut token).map_err(|error| failed(&error))? {
            return Ok(());
        }
    }
}

/// Sends a token of any mechanism. Returns the server's token, or `None` if it reports an error.
///
/// A server without SASL, or with `allowSaslFailedClients`, fails with no error and an empty token.
pub(super) async fn exchange(reader: &mut Reader, writer: &mut Writer, token: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let length = i32::try_from(token.len()).map_err(io::Error::other)?;
    let header = [length + 12, XID, OPCODE, length].map(i32::to_be_bytes);
    send(writer, &[header.as_flattened(), token].concat()).await?;
    let reply = frame::read_handshake(reader).await?;
    let challenge = reply.get(PREFIX + TOKEN_OFFSET..).unwrap_or_default();
    Ok((frame::field(&reply, ERROR_OFFSET)? == [0; 4]).then(|| challenge.to_vec()))
}
