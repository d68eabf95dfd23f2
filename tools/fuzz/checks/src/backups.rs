//! Backup files, and the chunks that a restore makes of their entries.

use std::io::Cursor;

use bequest_recovery::backup::{FileError, FileReader, FileSummary, FileWriter, Item, LogReader, Outlined, verify};
use bequest_recovery::entry::Entry;
use bequest_recovery::replay::{ReplayChunk, ReplayHeader, ReplayPart};

use super::source::with_crc;

const FIXTURE: &[u8] = include_bytes!("../../../../recovery/tests/golden/backup-1.bin");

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
    let file = [input, blake3::hash(input).as_bytes()].concat();
    let outlined = || Outlined::read(Cursor::new(&file));
    let compared = outlined().and_then(|mut new| new.conflict_with(&mut outlined()?));
    let Some(items) = read(&file) else { return false };
    let Some(Item::End(summary)) = items.last() else { unreachable!("a file that was read has an end") };
    if compared.is_ok() {
        let outline = outlined().expect("it was read").outline().clone();
        assert_eq!((&outline.metadata, outline.base, outline.last), (&summary.metadata, summary.base, summary.last));
    }
    if let Ok(indexes) = list(&file, summary) {
        assert!(indexes.is_sorted() && indexes.into_iter().eq(summary.entries_after(0).into_iter().flatten()));
    }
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

fn list(file: &[u8], summary: &FileSummary) -> Result<Vec<u64>, FileError> {
    let (mut log, mut indexes) = (LogReader::new(Cursor::new(file), summary, &(0..=u64::MAX))?, Vec::new());
    while let Some(entries) = log.read()? {
        indexes.extend(entries.iter().map(|entry| entry.index));
    }
    Ok(indexes)
}

/// A backup, whole and truncated, both kinds of replay chunk, and a backup whose snapshot has them.
pub fn backup_seeds() -> Vec<Vec<u8>> {
    let chunk = ReplayChunk { after: 1, entries: vec![Entry { index: 2, ..Entry::default() }], resume_at: 9 }.seal();
    let header = ReplayHeader { after: 1, last: 2, resume_at: 9, chunks: 1, ..ReplayHeader::default() }.seal();
    let mut writer = FileWriter::new(Vec::new(), 9).expect("memory");
    [&header[..], b"state", &chunk].into_iter().for_each(|chunk| writer.chunk(chunk).expect("memory"));
    let nested = writer.finish(&verify(FIXTURE).expect("intact").metadata).expect("memory");
    let [chunk, header] = [chunk, header].map(|sealed| sealed[..sealed.len() - 4].to_vec());
    vec![
        FIXTURE[..FIXTURE.len() - 32].to_vec(),
        FIXTURE[..60].to_vec(),
        chunk,
        header,
        nested[..nested.len() - 32].to_vec(),
    ]
}
