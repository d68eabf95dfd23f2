//! Values of the `bequest` program's flags and environment variables.

use crate::source::Source;
use options::values;

#[allow(dead_code, unused_imports, reason = "the program uses all of it")]
#[path = "../../../../src/bin/bequest/options"]
mod options {
    pub(super) mod values;
}

/// Returns whether the parser that the first byte selects accepts the rest.
pub fn settings(data: &[u8]) -> bool {
    let mut source = Source::new(data);
    let (parser, rest) = (source.pick(8), source.rest());
    let text = &*String::from_utf8_lossy(&rest);
    let parsed = match parser {
        0 => values::size(text).map(|bytes| assert_eq!(values::size(&values::format_size(bytes)), Ok(bytes))),
        1 => values::count(text).map(drop),
        2 => values::node_ids(text).map(|ids| assert!(!ids.is_empty())),
        3 => values::log_filter(text).map(|filter| assert!(!filter.directives.is_empty())),
        4 => values::http_advertised(text).map(|address| {
            assert!(address.parse::<axum::http::uri::Authority>().is_ok(), "not valid in a URL: {address:?}");
        }),
        5 => values::http_listen(text).map(drop),
        6 => values::peer_address(text).map(|address| assert!(!address.contains('@'))),
        _ => values::directory(text.into(), Some("/home".into())).map(drop),
    };
    parsed.is_ok()
}

/// One valid input for each parser, and an ambiguous size.
pub fn setting_seeds() -> Vec<Vec<u8>> {
    let texts = [
        "'1.5 GiB'",
        "100,000",
        "[1, 2]",
        "warning,raft=debug",
        "http://[::1]:80/",
        ":0",
        "tcp://h:1",
        "~/a # b",
        "1,5g",
    ];
    (0..).zip(texts).map(|(parser, text)| [&[parser], text.as_bytes()].concat()).collect()
}
