//! Backup files, and the chunks that a restore makes of their entries.

use bequest_recovery::backup::{FileReader, FileWriter, Item};
use bequest_recovery::entry::Entry;
use bequest_recovery::replay::{ReplayChunk, ReplayHeader, ReplayPart};

use super::source::with_crc;

const FIXTURE: &[u8] = include_bytes!("../../../recovery/tests/golden/backup-1.bin");

/// The input lacks its checksum, which a fuzzer could not find. What is accepted survives being written again.
pub fn backups(input: &[u8]) -> bool {
    if let Ok(Some(part)) = ReplayPart::open(&with_crc(input)) {
        let sealed = match &part {
            ReplayPart::Header(header) => header.seal(),
            ReplayPart::Entries(chunk) => chunk.seal(),
        };
        assert_eq!(ReplayPart::open(&sealed), Ok(Some(part)));
        return true;
    }
    let Some(items) = read(&[input, blake3::hash(input).as_bytes()].concat()) else { return false };
    let Some(Item::End(summary)) = items.last() else { unreachable!("a file that was read has an end") };
    let mut writer = FileWriter::new(Vec::new(), summary.base).expect("memory");
    let mut last = summary.base;
    for item in &items {
        match item {
            Item::Entries(entries) => entries.iter().for_each(|entry| {
                last += 1;
                assert_eq!(entry.index, last);
                writer.entry(entry.clone()).expect("memory");
            }),
            Item::Chunk(chunk) => writer.chunk(chunk).expect("memory"),
            Item::End(_) => assert_eq!(summary.last, last),
        }
    }
    assert!(read(&writer.finish(&summary.metadata).expect("memory")).is_some());
    true
}

fn read(file: &[u8]) -> Option<Vec<Item>> {
    let (mut reader, mut items) = (FileReader::new(file).ok()?, Vec::new());
    while !matches!(items.last(), Some(Item::End(_))) {
        items.push(reader.read().ok()?);
    }
    Some(items)
}

/// A backup, whole and truncated, and both kinds of replay chunk.
pub fn backup_seeds() -> Vec<Vec<u8>> {
    let chunk = ReplayChunk { after: 1, entries: vec![Entry { index: 2, ..Entry::default() }], resume_at: 9 }.seal();
    let header = ReplayHeader { after: 1, last: 2, resume_at: 9, chunks: 1 }.seal();
    let [chunk, header] = [chunk, header].map(|sealed| sealed[..sealed.len() - 4].to_vec());
    vec![FIXTURE[..FIXTURE.len() - 32].to_vec(), FIXTURE[..60].to_vec(), chunk, header]
}
