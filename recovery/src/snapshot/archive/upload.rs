//! Uploads a snapshot: first the chunks, then the manifest, then the pointer. Each leader reads every chunk back once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use super::{Archive, ArchiveEvent, Kind, hashes};
use crate::format::catalog::Catalog;
use crate::format::compression::Chunk;
use crate::format::entry::Position;
use crate::format::record::{self, ChunkName, FORMAT, Manifest, Pointer, SnapshotName};
use crate::planted;
use crate::zk::ask::Ask;
use crate::zk::keeper::{Op, Stat};

/// The maximum number of chunks in a manifest, which must fit in one znode. A chunk has at most 512 KiB.
pub const CHUNKS_MAX: usize = 12_000;

#[derive(Debug)]
pub(super) struct Upload {
    base: Position,
    voters: Vec<u64>,
    names: Vec<ChunkName>,
    bytes: u64,
    /// The chunks that this leader has not read back yet, by hash.
    pending: BTreeMap<[u8; 32], Chunk>,
    /// Set if the data is in an object store instead of chunks.
    catalog: Option<Catalog>,
    /// Whether the last chunk has been added.
    ended: bool,
    /// Whether the request that creates the manifest has been sent.
    pub(super) is_manifest_sent: bool,
}

impl Archive {
    /// Begins to upload a snapshot of the state at `base`.
    ///
    /// # Panics
    /// Unless the archive is idle.
    pub fn begin(&mut self, base: Position, voters: Vec<u64>) {
        assert!(self.idle(), "an upload needs an idle archive");
        self.upload = Some(Upload {
            base,
            voters,
            names: Vec::new(),
            bytes: 0,
            pending: BTreeMap::new(),
            catalog: None,
            ended: false,
            is_manifest_sent: false,
        });
    }

    /// Publishes the manifest of a catalog whose objects are all stored.
    ///
    /// # Panics
    /// Unless the archive is idle.
    pub fn publish(&mut self, catalog: Catalog, voters: Vec<u64>) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        self.begin(catalog.end(), voters);
        if let Some(upload) = &mut self.upload {
            upload.catalog = Some(catalog);
        }
        self.end()
    }

    /// Adds the next chunk to the upload.
    pub fn chunk(&mut self, chunk: Chunk) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        let Some(upload) = &mut self.upload else { return self.flush() };
        let hash = *blake3::hash(&chunk.plain).as_bytes();
        upload.names.push(ChunkName { hash: Bytes::copy_from_slice(&hash), length: chunk.plain.len() as u32 });
        upload.bytes += chunk.plain.len() as u64;
        if upload.names.len() > CHUNKS_MAX {
            self.abort(format!("snapshot too large: chunks > {CHUNKS_MAX}; make the state smaller"));
            return self.flush();
        }
        let exists = self.chunks.as_ref().is_some_and(|chunks| chunks.contains(&hash));
        match upload.pending.entry(hash) {
            Entry::Occupied(_) => self.events.push(ArchiveEvent::Credit(1)),
            Entry::Vacant(_) if exists && self.verified_chunks.contains(&hash) => {
                self.events.push(ArchiveEvent::Credit(1));
            }
            Entry::Vacant(place) if exists => {
                // This leader has not verified the chunk, and a snapshot must not depend on it until it has.
                place.insert(chunk);
                let path = self.paths.chunk(&hash);
                self.get(Kind::ReadChunk(hash), path);
            }
            Entry::Vacant(place) => {
                let data = place.insert(chunk).stored().clone();
                let create = Op::Create { path: self.paths.chunk(&hash), data, ephemeral: false };
                self.issue_fenced(Kind::CreateChunk(hash), vec![create]);
            }
        }
        self.flush()
    }

    /// Records that the last chunk has been added.
    pub fn end(&mut self) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        if let Some(upload) = &mut self.upload {
            upload.ended = true;
        }
        self.write_manifest();
        self.flush()
    }

    /// Abandons the upload, because the state machine cannot continue it.
    pub fn abandon(&mut self, why: String) -> (Vec<Ask>, Vec<ArchiveEvent>) {
        self.abort(why);
        self.flush()
    }

    /// Handles the result of reading a chunk, which this upload has either created or found.
    pub(super) fn on_chunk_read(&mut self, hash: [u8; 32], found: Option<Bytes>) {
        let Some(upload) = &mut self.upload else { return };
        let Some(chunk) = upload.pending.get(&hash).cloned() else { return };
        match found {
            Some(found) if chunk.accepts(&found) => {
                upload.pending.remove(&hash);
                if let Some(chunks) = &mut self.chunks {
                    chunks.insert(hash);
                }
                self.verified_chunks.insert(hash);
                self.events.push(ArchiveEvent::Credit(1));
                self.write_manifest();
            }
            // Either another client has corrupted the chunk, so that its content does not match its name, or the chunk
            // is plain and could now be compressed. Replace it.
            Some(_) => {
                let path = self.paths.chunk(&hash);
                let delete = Op::Delete { path: path.clone(), version: None };
                let create = Op::Create { path, data: chunk.stored().clone(), ephemeral: false };
                self.issue_fenced(Kind::CreateChunk(hash), vec![delete, create]);
            }
            // Another client has deleted the chunk, or the read ran on a new session that lags. In both cases, try to
            // create it and then read it again.
            None => {
                let create =
                    Op::Create { path: self.paths.chunk(&hash), data: chunk.stored().clone(), ephemeral: false };
                self.issue_fenced(Kind::CreateChunk(hash), vec![create]);
            }
        }
    }

    /// Creates the manifest, once the last chunk has been added and every chunk has been read back.
    fn write_manifest(&mut self) {
        let Some(upload) = &mut self.upload else { return };
        let complete = upload.pending.is_empty() || planted!(PointerBeforeChunks);
        if !upload.ended || !complete || upload.is_manifest_sent {
            return;
        }
        upload.is_manifest_sent = true;
        let voters = upload.voters.clone();
        let manifest = match &upload.catalog {
            Some(catalog) => Manifest::of_catalog(self.uuid, voters, catalog),
            None => Manifest::of_chunks(self.uuid, voters, upload.base, upload.names.clone()),
        };
        let path = self.paths.manifest(upload.base.index, upload.base.term);
        let data = record::seal(&manifest);
        self.issue_manifest(Kind::CreateManifest, vec![Op::Create { path, data, ephemeral: false }]);
    }

    /// Sends the operations that write the manifest. The check of the pointer's version keeps a delayed duplicate from
    /// changing the manifest after it has been published.
    pub(super) fn issue_manifest(&mut self, kind: Kind, ops: Vec<Op>) {
        let mut all = vec![Op::Check { path: self.paths.pointer(), version: self.pointer_version }];
        all.extend(ops);
        self.issue_fenced(kind, all);
    }

    /// The pointer that publishes the current upload, or `None` if there is no upload.
    fn next_pointer(&self) -> Option<Pointer> {
        let base = self.upload.as_ref()?.base;
        Some(Pointer {
            format: FORMAT,
            uuid: self.uuid.to_bytes(),
            newest: Some(SnapshotName { index: base.index, term: base.term }),
            previous: self.newest_readable(),
        })
    }

    pub(super) fn move_pointer(&mut self) {
        let Some(pointer) = self.next_pointer() else { return };
        if !self.pointer_attempts.contains(&pointer) {
            self.pointer_attempts.push(pointer.clone());
        }
        let set = Op::Set { path: self.paths.pointer(), data: record::seal(&pointer), version: self.pointer_version };
        self.issue_fenced(Kind::Pointer, vec![set]);
    }

    /// Completes the upload after the pointer has moved to it.
    pub(super) fn on_pointer_moved(&mut self) {
        let Some(pointer) = self.next_pointer() else { return };
        let Some(upload) = self.upload.take() else { return };
        self.pointer = pointer.clone();
        self.pointer_version += 1;
        self.pointer_attempts.clear();
        self.newest_bytes = upload.catalog.as_ref().map_or(upload.bytes, Catalog::bytes);
        let name = (upload.base.index, upload.base.term);
        self.contents.insert(name, hashes(&upload.names));
        if let Some(catalog) = upload.catalog {
            self.catalogs.insert(name, catalog);
        }
        if let Some(manifests) = &mut self.manifests {
            manifests.insert(name);
        }
        self.sweep_due = true;
        self.events.push(ArchiveEvent::Published(pointer));
    }

    /// Handles the read of the pointer after a refused move. An earlier attempt or another client has changed it.
    pub(super) fn on_pointer_read(&mut self, found: Option<(Pointer, i32)>) {
        match (found, self.next_pointer()) {
            (Some((found, version)), Some(wanted)) if found == wanted => {
                // An earlier attempt has moved the pointer. `on_pointer_moved` counts that move.
                self.pointer_version = version - 1;
                self.on_pointer_moved();
            }
            (Some((_, version)), Some(_)) if version <= self.pointer_version => {
                // The session that read the pointer lags. Try the move again.
                self.move_pointer();
            }
            (found, _) => self.on_unexpected_pointer(found),
        }
    }

    /// Handles a pointer whose version is not the expected one. An abandoned upload or another client has changed it.
    ///
    /// A move by an abandoned upload is valid. The archive adopts it, and lists again before it deletes or uploads
    /// anything.
    pub(super) fn on_unexpected_pointer(&mut self, found: Option<(Pointer, i32)>) {
        match found {
            Some((found, version)) if version > self.pointer_version && self.pointer_attempts.contains(&found) => {
                self.abort("an earlier upload moved the pointer".to_owned());
                self.pointer = found.clone();
                self.pointer_version = version;
                self.pointer_attempts.clear();
                self.sweep_due = true;
                self.events.push(ArchiveEvent::Published(found));
            }
            // The session that read the pointer lags. The next upload checks again.
            Some((_, version)) if version <= self.pointer_version => {
                self.abort("the pointer is read as it was".to_owned());
            }
            found => self.abort(format!("pointer changed by another client: {found:?}")),
        }
    }

    /// Decodes the pointer and its version. Returns `None` if the znode is missing or corrupt.
    pub(super) fn decode_pointer(&self, data: Option<(Bytes, Stat)>) -> Option<(Pointer, i32)> {
        let (bytes, stat) = data?;
        Some((record::open(&bytes, Some(self.uuid)).ok()?, stat.version))
    }
}
