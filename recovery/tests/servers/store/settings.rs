//! Credentials and connection settings. Opening a client contacts nothing, and only mocks get requests.

use bequest_harness::Authority;

use super::mock::{self, Answer, Mock, error};
use super::*;

fn with(variables: &[(&str, &str)]) -> Settings {
    variables.iter().fold(Settings::new(), |settings, (name, value)| settings.with_variable(*name, value))
}

fn open(settings: &Settings) -> Result<(), String> {
    let location = Location::parse("s3://bucket").expect("a URL");
    Client::open(&location, settings).map(drop).map_err(|error| error.to_string())
}

#[test]
fn without_complete_credentials_no_client_exists_that_could_ask_the_metadata_service() {
    for (variables, expected) in [
        (&[][..], "no S3 credentials; set AWS_ACCESS_KEY_ID"),
        (&[("AWS_ACCESS_KEY_ID", " "), ("AWS_SECRET_ACCESS_KEY", "")], "no S3 credentials"),
        (&[("AWS_PROFILE", "default"), ("AWS_SKIP_SIGNATURE", "true")], "profiles in ~/.aws are not read"),
        (&[("AWS_EC2_METADATA_DISABLED", "true")], "no S3 credentials"),
        (&[("AWS_EC2_METADATA_DISABLED", "maybe")], "AWS_EC2_METADATA_DISABLED is invalid"),
        (&[("AWS_WEB_IDENTITY_TOKEN_FILE", "token")], "no S3 credentials"),
        (&[("AWS_ROLE_ARN", "role")], "no S3 credentials"),
        (&[("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token")], "no S3 credentials"),
        (&[("AWS_ACCESS_KEY_ID", "key")], "but AWS_SECRET_ACCESS_KEY is not"),
        (&[("AWS_SECRET_ACCESS_KEY", "secret")], "but AWS_ACCESS_KEY_ID is not"),
    ] {
        let error = open(&with(variables)).expect_err(expected);
        assert!(error.contains(expected), "{variables:?}: {error}");
    }
    assert_eq!(open(&with(&[("AWS_EC2_METADATA_DISABLED", "False")])), Ok(()));
}

#[test]
fn an_invalid_value_is_refused_by_name_and_never_shown() {
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "hunter2\nmore"),
        ("AWS_SESSION_TOKEN", "hunter2 é"),
        ("AWS_REGION", "hunter2.example/"),
        ("AWS_ENDPOINT_URL", "hunter2.invalid:9000"),
        ("AWS_ENDPOINT_URL", "http:/hunter2.invalid"),
        ("AWS_ENDPOINT_URL", "http:///hunter2.invalid"),
        ("AWS_ENDPOINT_URL", "ftp://hunter2.invalid"),
        ("AWS_ENDPOINT_URL_S3", "https://user:hunter2@host.invalid"),
        ("AWS_ENDPOINT_URL_S3", "https://host.invalid/?token=hunter2"),
        ("AWS_ENDPOINT_URL_S3", "https://hunter2.invalid:99999"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "@hunter2.invalid"),
        ("AWS_UNSIGNED_PAYLOAD", "hunter2"),
    ] {
        let settings = Settings::new().with_credentials("hunter2", "hunter2").with_variable(name, value);
        let error = open(&settings).expect_err(value);
        assert!(error.contains(&format!("{name} is invalid; expected")), "{error}");
        assert!(!format!("{settings:?}").contains("hunter2"), "{settings:?}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn the_variables_shape_the_request() {
    let (server, unused) = (Mock::start(|_, _| error(403, "")), Mock::start(|_, _| error(403, "")));
    let settings = with(&[
        ("AWS_ACCESS_KEY_ID", "key\n"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_SESSION_TOKEN", "token"),
        ("AWS_DEFAULT_REGION", "eu-west-1"),
        ("AWS_REGION", "eu-north-1"),
        ("AWS_ENDPOINT_URL", &unused.endpoint),
        ("AWS_ENDPOINT_URL_S3", &format!("{}/", server.endpoint.to_uppercase())),
        ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"),
        ("AWS_SSE_KMS_KEY_ID", "alias/snapshots"),
        ("AWS_SSE_BUCKET_KEY_ENABLED", "yes"),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "0"),
        ("AWS_DISABLE_BULK_DELETE", "true"),
        ("AWS_UNSIGNED_PAYLOAD", "TRUE"),
    ]);
    let client = mock::client(&settings);
    assert_failed(&put(&client, name(1, 0), &chunks(10)).await, "HTTP 403");
    assert_failed(&client.execute(Request::Delete(vec![name(1, 0)])).await, "HTTP 403");
    let seen = server.seen.lock().expect("no panic");
    let line = format!("put /bucket/prefix/{} ", name(1, 0));
    for part in [&line, "credential=key/", "/eu-north-1/s3/", "-token: token", "alias/snapshots", "unsigned-payload"] {
        assert!(seen[0].contains(part), "{part}: {}", seen[0]);
    }
    assert!(seen[1].starts_with("delete /bucket/prefix/"), "{}", seen[1]);
}

#[tokio::test]
async fn a_container_s_credentials_are_fetched_once_and_used() {
    let document = r#"{"AccessKeyId":"rotated","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let (agent, server) =
        (Mock::start(move |_, _| Answer::Full(200, document.into())), Mock::start(|_, _| error(404, "NoSuchKey")));
    let token = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&token, "pod-token").expect("written");
    let client = mock::client(&with(&[
        ("AWS_ENDPOINT", &server.endpoint),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{}/v1/credentials", agent.endpoint)),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token.path().to_string_lossy()),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &agent.endpoint),
    ]));
    for _ in 0..2 {
        assert_eq!(client.execute(Request::Get(name(1, 0))).await, Reply::Missing);
    }
    assert_eq!(agent.requests(), 1);
    assert!(agent.seen.lock().expect("no panic")[0].contains("authorization: pod-token"));
    assert!(server.seen.lock().expect("no panic")[1].contains("credential=rotated/"));
}

#[tokio::test]
async fn a_tls_server_is_trusted_only_through_its_authority() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ours, other] = ["ours", "other"].map(|name| Authority::create(dir.path().join(name)));
    let server = Mock::start(|_, _| error(403, "AccessDenied"));
    let endpoint = server.behind_tls(&ours.issue("s3", &["127.0.0.1"])).await;
    let (read, joined) = (|path| std::fs::read_to_string(path).expect("a file"), dir.path().join("joined.pem"));
    std::fs::write(&joined, format!("\u{feff}{}{}", read(other.ca()).trim(), read(ours.ca()))).expect("written");
    for (bundle, expected) in [
        (other.ca(), "; check AWS_CA_BUNDLE"),
        (other.ca(), "not signed by a trusted CA"),
        (dir.path().join("absent.pem"), "absent.pem cause=No such file"),
        ("/dev/zero".into(), "larger than the limit of 4 MiB"),
        (ours.issue("key", &["127.0.0.1"]).key, "cannot use AWS_CA_BUNDLE"),
        (joined, "AccessDenied"),
    ] {
        assert_eq!(server.requests(), 0);
        let settings =
            server.settings().with_endpoint(&endpoint).with_variable("AWS_CA_BUNDLE", bundle.to_string_lossy());
        assert_failed(&put(&mock::client(&settings), name(1, 0), &chunks(10)).await, expected);
    }
    assert_failed(&put(&server.client(), name(1, 0), &chunks(10)).await, "AccessDenied");
    let seen = server.seen.lock().expect("no panic");
    let unsigned: Vec<_> = seen.iter().map(|head| head.contains("unsigned-payload")).collect();
    assert_eq!(unsigned, [true, false], "the body is signed unless TLS protects it");
}

#[tokio::test]
async fn each_setting_reaches_the_server_on_its_own() {
    for (variable, value, headers) in [
        ("AWS_SSE_KMS_KEY_ID", "alias/a", &["encryption: aws:kms\r", "kms-key-id: alias/a"][..]),
        ("AWS_SERVER_SIDE_ENCRYPTION", "aes256", &["encryption: aes256"]),
        ("AWS_REQUEST_PAYER", "requester", &["x-amz-request-payer: requester"]),
        ("AWS_CHECKSUM_ALGORITHM", "SHA256", &["x-amz-checksum-sha256: "]),
        ("AWS_CHECKSUM_ALGORITHM", "crc64nvme", &["x-amz-checksum-crc64nvme: "]),
    ] {
        let server = Mock::start(|_, _| error(403, ""));
        let client = mock::client(&server.settings().with_variable(variable, value));
        assert_failed(&put(&client, name(1, 0), &chunks(10)).await, "HTTP 403");
        let head = &server.seen.lock().expect("no panic")[0];
        assert!(headers.iter().all(|header| head.contains(header)), "{variable}: {head}");
        assert_eq!(client.ignored_settings(), [""; 0]);
    }
}

#[test]
fn a_setting_without_effect_is_refused_or_reported() {
    let local =
        [("AWS_ENDPOINT_URL", "http://127.0.0.1:1"), ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let settings = |more: &[(&str, &str)]| with(&[&local, more].concat());
    for (variables, expected) in [
        (&[("AWS_SSE_KMS_KEY_ID", "k"), ("AWS_SERVER_SIDE_ENCRYPTION", "AES256")][..], "AWS_SSE_KMS_KEY_ID needs"),
        (&[("AWS_SERVER_SIDE_ENCRYPTION", "kms")], "expected AES256 or aws:kms"),
        (&[("AWS_SSE_CUSTOMER_KEY_BASE64", "a2V5")], "AWS_SSE_CUSTOMER_KEY_BASE64 is not supported"),
        (&[("AWS_ALLOW_HTTP", "false")], "has no TLS"),
        (&[("AWS_USE_FIPS_ENDPOINT", "true"), ("AWS_ENDPOINT_URL", "")], "AWS_ENDPOINT_URL_S3"),
        (&[("AWS_ACCESS_KEY_ID", ""), ("AWS_ACCESS_KEY", "a")], "AWS_ACCESS_KEY is ignored"),
    ] {
        let error = open(&settings(variables)).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
    let ignored = |url, variables: &[(&str, &str)]| {
        let client = Client::open(&Location::parse(url).expect("a URL"), &settings(variables)).expect("a client");
        client.ignored_settings().join("\n")
    };
    for (name, value) in [
        ("AWS_PROFILE", "hunter2"),
        ("AWS_ROLE_ARN", "hunter2"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/hunter2"),
        ("AWS_SSE_BUCKET_KEY_ENABLED", "true"),
        ("AWS_ENDPOINT", "http://127.0.0.1:2"),
        ("AWS_S3_ENDPOINT", "hunter2"),
        ("AWS_MAX_ATTEMPTS", "9"),
        ("aws_region", "hunter2"),
    ] {
        let warnings = ignored("s3://bucket", &[(name, value)]);
        assert!(warnings.starts_with(&format!("{name} is ignored: ")) && !warnings.contains("hunter2"), "{warnings}");
    }
    let harmless = [("AWS_REGION", "a"), ("AWS_DEFAULT_REGION", "a"), ("AWS_PAGER", "less"), ("AWS_ALLOW_HTTP", "1")];
    assert_eq!(ignored("s3://bucket", &harmless), "");
    assert_eq!(ignored("file:///store", &harmless), "");
    assert!(ignored("file:///store", &[("AWS_SSE_KMS_KEY_ID", "k")]).contains("not encrypted"));
}
