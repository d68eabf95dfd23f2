//! What a ZooKeeper server tells the doctor about itself.

#[allow(dead_code, reason = "the doctor uses all of it")]
#[path = "../../../../src/ops/monitor/doctor/facts.rs"]
mod parser;
#[path = "../../../../src/ops/quota/record.rs"]
mod quota;

/// Returns whether the input names a version.
pub fn facts(data: &[u8]) -> bool {
    let facts = parser::Facts::parse(&String::from_utf8_lossy(data));
    let (members, voters) = facts.members();
    assert!(voters <= members);
    assert!(facts.servers().len() <= members);
    assert!(
        facts.servers().values().all(|entry| parser::Listing::parse(entry).hosts().all(|host| entry.contains(host)))
    );
    assert!(facts.text("Mode").is_none_or(|mode| !mode.contains(char::is_control)));
    assert!(facts.heap_bytes().is_none_or(|bytes| bytes.is_multiple_of(1 << 20)));
    let limits = quota::values(data, ["byteHardLimit", "countHardLimit"]);
    assert_eq!(limits.map(|[bytes, count]| [count, bytes]), quota::values(data, ["countHardLimit", "byteHardLimit"]));
    facts.version().is_some()
}

/// Replies to `srvr` and `envi`, an ensemble's configuration, and a quota.
pub fn fact_seeds() -> Vec<Vec<u8>> {
    let texts = [
        "Zookeeper version: 3.9.5-1a, built\nMode: leader\n",
        "os.memory.max=247MB\n",
        "server.1=a:1:2:observer",
        "count=-1,bytes=-1=;byteHardLimit=4096;countHardLimit=-1",
    ];
    texts.map(Vec::from).into()
}
