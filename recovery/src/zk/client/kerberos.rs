//! The Kerberos name of ZooKeeper's servers.

/// Why Kerberos cannot be enabled.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KerberosError {
    /// The Cargo feature `kerberos` is off.
    #[error("this build has no Kerberos support; build it with `--features kerberos`")]
    Unsupported,
    /// The text is neither a service name nor a principal.
    #[error(
        "invalid Kerberos service: service={service:?}; give ZooKeeper's service name, usually zookeeper, or its \
         principal, like zookeeper/_HOST@EXAMPLE.COM"
    )]
    #[non_exhaustive]
    Service {
        /// The text.
        service: String,
    },
}

/// The service name that ZooKeeper's own client assumes.
pub(super) const DEFAULT_SERVICE: &str = "zookeeper";

/// Refuses a service name that is really a path, an unexpanded variable or a switch. This is only a rough check,
/// because the GSSAPI library parses the name.
pub(super) fn check_service(service: &str) -> Result<(), KerberosError> {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    let is_switch = ["true", "false", "yes", "no", "on", "off", "1", "0"].contains(&service.to_lowercase().as_str());
    if is_switch || service.matches('@').count() > 1 || !service.split(['/', '@']).all(is_word) {
        return Err(KerberosError::Service { service: service.to_owned() });
    }
    if !cfg!(feature = "kerberos") {
        return Err(KerberosError::Unsupported);
    }
    Ok(())
}
