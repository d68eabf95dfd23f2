use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

fn server(host: &str, port: u16) -> Server {
    Server { host: host.to_owned(), port }
}

#[test]
fn servers_path_and_credentials_are_taken_apart() {
    let address: Address = "zk://ann:se%3Acret%2F@h1:2182,h-2,[::1]:2183,[fe80::1]/a/b".parse().expect("valid");
    assert_eq!(
        address.servers,
        [server("h1", 2182), server("h-2", 2181), server("::1", 2183), server("fe80::1", 2181)]
    );
    assert_eq!(address.chroot, "/a/b");
    let expected = Credentials { user: "ann".to_owned(), password: "se:cret/".to_owned() };
    assert_eq!(address.credentials, Some(expected));
    assert_eq!(address.servers(), "h1:2182,h-2:2181,[::1]:2183,[fe80::1]:2181");
}

#[test]
fn without_a_path_the_root_is_meant() {
    for text in ["zk://h", "zk://h/"] {
        let address: Address = text.parse().expect("valid");
        assert_eq!((address.chroot.as_str(), address.to_string().as_str()), ("/", "zk://h:2181"));
    }
    assert_eq!("zk://h/a/".parse::<Address>().expect("valid").chroot, "/a");
}

#[test]
fn a_password_is_never_shown() {
    let address: Address = "zk://ann:secret@h/a".parse().expect("valid");
    let shown = format!("{address} {address:?} {:?}", address.credentials);
    assert_eq!(shown, "zk://ann:***@h:2181/a Address(zk://ann:***@h:2181/a) Some(Credentials(ann:***))");
    let error = "zk://ann:secret@h:x/a".parse::<Address>().expect_err("the port is wrong");
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
    let error = "zk://secret@h/a".parse::<Address>().expect_err("the password is missing");
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
}

#[test]
fn a_bad_address_is_refused_with_the_part_that_is_wrong() {
    let host = |host: &str| AddressError::Host { host: host.to_owned() };
    let port = |port: &str, server: &str| AddressError::Port { port: port.to_owned(), server: server.to_owned() };
    let path = |path: &str, why| AddressError::Path { path: path.to_owned(), why };
    let cases = [
        ("", AddressError::NoScheme),
        ("prod", AddressError::NoScheme),
        ("/prod", AddressError::NoScheme),
        ("http://h:2181/a", AddressError::NoScheme),
        ("zk:/ann:secret@h/a", AddressError::NoScheme),
        ("zk//h/a", AddressError::NoScheme),
        ("'zk://h/a", AddressError::NoScheme),
        ("BEQUEST_ZK=zk://h/a", AddressError::NoScheme),
        ("zk://", AddressError::EmptyServer { servers: String::new() }),
        ("zk://a,,b", AddressError::EmptyServer { servers: "a,,b".to_owned() }),
        ("zk://:1", host(":1")),
        ("zk://::1", host("::1")),
        ("zk://[::1", host("[::1")),
        ("zk://[h]:1", host("[h]:1")),
        ("zk://[::1]2181", host("[::1]2181")),
        ("zk://a b", host("a b")),
        ("zk://h:0", port("0", "h:0")),
        ("zk://h:65536", port("65536", "h:65536")),
        ("zk://h:", port("", "h:")),
        ("zk://h:x", port("***", "h:***")),
        ("zk://ann:p@h:x", port("x", "h:x")),
        ("zk://h/🦀", path("/🦀", "it has characters ZooKeeper does not take")),
        ("zk+exact://h/%2", path("/%2", "it is not percent-encoded UTF-8; write % as %25")),
        ("zk://h,h:2181", AddressError::Twice { server: "h:2181".to_owned() }),
        ("zk://ann@h", AddressError::Credentials),
        ("zk://:p@h", AddressError::Credentials),
        ("zk://ann:@h", AddressError::Credentials),
        ("zk://ann:%zz@h", AddressError::Credentials),
        ("zk://ann:%4@h", AddressError::Credentials),
        ("zk://h//", path("//", "it has an empty part")),
        ("zk://h/a//b", path("/a//b", "it has an empty part")),
        ("zk://h/a/../b", path("/a/../b", "it has a part that is . or ..")),
        ("zk://h/a\u{1}", path("/a\u{1}", "it has characters ZooKeeper does not take")),
        ("zk://h/zookeeper/x", path("/zookeeper/x", "/zookeeper is ZooKeeper's own")),
    ];
    for (text, expected) in cases {
        assert_eq!(text.parse::<Address>(), Err(expected), "{text}");
    }
}

fn parsed(text: &str) -> Address {
    text.parse().unwrap_or_else(|error| panic!("{text:?}: {error}"))
}

fn pick<'a>(random: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices.choose(random).expect("there are choices")
}

fn concatenation(random: &mut StdRng, pieces: &[&str]) -> String {
    (0..random.random_range(1..8)).map(|_| pick(random, pieces)).collect()
}

#[test]
fn every_combination_of_common_spellings_gives_the_same_address() {
    for seed in 0..5000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let credentials = pick(random, &["", "ann:secret@", "ann:s@c,r#t@"]);
        let quote = pick(random, &["", "\"", "'"]);
        let text = [
            pick(random, &["", " ", "\u{feff}"]),
            quote,
            pick(random, &["zk://", "ZK://", "Zk://", ""]),
            credentials,
            pick(random, &["a", "a:2181"]),
            pick(random, &["", "/Prod/x", "/Prod/x/"]),
            pick(random, &[",", ", ", " ,\t", ",\r\n  ", ",zk://"]),
            "[::1]:2182",
            pick(random, &["/Prod/x", "/Prod/x/"]),
            quote,
            pick(random, &["", " ", "\u{a0}", " # main", "\t#it's \"a\", see http://x/y"]),
            pick(random, &["", "\n", "\r", "\r\n"]),
        ]
        .concat();
        // A scheme on the second server only is refused.
        if text.contains(",zk://") && text.to_lowercase().matches(SCHEME).count() == 1 {
            continue;
        }
        assert_eq!(parsed(&text), parsed(&format!("zk://{credentials}a,[::1]:2182/Prod/x")), "seed={seed} {text:?}");
    }
}

#[test]
fn unusual_paths_with_one_meaning_are_taken_literally() {
    for path in ["/my app/x", "/a:b", "/team@prod", "/a%20b", "/größe", "/ann's/x", "/k=v"] {
        let text = format!("zk://h{path}");
        assert_eq!((parsed(&text).chroot.as_str(), Address::legacy(&text)), (path, None));
    }
}

#[test]
fn ambiguous_addresses_are_refused_with_the_cause() {
    for (text, cause) in [
        ("zk://a/prod,b/test", "different paths"),
        ("zk://a/prod,b/Prod", "different paths"),
        ("zk://a/prod,b", "different paths"),
        ("zk://a/prod,", "different paths"),
        ("zk://a/prod;b/prod", "with commas"),
        ("zk://a/prod b/prod", "with commas"),
        ("zk://a/prod b:2181", "with commas"),
        ("zk://a/prod#main", "contains #"),
        ("zk://a/prod?password=secret", "options"),
        ("zk://a/prod --group kv", "options"),
        ("zk://a/ prod", "stray blank"),
        ("zk://a/pr\u{200b}od", "invisible"),
        ("zk://a/prod\"", "unmatched quote"),
        ("zk://a/prod\\r", "backslash"),
        ("zk://a/${STAGE}", "variable"),
        ("zk://ann:12/secret@h/prod", "last @"),
        ("zk://ann:x@y/secret@h/prod", "last @"),
        ("zk://ann:secret@a,ann:secret@b/prod", "last @"),
        ("zk://ann:secret@a/prod,ann:secret@b/prod", "last @"),
        ("zk://a:2181/prod # ask ops@example.com", "last @"),
    ] {
        let error = text.parse::<Address>().expect_err(text).to_string();
        assert!(error.contains(cause) && error.contains(EXACT_SCHEME) && !error.contains("secret"), "{text}: {error}");
    }
}

#[test]
fn a_password_is_read_whole_or_refused_and_never_shown() {
    assert_eq!(parsed("zk://app:Xq7/Rb9+k=@h/p"), parsed("zk://app:Xq7%2FRb9+k=@h/p"));
    let pieces = ["QQ", "77", "/", "@", ":", ",", " ", "#", "\"", "?", ";", "[", "="];
    let mut accepted = 0;
    for seed in 0..20_000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let password = concatenation(random, &pieces);
        let quote = pick(random, &["", "\""]);
        let scheme = pick(random, &[SCHEME, EXACT_SCHEME, "", "http://"]);
        let location = pick(random, &["h", "h/p", "h/p,g/p", "h/p # c", "h:x/p", "h//", ""]);
        let text = format!("{quote}{scheme}ann:{password}@{location}{quote}");
        let shown = match text.parse::<Address>() {
            Ok(address) => {
                accepted += 1;
                assert_eq!(address.credentials, Some(Credentials { user: "ann".into(), password }), "{text}");
                format!("{address} {} {:?}", address.chroot, Address::legacy(&text))
            }
            Err(error) => format!("{error} {error:?}"),
        };
        assert!(!shown.contains("QQ") && !shown.contains("77"), "seed={seed} {text}: {shown}");
    }
    assert!(accepted > 5000, "accepted={accepted}");
}

#[test]
fn a_password_with_a_missing_separator_is_not_shown() {
    for text in ["zk://ann:secret", "zk://ann:secret%40h:2181/p", "zk://ann%3Asecret/x@h", "zk://ann:secret/p"] {
        let error = text.parse::<Address>().expect_err(text);
        assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");
    }
}

#[test]
fn the_path_that_the_first_release_used_is_reported_and_stays_reachable() {
    for (text, path, exact) in [
        ("zk://a:1/prod,b:2/prod", "/prod,b:2/prod", "zk+exact://a:1,b:2/prod%2Cb%3A2/prod"),
        ("zk://a:1/prod ", "/prod ", "zk+exact://a:1/prod%20"),
        ("zk://a:1/prod # main", "/prod # main", "zk+exact://a:1/prod%20%23%20main"),
    ] {
        let legacy = Address::legacy(text).expect(text);
        assert_eq!((legacy.chroot.as_str(), legacy.to_string().as_str()), (path, exact));
        assert_eq!((parsed(exact), Address::legacy(exact)), (legacy, None));
    }
    for text in ["zk://a/prod/", "zk://a/prod\r", "a/prod ", "zk://a, b/prod ", "zk://ann:p/q@a/prod "] {
        assert_eq!(Address::legacy(text), None, "{text:?} had the same path or was refused");
    }
}

#[test]
fn every_znode_path_survives_display_and_is_never_silently_changed() {
    let pieces = ["a", "/a", "/", ",", ",b/a", " ", "#", "@", ":1", "%", "%41", "'", "é", "\u{a0}", ";", "$"];
    for seed in 0..20_000 {
        let path = format!("/{}", concatenation(&mut StdRng::seed_from_u64(seed), &pieces));
        let Ok(chroot) = chroot::literal(&path) else { continue };
        let address = Address { chroot, ..parsed("zk://h") };
        assert_eq!(parsed(&address.to_string()), address, "seed={seed}");
        let text = format!("zk://h{path}");
        if let Ok(current) = text.parse() {
            assert_eq!(Address::legacy(&text).unwrap_or(current).chroot, address.chroot, "seed={seed}");
        }
    }
}

#[test]
fn an_address_is_refused_beyond_its_limit() {
    let path = "a".repeat(PATH_AND_CREDENTIALS_BYTES_MAX - 1);
    assert_eq!(parsed(&format!("zk://h/{path}")).chroot.len(), PATH_AND_CREDENTIALS_BYTES_MAX);
    for text in [format!("zk://h/{path}a"), format!("zk://u:{path}@h/")] {
        assert_eq!(text.parse::<Address>(), Err(AddressError::TooLong { bytes: PATH_AND_CREDENTIALS_BYTES_MAX + 1 }));
    }
}
