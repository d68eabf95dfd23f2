//! The causes of refusals, with their names and descriptions.

/// The cause of a [`Refusal`](crate::Refusal).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// Plaintext arrived on a TLS port.
    Plaintext,
    /// A required certificate was not presented.
    NoCertificate,
    /// The certificate is not signed by a trusted CA.
    UnknownCa,
    /// The certificate has expired or is not valid yet.
    Expired,
    /// The certificate is for another node or host.
    WrongName,
    /// The handshake failed for another reason, or the other side rejected it.
    Handshake,
    /// The handshake took too long.
    Timeout,
    /// The handshake was dropped to make room for a newer one.
    Overload,
    /// The request has neither a token nor a client certificate.
    NoCredentials,
    /// The request's token is unknown.
    BadToken,
    /// A caller with read-only access tried to write.
    ReadOnly,
    /// The other side has another [`Secret`](crate::Secret), or none.
    WrongSecret,
    /// A peer's key is not the one in its registration.
    UnknownKey,
    /// A web page of another origin tried to write.
    ForeignOrigin,
    /// The request names a host that is not this one, as after DNS rebinding.
    ForeignHost,
    /// The port has no protection, and its cluster is not recorded as insecure.
    Unprotected,
}

impl Cause {
    pub(crate) const ALL: [Self; 16] = [
        Self::Plaintext,
        Self::NoCertificate,
        Self::UnknownCa,
        Self::Expired,
        Self::WrongName,
        Self::Handshake,
        Self::Timeout,
        Self::Overload,
        Self::NoCredentials,
        Self::BadToken,
        Self::ReadOnly,
        Self::WrongSecret,
        Self::UnknownKey,
        Self::ForeignOrigin,
        Self::ForeignHost,
        Self::Unprotected,
    ];

    /// Returns the stable name that logs, metrics and responses use.
    pub fn as_str(self) -> &'static str {
        let (name, _) = self.texts();
        name
    }

    /// Returns the stable name and the description.
    pub(crate) fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Plaintext => ("plaintext", "this port requires TLS"),
            Self::NoCertificate => ("no_certificate", "no certificate was presented"),
            Self::UnknownCa => ("unknown_ca", "the certificate is not signed by a trusted CA"),
            Self::Expired => ("expired", "the certificate has expired or is not valid yet"),
            Self::WrongName => ("wrong_name", "the certificate is for another node or host"),
            Self::Handshake => ("handshake", "the TLS handshake failed"),
            Self::Timeout => ("timeout", "the handshake timed out"),
            Self::Overload => ("overload", "too many handshakes are pending"),
            Self::NoCredentials => ("no_credentials", "a client certificate or token is required"),
            Self::BadToken => ("bad_token", "the token is not valid"),
            Self::ReadOnly => ("read_only", "the credentials are read-only"),
            Self::WrongSecret => ("wrong_secret", "wrong secret"),
            Self::UnknownKey => ("unknown_key", "the key is not the one that this node has registered"),
            Self::ForeignOrigin => (
                "foreign_origin",
                "a web page of another origin may not write; to allow its host, add it to --http-names or \
                 HttpPort::names",
            ),
            Self::ForeignHost => (
                "foreign_host",
                "the Host header has an unknown name; use an IP address, or add the name to --http-names or \
                 HttpPort::names",
            ),
            Self::Unprotected => (
                "unprotected",
                "the cluster is closed, and this port lacks TLS or credentials. Give the node the cluster's secret, or \
                 run `bequest access insecure`",
            ),
        }
    }
}
