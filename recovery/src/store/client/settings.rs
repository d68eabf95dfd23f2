//! Credentials and connection settings for a snapshot store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

/// How this process reaches a snapshot store.
///
/// By default the settings come from the environment. Those that are given to a node or an administrator replace the
/// environment entirely. `Debug` shows no values.
///
/// | Variable | Meaning |
/// |---|---|
/// | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN` | Fixed credentials |
/// | `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_ROLE_ARN`, `AWS_ROLE_SESSION_NAME`, `AWS_ENDPOINT_URL_STS` | A role for a Kubernetes service account |
/// | `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI` | The role of an ECS task |
/// | `AWS_CONTAINER_CREDENTIALS_FULL_URI`, `AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE` | EKS Pod Identity |
/// | `AWS_EC2_METADATA_DISABLED=false`, `AWS_EC2_METADATA_SERVICE_ENDPOINT` | The role of an EC2 instance. Without the first, the instance metadata service is never asked |
/// | `AWS_REGION`, `AWS_DEFAULT_REGION` | The region; `us-east-1` by default |
/// | `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, `AWS_ENDPOINT` | A server other than Amazon's, as `https://host:port` or `http://host:port` |
/// | `AWS_CA_BUNDLE` | A PEM file of certificate authorities to trust instead of the system's |
/// | `AWS_SERVER_SIDE_ENCRYPTION`, `AWS_SSE_KMS_KEY_ID`, `AWS_SSE_BUCKET_KEY_ENABLED` | Server-side encryption: `AES256`, `aws:kms` or `aws:kms:dsse`. A key alone means `aws:kms` |
/// | `AWS_CHECKSUM_ALGORITHM` | A checksum for the server to verify: `sha256` or `crc64nvme` |
/// | `AWS_REQUEST_PAYER=requester` | For a Requester Pays bucket |
/// | `AWS_ALLOW_HTTP=false` | Refuses an endpoint without TLS |
/// | `AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true` | The bucket is part of the host name, not of the path |
/// | `AWS_DISABLE_BULK_DELETE=true` | For servers without `DeleteObjects` |
/// | `AWS_UNSIGNED_PAYLOAD` | Whether to leave uploads out of the signature; by default only with TLS |
///
/// The first source of credentials in this table is used. Profiles in `~/.aws` are not read. A variable that has no
/// effect is logged as a warning, and so is an empty one in the environment.
#[derive(Clone, Default)]
pub struct Settings {
    variables: BTreeMap<String, String>,
    /// Variables that are empty in the environment, which often means that a substitution has failed.
    empty: BTreeSet<String>,
    timeout: Option<Duration>,
}

impl Settings {
    /// Returns empty settings, which take nothing from the environment.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the settings in the environment.
    pub fn from_env() -> Self {
        let mut settings = Self::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy();
            let value = value.to_string_lossy();
            if name.to_ascii_uppercase().starts_with("AWS_") {
                settings = settings.with_variable(&*name, &value);
                if value.trim().is_empty() {
                    settings.empty.insert(name.into_owned());
                }
            }
        }
        settings
    }

    /// Uses a fixed access key.
    #[must_use]
    pub fn with_credentials(self, access_key_id: impl AsRef<str>, secret_access_key: impl AsRef<str>) -> Self {
        self.with_variable("AWS_ACCESS_KEY_ID", access_key_id)
            .with_variable("AWS_SECRET_ACCESS_KEY", secret_access_key)
            .with_variable("AWS_SESSION_TOKEN", "")
    }

    /// Uses a server other than Amazon's, such as `https://minio.example:9000`.
    #[must_use]
    pub fn with_endpoint(self, url: impl AsRef<str>) -> Self {
        self.with_variable("AWS_ENDPOINT_URL_S3", url)
    }

    /// Sets the bucket's region.
    #[must_use]
    pub fn with_region(self, region: impl AsRef<str>) -> Self {
        self.with_variable("AWS_REGION", region)
    }

    /// Sets any variable in the table above, without changing the environment. An empty value unsets it.
    #[must_use]
    pub fn with_variable(mut self, name: impl Into<String>, value: impl AsRef<str>) -> Self {
        let name = name.into();
        self.empty.remove(&name);
        // A value that was read from a file often ends in a newline.
        match value.as_ref().trim() {
            "" => self.variables.remove(&name),
            value => self.variables.insert(name, value.to_owned()),
        };
        self
    }

    /// Sets how long a store may make no progress before a request fails. The default is 20 s, the minimum 1 ms.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout.max(Duration::from_millis(1))), ..self }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }

    /// The variables that are set, including empty ones.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().chain(&self.empty).map(String::as_str)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("set", &self.variables.keys()).field("timeout", &self.timeout()).finish()
    }
}
