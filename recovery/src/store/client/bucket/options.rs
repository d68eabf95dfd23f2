//! Checks the settings and passes them to `object_store`, which panics on values that do not fit in a header or URL.

use std::collections::BTreeMap;
use std::path::Path;

use bequest_security::{SecurityError, read_file};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use reqwest::Url;

use crate::store::client::{Settings, ignored};

#[derive(Clone, Copy)]
enum Form {
    Any,
    Token,
    Region,
    Url,
    Path,
    Flag,
    /// One of the words in a list such as `a or b`, in any case.
    Word(&'static str),
}

/// Variables, with the name of `object_store`'s option. Of several variables for one option, the last that is set wins.
const VARIABLES: [(&str, &str, Form); 26] = [
    ("AWS_ACCESS_KEY_ID", "access_key_id", Form::Token),
    ("AWS_SECRET_ACCESS_KEY", "secret_access_key", Form::Any),
    ("AWS_SESSION_TOKEN", "session_token", Form::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file", Form::Any),
    ("AWS_ROLE_ARN", "role_arn", Form::Token),
    ("AWS_ROLE_SESSION_NAME", "role_session_name", Form::Token),
    // Without these two, a token meant for the user's own server would go to Amazon.
    ("AWS_ENDPOINT", "endpoint_url_sts", Form::Url),
    ("AWS_ENDPOINT_URL", "endpoint_url_sts", Form::Url),
    ("AWS_ENDPOINT_URL_STS", "endpoint_url_sts", Form::Url),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "container_credentials_relative_uri", Form::Path),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "container_credentials_full_uri", Form::Url),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "container_authorization_token_file", Form::Any),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "metadata_endpoint", Form::Url),
    ("AWS_DEFAULT_REGION", "region", Form::Region),
    ("AWS_REGION", "region", Form::Region),
    ("AWS_ENDPOINT", "endpoint", Form::Url),
    ("AWS_ENDPOINT_URL", "endpoint", Form::Url),
    ("AWS_ENDPOINT_URL_S3", "endpoint", Form::Url),
    ("AWS_SERVER_SIDE_ENCRYPTION", "server_side_encryption", Form::Word("AES256 or aws:kms or aws:kms:dsse")),
    ("AWS_SSE_KMS_KEY_ID", "sse_kms_key_id", Form::Token),
    ("AWS_SSE_BUCKET_KEY_ENABLED", "sse_bucket_key_enabled", Form::Flag),
    ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "virtual_hosted_style_request", Form::Flag),
    ("AWS_DISABLE_BULK_DELETE", "disable_bulk_delete", Form::Flag),
    ("AWS_UNSIGNED_PAYLOAD", "unsigned_payload", Form::Flag),
    ("AWS_CHECKSUM_ALGORITHM", "checksum_algorithm", Form::Word("sha256 or crc64nvme")),
    ("AWS_REQUEST_PAYER", "request_payer", Form::Word("requester or true or false")),
];

/// The sources of credentials in the order of precedence: the options that each needs, and those that it may have.
const SOURCES: [(&[&str], &[&str]); 4] = [
    (&["access_key_id", "secret_access_key"], &["session_token"]),
    (&["web_identity_token_file", "role_arn"], &["role_session_name", "endpoint_url_sts"]),
    (&["container_credentials_relative_uri"], &[]),
    (&["container_credentials_full_uri", "container_authorization_token_file"], &[]),
];

/// The values of `object_store`'s options.
type Options = BTreeMap<&'static str, String>;

/// Returns a builder with these settings, and adds those that have no effect to `ignored`. Messages name a variable,
/// never its value.
pub(super) fn builder(bucket: &str, settings: &Settings, ignored: &mut Vec<String>) -> Result<AmazonS3Builder, String> {
    let mut given = Vec::new();
    for (name, option, form) in VARIABLES {
        if let Some(value) = read(settings, name, form)? {
            given.push((name, option, value));
        }
    }
    let mut options: Options = given.iter().map(|(_, option, value)| (*option, value.clone())).collect();
    let credentials = choose_credentials(settings, &mut options);
    choose_encryption(settings, &mut options)?;
    check_endpoint(settings, &options)?;
    check_token_files(&options)?;
    ignored.extend(ignored::in_bucket(settings, |name| match name {
        "AWS_ALLOW_HTTP" | "AWS_CA_BUNDLE" | "AWS_EC2_METADATA_DISABLED" | "AWS_USE_FIPS_ENDPOINT" => true,
        _ => given.iter().any(|(variable, option, value)| *variable == name && options.get(option) == Some(value)),
    }));
    // A misspelled variable is a likely cause.
    credentials.map_err(|error| ignored.iter().fold(error, |error, warning| format!("{error}. {warning}")))?;

    let mut builder = AmazonS3Builder::new().with_bucket_name(bucket).with_allow_http(true);
    for (option, value) in &options {
        builder = builder.with_config(option.parse().expect("an option of object_store"), value);
    }
    if settings.get("AWS_UNSIGNED_PAYLOAD").is_none() {
        // TLS already protects the body, and SHA-256 would be most of the CPU time of an upload.
        builder = builder.with_unsigned_payload(!is_plain(&options));
    }
    // `object_store` leaves the bucket out of these requests, as if the endpoint named it.
    let is_virtual = builder.get_config_value(&Key::VirtualHostedStyleRequest).is_some_and(|flag| flag == "true");
    if is_virtual && let Some(endpoint) = builder.get_config_value(&Key::Endpoint) {
        builder = builder.with_config(Key::Endpoint, virtual_host(&endpoint, bucket)?);
    }
    Ok(builder)
}

/// Refuses an oversized token file, which `object_store` would read whole at each attempt. One that is unreadable may
/// still appear, so the requests report that.
fn check_token_files(options: &Options) -> Result<(), String> {
    for (name, option, _) in VARIABLES.iter().filter(|(name, ..)| name.ends_with("_TOKEN_FILE")) {
        let read = options.get(option).map(|path| read_file(Path::new(path)));
        if let Some(Err(SecurityError::Invalid { problem, .. })) = read {
            return Err(format!("cannot use {name}: {problem}"));
        }
    }
    Ok(())
}

/// Puts the bucket's name before the endpoint's host.
fn virtual_host(endpoint: &str, bucket: &str) -> Result<String, String> {
    let has_domain = Url::parse(endpoint).is_ok_and(|url| url.domain().is_some());
    match url(&endpoint.replacen("://", &format!("://{bucket}."), 1)) {
        Some(url) if has_domain => Ok(url),
        _ => Err(
            "AWS_VIRTUAL_HOSTED_STYLE_REQUEST needs an endpoint and a bucket whose names form a host name; unset it"
                .to_owned(),
        ),
    }
}

/// Keeps the options of the first complete source. Without one, `object_store` asks the instance metadata service.
fn choose_credentials(settings: &Settings, options: &mut Options) -> Result<(), String> {
    let chosen = SOURCES.iter().position(|(needed, _)| needed.iter().all(|option| options.contains_key(option)));
    for (_, (needed, optional)) in SOURCES.iter().enumerate().filter(|(at, _)| Some(*at) != chosen) {
        options.retain(|option, _| !needed.contains(option) && !optional.contains(option));
    }
    let asks_instance = read(settings, "AWS_EC2_METADATA_DISABLED", Form::Flag)?.is_some_and(|flag| flag == "false");
    if chosen.is_some() || !asks_instance {
        options.remove("metadata_endpoint");
    }
    let set = |name| settings.get(name).is_some();
    match (set("AWS_ACCESS_KEY_ID"), set("AWS_SECRET_ACCESS_KEY")) {
        (true, false) => return Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".to_owned()),
        (false, true) => return Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not".to_owned()),
        _ => {}
    }
    if chosen.is_some() || asks_instance {
        return Ok(());
    }
    Err("no S3 credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_EC2_METADATA_DISABLED=false to use \
         the role of an EC2 instance (profiles in ~/.aws are not read)"
        .to_owned())
}

/// Completes the encryption options. Fails if objects would be encrypted in another way than the settings ask.
fn choose_encryption(settings: &Settings, options: &mut Options) -> Result<(), String> {
    if let Some(name) = settings.names().find(|name| name.starts_with("AWS_SSE_C") && settings.get(name).is_some()) {
        return Err(format!("{name} is not supported; use AWS_SSE_KMS_KEY_ID or the bucket's default encryption"));
    }
    if options.contains_key("sse_kms_key_id") {
        let kind = options.entry("server_side_encryption").or_insert_with(|| "aws:kms".to_owned());
        if kind == "AES256" {
            return Err("AWS_SSE_KMS_KEY_ID needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms; change one of them".to_owned());
        }
    }
    if options.get("server_side_encryption").is_none_or(|kind| kind == "AES256") {
        options.remove("sse_bucket_key_enabled");
    }
    Ok(())
}

/// Refuses an endpoint that is less secure than the settings ask.
fn check_endpoint(settings: &Settings, options: &Options) -> Result<(), String> {
    let is = |name, value| read(settings, name, Form::Flag).map(|flag| flag.is_some_and(|flag| flag == value));
    if is("AWS_ALLOW_HTTP", "false")? && is_plain(options) {
        return Err("AWS_ALLOW_HTTP is false, but the endpoint has no TLS; use https://, or unset it".to_owned());
    }
    if is("AWS_USE_FIPS_ENDPOINT", "true")? && !options.contains_key("endpoint") {
        return Err("AWS_USE_FIPS_ENDPOINT chooses no endpoint; name it in AWS_ENDPOINT_URL_S3".to_owned());
    }
    Ok(())
}

fn is_plain(options: &Options) -> bool {
    options.get("endpoint").is_some_and(|url| url.starts_with("http:"))
}

fn read(settings: &Settings, name: &str, form: Form) -> Result<Option<String>, String> {
    let Some(value) = settings.get(name) else { return Ok(None) };
    let only = |others: &str| value.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c));
    let same_if = |valid: bool| valid.then(|| value.to_owned());
    let (checked, expected) = match form {
        Form::Any => (same_if(true), ""),
        Form::Token => (same_if(value.bytes().all(|b| b.is_ascii_graphic())), "ASCII without spaces"),
        Form::Region => (same_if(only("-_")), "a region such as eu-west-1"),
        Form::Path => (same_if(value.starts_with('/') && only("/-_.~?=&%")), "a path that starts with a slash"),
        Form::Url => (url(value), "https://HOST[:PORT] or http://HOST[:PORT], without credentials or a query"),
        Form::Flag => (flag(value).map(|flag| flag.to_string()), "true or false"),
        Form::Word(words) => (words.split(" or ").find(|word| word.eq_ignore_ascii_case(value)).map(Into::into), words),
    };
    checked.map(Some).ok_or_else(|| format!("{name} is invalid; expected {expected}"))
}

fn url(text: &str) -> Option<String> {
    // `Url` repairs text such as `http:/host`, which would then be contacted on a guess.
    let (scheme, rest) = text.split_once("://")?;
    let plain = !rest.starts_with('/') && rest.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/[]".contains(c));
    let known = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    if !plain || !known {
        return None;
    }
    let url = Url::parse(text).ok()?;
    Some(url.as_str().trim_end_matches('/').to_owned())
}

fn flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn option(endpoint: &str, variable: (&str, &str), key: Key) -> Result<Option<String>, String> {
        let settings = Settings::new().with_credentials("key", "secret").with_endpoint(endpoint);
        Ok(builder("bucket", &settings.with_variable(variable.0, variable.1), &mut Vec::new())?.get_config_value(&key))
    }

    #[test]
    fn a_virtual_host_names_the_bucket_of_the_url() {
        let endpoint = |url| option(url, ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "Yes"), Key::Endpoint);
        assert_eq!(endpoint("https://s3.example:9000/"), Ok(Some("https://bucket.s3.example:9000".to_owned())));
        assert!(endpoint("http://127.0.0.1:9000").is_err_and(|error| error.contains("unset it")));
    }

    #[test]
    fn an_endless_token_file_is_refused() {
        let role = Settings::new().with_endpoint("https://127.0.0.1:9").with_variable("AWS_ROLE_ARN", "role");
        let settings = role.with_variable("AWS_WEB_IDENTITY_TOKEN_FILE", "/dev/zero");
        let error = builder("bucket", &settings, &mut Vec::new()).expect_err("too large");
        assert!(error.contains("AWS_WEB_IDENTITY_TOKEN_FILE") && error.contains("4 MiB"), "{error}");
    }

    #[test]
    fn a_web_identity_goes_to_the_named_server() {
        let sts = |(name, url): (&str, &str)| -> Result<Option<String>, String> {
            let role = Settings::new().with_variable("AWS_ROLE_ARN", "role").with_variable(name, url);
            let settings = role.with_variable("AWS_WEB_IDENTITY_TOKEN_FILE", "token");
            Ok(builder("bucket", &settings, &mut Vec::new())?.get_config_value(&Key::StsEndpoint))
        };
        assert_eq!(sts(("AWS_ENDPOINT_URL", "https://s3.example")), Ok(Some("https://s3.example".to_owned())));
        assert_eq!(sts(("AWS_ENDPOINT_URL_STS", "https://sts.example")), Ok(Some("https://sts.example".to_owned())));
    }
}
