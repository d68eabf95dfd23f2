//! Warnings about settings that have no effect.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::Settings;

/// Prefixes of the variables that platforms and other tools set, and that ask nothing of an S3 client.
const UNRELATED: [&str; 12] = [
    "AWS_ACCOUNT_ID",
    "AWS_BATCH_",
    "AWS_CLI_",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_DEFAULT_OUTPUT",
    "AWS_EXECUTION_ENV",
    "AWS_LAMBDA_",
    "AWS_LC_",
    "AWS_PAGER",
    "AWS_STS_REGIONAL_ENDPOINTS",
    "AWS_VAULT",
    "AWS_XRAY_",
];

static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Returns a warning for each variable that is empty or not used.
pub(super) fn in_bucket(settings: &Settings, is_used: impl Fn(&str) -> bool) -> Vec<String> {
    let names = settings.names().filter(|name| !UNRELATED.iter().any(|prefix| name.starts_with(prefix)));
    let warn = |name| match settings.get(name) {
        None => Some(warning(name, "it is empty; give it a value, or unset it")),
        Some(_) => (!is_used(name)).then(|| warning(name, reason(name))),
    };
    names.filter_map(warn).collect()
}

/// Returns a warning for each encryption variable, which a directory ignores. Other variables are clearly for S3 alone,
/// but these could be taken to apply to any store.
pub(super) fn in_directory(settings: &Settings) -> Vec<String> {
    let names = settings.names().filter(|name| name.starts_with("AWS_SSE_") || *name == "AWS_SERVER_SIDE_ENCRYPTION");
    names.map(|name| warning(name, "objects in a directory are not encrypted; encrypt its file system")).collect()
}

/// Logs each warning once per process, because a node opens a store many times with the same settings.
pub(super) fn log_once(warnings: &[String]) {
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in warnings {
        let is_new = logged.insert(warning.clone());
        if is_new {
            tracing::warn!("{warning}");
        }
    }
}

fn warning(name: &str, reason: &str) -> String {
    format!("{} is ignored: {reason}", name.escape_debug())
}

fn reason(name: &str) -> &'static str {
    match name {
        "AWS_PROFILE" | "AWS_DEFAULT_PROFILE" | "AWS_CONFIG_FILE" | "AWS_SHARED_CREDENTIALS_FILE" => {
            "profiles are not read; set the credentials, the region and the endpoint in variables"
        }
        "AWS_ROLE_ARN" | "AWS_ROLE_SESSION_NAME" | "AWS_WEB_IDENTITY_TOKEN_FILE" | "AWS_ENDPOINT_URL_STS" => {
            "no role is assumed; set AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, and no fixed credentials"
        }
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" | "AWS_SESSION_TOKEN" => {
            "fixed credentials are incomplete; set both the key's ID and its secret"
        }
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"
        | "AWS_CONTAINER_CREDENTIALS_FULL_URI"
        | "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"
        | "AWS_EC2_METADATA_SERVICE_ENDPOINT" => {
            "its source of credentials is incomplete, or another takes precedence; set exactly one source"
        }
        "AWS_DEFAULT_REGION" => "AWS_REGION takes precedence; unset one of them",
        "AWS_ENDPOINT" | "AWS_ENDPOINT_URL" => "a more specific endpoint takes precedence; unset one of them",
        "AWS_SSE_BUCKET_KEY_ENABLED" => "it applies only to KMS; set AWS_SSE_KMS_KEY_ID",
        _ => "it is not supported; check its spelling against docs/guides/object-store.md, or unset it",
    }
}
