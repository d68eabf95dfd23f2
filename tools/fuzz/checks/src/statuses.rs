//! The nodes' responses to `bequest gateway`, and its state file.

use crate::source::Source;
use record::Record;
use report::{Check, Status};

#[path = "../../../../src/bin/bequest/gateway/record.rs"]
mod record;
#[allow(dead_code, reason = "the program uses all of it")]
#[path = "../../../../src/bin/bequest/gateway/report.rs"]
mod report;

/// Returns whether the rest is a status. The first byte selects the response's code.
pub fn statuses(data: &[u8]) -> bool {
    let mut source = Source::new(data);
    let (code, body) = ([200, 400, 401, 404, 503][usize::from(source.pick(5))], source.rest());
    if let Ok(record) = Record::parse(&body) {
        assert_eq!(Record::parse(record.encode().as_bytes()), Ok(record));
    }
    let status = Status::parse(code, &body);
    for message in [status.as_ref().err(), Check::parse(code, &body).as_ref().err()].into_iter().flatten() {
        assert!(message.len() < 1000, "too long for a log: {message:?}");
    }
    status.ok().flatten().inspect(|status| assert!(!status.lost.contains(&status.id), "{status:?}")).is_some()
}

/// The status of `bequest serve`, that of an embedded node, a refusal, and a state file.
pub fn status_seeds() -> Vec<Vec<u8>> {
    let group = r#""role":"leader","term":2,"healthy":true,"mode":"solo","reason_code":"peer_unreachable",
        "group_uuid":"0123456789abcdef0123456789abcdef","leader":{"node":1,"http":"a:8101","peer":"a:7101"},
        "succession":{"detect_us":120000},"members":[{"node":1,"connected":true},{"node":2,"stopped":"why"}]"#;
    let (sole, embedded) = (format!("\0{{\"node\":1,{group}}}"), format!("\0{{\"node\":1,\"groups\":[{{{group}}}]}}"));
    let state = concat!("\0", include_str!("../../../../src/bin/bequest/gateway/fixtures/state-1.json"));
    vec![sole.into(), embedded.into(), "\u{1}use https://\r\n".into(), state.into()]
}
