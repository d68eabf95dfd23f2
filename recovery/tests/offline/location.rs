//! The parser of store URLs.

use std::path::Path;

use bequest_recovery::store::{Location, LocationError, URL_BYTES_MAX};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

fn parse(text: &str) -> Location {
    Location::parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}"))
}

#[test]
fn urls_as_people_type_them_have_one_canonical_form() {
    for (typed, canonical) in [
        ("s3://bucket", "s3://bucket"),
        ("s3://bucket/", "s3://bucket"),
        (" S3://my.bucket-1//a/./b//\n", "s3://my.bucket-1/a/b"),
        ("s3://Old_Bucket/env=prod", "s3://Old_Bucket/env=prod"),
        ("s3://bucket/me%40home/%61%2fb", "s3://bucket/me%40home/a/b"),
        ("FILE:///mnt/shared/", "file:///mnt/shared"),
        ("file:/mnt/shared", "file:///mnt/shared"),
        ("file:////mnt/shared", "file:///mnt/shared"),
        ("file://LocalHost/mnt/shared", "file:///mnt/shared"),
        ("file:///mnt/my files", "file:///mnt/my%20files"),
        ("file:///mnt/my%20files", "file:///mnt/my%20files"),
        ("file:///home/me@corp/100%", "file:///home/me%40corp/100%25"),
        ("file:///mnt/a\\b", "file:///mnt/a%5Cb"),
        ("file:///mnt/é", "file:///mnt/%C3%A9"),
    ] {
        assert_eq!(parse(typed).to_string(), canonical, "{typed:?}");
        assert_eq!(parse(typed), parse(canonical), "{typed:?}");
    }
    let (s3, file) = (parse("s3://bucket/a%20b/c"), parse("file:///mnt/a%20b"));
    assert_eq!((s3.bucket(), s3.prefix(), s3.directory()), (Some("bucket"), "a b/c", None));
    assert_eq!((file.bucket(), file.directory()), (None, Some(Path::new("/mnt/a b"))));
}

#[test]
fn each_mistake_has_its_own_error() {
    use LocationError::*;
    let bucket = |found: &str| Bucket { found: found.to_owned() };
    for (typed, error) in [
        ("", Scheme),
        ("bucket/prefix", Scheme),
        ("gs://bucket", Scheme),
        ("s3:/bucket", Scheme),
        ("/mnt/my files/", BarePath { url: "file:///mnt/my%20files".to_owned() }),
        ("/mnt/a%20b", BarePath { url: "file:///mnt/a%2520b".to_owned() }),
        ("https://minio.example/bucket", Server),
        ("s3://minio.example:9000/bucket", Server),
        ("s3://", bucket("")),
        ("s3:///prefix", bucket("")),
        ("s3://my bucket", bucket("my bucket")),
        ("s3://../x", bucket("..")),
        ("file://mnt/shared", Relative),
        ("file://~/shared", Relative),
        ("file:shared", Relative),
        ("file://", Relative),
        ("file:///", Root),
        ("file:///mnt/../etc", Parent),
        ("s3://bucket/%2e%2e/other", Parent),
        ("s3://bucket/a\nb", Character),
        ("file:///mnt/%00", Character),
        ("file:///mnt/%ff", Character),
    ] {
        assert_eq!(Location::parse(typed), Err(error), "{typed:?}");
    }
}

#[test]
fn secrets_are_refused_and_never_quoted() {
    for typed in [
        "s3://key:hunter2@bucket/prefix",
        "s3://hunter2@bucket",
        "s3://key:hunter2/more+hunter2@bucket/prefix",
        "s3://key:hunter2/bucket",
        "s3://bucket/prefix?secret_key=hunter2",
        "s3://bucket?secret_key=hunter2",
        "s3://bucket#hunter2",
        "file://key:hunter2@host/directory",
        "file:///directory?password=hunter2",
        "/directory?password=hunter2",
        "//key:hunter2@host/directory",
        "https://key:hunter2@host/bucket",
        "hunter2:x@bucket",
    ] {
        let error = Location::parse(typed).expect_err(typed);
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{typed}: {error}");
    }
}

#[test]
fn the_length_limit_applies_to_the_canonical_url() {
    let longest = format!("s3://b/{}", "x".repeat(URL_BYTES_MAX - 7));
    assert_eq!(parse(&format!("{longest}///")).to_string(), longest);
    assert_eq!(Location::parse(&format!("{longest}x")), Err(LocationError::TooLong { bytes: URL_BYTES_MAX + 1 }));
    let escaped = format!("s3://b/{}", "!".repeat(300));
    assert_eq!(Location::parse(&escaped), Err(LocationError::TooLong { bytes: 907 }));
}

#[test]
fn a_location_contains_whole_segments_only() {
    let outer = parse("s3://bucket/a");
    assert!(
        outer.contains(&outer) && outer.contains(&parse("s3://bucket/a/b")) && parse("s3://bucket").contains(&outer)
    );
    for other in ["s3://bucket/ab", "s3://bucket", "s3://other/a", "file:///a"] {
        assert!(!outer.contains(&parse(other)), "{other}");
    }
}

#[test]
fn whatever_is_accepted_survives_its_canonical_form() {
    const STARTS: [&str; 7] = ["s3://bucket/", "S3://", "file:///", "file:", "File://localhost", "/", ""];
    const PIECES: [&str; 22] = [
        "a", "B", "7", "/", "/", "//", ".", "..", " ", "%", "%20", "%2F", "%25", "%2e", "%C3", "é", "@", ":", "?",
        "\\", "\t", "\u{a0}",
    ];
    let mut accepted = 0;
    for seed in 0..20_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut text = STARTS.choose(&mut rng).expect("not empty").to_string();
        for _ in 0..rng.random_range(0..8) {
            text += PIECES.choose(&mut rng).expect("not empty");
        }
        match Location::parse(&text) {
            Ok(location) => {
                accepted += 1;
                let url = location.to_string();
                assert_eq!(Location::parse(&url).as_ref(), Ok(&location), "seed {seed}: {text:?}");
                assert!(url.bytes().all(|b| b.is_ascii_graphic() && !b"@?#".contains(&b)), "seed {seed}: {url:?}");
                let plain = |segment| !matches!(segment, "" | "." | "..");
                assert!(location.prefix().is_empty() || location.prefix().split('/').all(plain), "seed {seed}: {url}");
            }
            Err(LocationError::BarePath { url }) => {
                assert_eq!(parse(&url).directory(), Some(Path::new(text.trim())), "seed {seed}");
            }
            Err(_) => {}
        }
    }
    assert!(accepted > 3_000, "too few inputs were valid: {accepted}");
}
