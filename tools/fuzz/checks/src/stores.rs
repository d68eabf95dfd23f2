//! Snapshot stores: URLs, object names, packs, and the manifests that name packs.

use bequest_recovery::catalog::{Catalog, Extent};
use bequest_recovery::entry::{Entry, Position};
use bequest_recovery::pack::{self, LogPack, ObjectName, Pack, UploadId};
use bequest_recovery::record::{self, Manifest, Uuid};
use bequest_recovery::store::{Location, LocationError, URL_BYTES_MAX};
use bytes::Bytes;
use twox_hash::XxHash3_128;

const UPLOAD: UploadId = UploadId { term: 2, nonce: 3, number: 4 };
const NAME: ObjectName = ObjectName { group: Uuid([7; 16]), upload: UPLOAD, pack: 5 };

/// The first byte chooses the parser. Packs and manifests lack their checksums, which a fuzzer could not find.
pub fn stores(input: &[u8]) -> bool {
    let Some((kind, body)) = input.split_first() else { return false };
    match kind % 4 {
        0 => std::str::from_utf8(body).is_ok_and(location),
        1 => std::str::from_utf8(body).is_ok_and(object_name),
        2 => object(body),
        _ => manifest(body),
    }
}

fn location(text: &str) -> bool {
    let with_password = Location::parse(&format!("s3://key:{text}@bucket"));
    assert!(matches!(with_password, Err(LocationError::Credentials | LocationError::TooLong { .. })));
    let Ok(location) = Location::parse(text) else { return false };
    let url = location.to_string();
    assert!(url.len() <= URL_BYTES_MAX && url.bytes().all(|b| b.is_ascii_graphic() && !b"@?#".contains(&b)), "{url}");
    assert!(location.prefix().split('/').all(|segment| segment != ".."), "{url}");
    assert_eq!(Location::parse(&url), Ok(location));
    true
}

fn object_name(text: &str) -> bool {
    ObjectName::parse(text).inspect(|name| assert_eq!(name.to_string(), text, "two names of one object")).is_some()
}

fn object(body: &[u8]) -> bool {
    let _ = pack::decode(NAME, Bytes::copy_from_slice(body));
    let bytes = Bytes::from([body, &XxHash3_128::oneshot(body).to_be_bytes()].concat());
    let Ok(found) = pack::decode(NAME, bytes.clone()) else { return false };
    assert!(pack::decode(ObjectName { pack: 6, ..NAME }, bytes).is_err(), "an object passed under another name");
    assert_eq!(pack::decode(NAME, pack::encode(NAME, &found)).as_ref(), Ok(&found));
    if let Pack::Log(log) = found {
        let mut position = log.prev;
        for (skipped, entry) in log.entries.iter().enumerate().take(16) {
            assert_eq!(entry.index, position.index + 1, "a gap passed");
            assert_eq!(log.clone().after(position).as_deref(), Some(&log.entries[skipped..]));
            position = position.next(entry);
        }
    }
    true
}

/// From each snapshot of an accepted catalog, the log leads to the manifest's index without a gap.
fn manifest(body: &[u8]) -> bool {
    // Field 15, fixed 32 bits: where a record keeps its checksum.
    let sealed = Bytes::from([body, &[0x7d], &crc32c::crc32c(body).to_le_bytes()].concat());
    let Ok(manifest) = record::open::<Manifest>(&sealed, None) else { return false };
    let Some(catalog) = manifest.catalog() else { return false };
    for snapshot in &catalog.snapshots {
        let reached = catalog.route(snapshot).iter().fold(snapshot.end.index, |reached, log| {
            assert!(log.after <= reached && reached < log.end.index, "a gap passed: {catalog:?}");
            log.end.index
        });
        assert_eq!(reached, manifest.index, "{catalog:?}");
    }
    assert!(catalog.bytes() >= catalog.log_bytes());
    if let Ok(again) =
        record::open::<Manifest>(&record::seal(&Manifest::of_catalog(NAME.group, manifest.voters, &catalog)), None)
    {
        assert_eq!(again.catalog(), Some(catalog));
    }
    true
}

/// Valid inputs for each parser, and each of them truncated.
pub fn store_seeds() -> Vec<Vec<u8>> {
    let entry = |index| Entry { index, term: 2, data: Bytes::from_static(b"command"), ..Entry::default() };
    let at = |last| (1..=last).fold(Position::default(), |position, index| position.next(&entry(index)));
    let extent = |after, end| Extent { upload: UPLOAD, packs: 2, bytes: 100, after, end: at(end) };
    let mut catalog = Catalog::new(extent(0, 1));
    catalog.logs = vec![extent(1, 3), extent(3, 5)];
    catalog.add_snapshot(extent(0, 4), |_| true);
    let without_last = |bytes: Bytes, checksum: usize| bytes[..bytes.len() - checksum].to_vec();
    let log = LogPack { prev: at(1), entries: vec![entry(2), entry(3)], end: at(3) };
    let valid = [
        (0, b"s3://bucket/a%20b/".to_vec()),
        (0, b"FILE://localhost/mnt/./shared".to_vec()),
        (1, NAME.to_string().into_bytes()),
        (2, without_last(pack::encode(NAME, &Pack::Chunks(vec![Bytes::from_static(b"chunk")])), 16)),
        (2, without_last(pack::encode(NAME, &Pack::Log(log)), 16)),
        (3, without_last(record::seal(&Manifest::of_catalog(NAME.group, vec![1, 2], &catalog)), 5)),
    ];
    let valid = valid.map(|(kind, body)| [vec![kind], body].concat());
    assert!(valid.iter().all(|seed| stores(seed)), "a seed is refused");
    valid.into_iter().flat_map(|seed| [seed[..seed.len() / 2].to_vec(), seed]).collect()
}
