//! Snapshots of files and directories: their format, their chunks and their temporary files.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bequest::durable::{self, Staging};
use bequest::limits::CHUNK_BYTES_MAX;
use bequest::{Bytes, MachineError, Snapshot};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tempfile::TempDir;

use crate::TestResult;

/// The contents of each file, or `None` for a directory, by its path below the root.
type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

const BLOCK_BYTES: usize = 256 << 10;
const FORMAT_1: &[u8] = b"bqfiles\x01\
    \x02\0\0\0\0\0\0\0\0\0\0\
    \x02\x01\0\0\0\0\0\0\0\0\0d\
    \x01\x03\0\0\0\0\0\0\0\0\0d/e\
    \x01\x01\0\x04\0\0\0\0\0\0\0fdata\
    \0\0\0\x8d\xa9\xbc\x08\0\0\0\0";

fn tree<const N: usize>(entries: [(&str, Option<&[u8]>); N]) -> Tree {
    entries.into_iter().map(|(name, data)| (name.into(), data.map(Vec::from))).collect()
}

fn small_tree() -> Tree {
    tree([("", None), ("d", None), ("d/e", Some(b"")), ("f", Some(b"data"))])
}

fn random_bytes(random: &mut StdRng, size: usize) -> Vec<u8> {
    let mut data = vec![0; size];
    random.fill_bytes(&mut data);
    data
}

fn write_tree(tree: &Tree, root: &Path) -> durable::Result<()> {
    for (name, data) in tree {
        let path: PathBuf = root.join(name).components().collect();
        data.as_ref().map_or_else(|| fs::create_dir(&path), |data| fs::write(&path, data))?;
    }
    Ok(())
}

fn read_tree(root: &Path) -> Tree {
    let Ok(entries) = root.read_dir() else { return tree([("", Some(&fs::read(root).expect("a file")))]) };
    let below = entries.map(|entry| entry.expect("an entry")).flat_map(|entry| {
        read_tree(&entry.path()).into_iter().map(move |(name, data)| (Path::new(&entry.file_name()).join(name), data))
    });
    below.chain([(PathBuf::new(), None)]).collect()
}

struct Fixture {
    dir: TempDir,
    staging: Staging,
}

impl Fixture {
    fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        Self { staging: Staging::open(dir.path()).expect("writable"), dir }
    }

    fn target(&self) -> PathBuf {
        self.dir.path().join("target")
    }

    fn snapshot(&self, job: impl FnOnce(&Path) -> durable::Result<()> + Send + 'static) -> Box<dyn Snapshot> {
        self.staging.snapshot(|to| Ok(Box::new(move || job(&to)))).expect("a view")
    }

    fn chunks(&self, tree: &Tree) -> Vec<Bytes> {
        let (tree, mut chunks) = (tree.clone(), Vec::new());
        let mut collect = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        self.snapshot(move |to| write_tree(&tree, to)).write_to(&mut collect).expect("a snapshot");
        chunks
    }

    fn restore(&self, chunks: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<Tree, MachineError> {
        let mut restore = self.staging.restore(|copy, _, _| copy.move_to(&self.target()))?;
        chunks.into_iter().try_for_each(|chunk| restore.write(Bytes::copy_from_slice(chunk.as_ref())))?;
        restore.finish(1, &[]).map(|()| read_tree(&self.target()))
    }

    fn assert_clean(&self) {
        assert_eq!(read_tree(&self.dir.path().join("bequest-tmp")), tree([("", None)]));
    }
}

/// A stream with a valid checksum. Each entry is a kind and a name.
fn stream(entries: &[(u8, &[u8])]) -> Vec<u8> {
    let mut bytes = b"bqfiles\x01".to_vec();
    for (kind, name) in entries {
        bytes.extend([&[*kind][..], &(name.len() as u16).to_le_bytes(), &[0; 8], name].concat());
    }
    let crc = u64::from(crc32c::crc32c(&bytes));
    [&bytes[..], &[0; 3], &crc.to_le_bytes()].concat()
}

#[test]
fn format_1_is_stable() -> TestResult {
    let fixture = Fixture::new();
    assert_eq!(fixture.chunks(&small_tree()), [FORMAT_1]);
    assert_eq!(fixture.restore(FORMAT_1.chunks(1))?, small_tree());
    let error = fixture.restore([b"bqfiles\x02"]).expect_err("a newer format");
    assert!(error.to_string().contains("format=2, expected 1; run a newer release"), "{error}");
    Ok(())
}

#[test]
fn any_tree_replaces_any_other_within_the_limits_on_chunks() -> TestResult {
    let (fixture, edges) = (Fixture::new(), [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES]);
    for seed in 0..24 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut tree, mut dirs) = (tree([("", None)]), vec![PathBuf::new()]);
        for number in 0..random.random_range(0..12) {
            let name = dirs[random.random_range(0..dirs.len())].join(format!("..é \\{number}"));
            let size = match random.random_range(0..3) {
                0 => None,
                1 => Some(edges[random.random_range(0..edges.len())]),
                _ => Some(random.random_range(0..BLOCK_BYTES)),
            };
            dirs.extend(size.is_none().then(|| name.clone()));
            tree.insert(name, size.map(|size| random_bytes(&mut random, size)));
        }
        if seed % 4 == 0 {
            tree = [(PathBuf::new(), Some(random_bytes(&mut random, edges[seed as usize / 4])))].into();
        }
        let chunks = fixture.chunks(&tree);
        let whole = chunks.concat();
        assert!(chunks.iter().all(|chunk| (1..=CHUNK_BYTES_MAX).contains(&chunk.len())), "seed {seed}");
        assert!(chunks.len() <= whole.len() / (BLOCK_BYTES / 2) + 1, "seed {seed}: {} chunks", chunks.len());
        assert!(fixture.restore(whole.chunks(random.random_range(1000..CHUNK_BYTES_MAX)))? == tree, "seed {seed}");
        fixture.assert_clean();
    }
    Ok(())
}

#[test]
fn a_change_leaves_the_other_chunks_as_they_were() {
    let (fixture, mut random, mut tree) = (Fixture::new(), StdRng::seed_from_u64(1), tree([("", None)]));
    tree.extend((0..600).map(|name| (format!("{name:03}").into(), Some(random_bytes(&mut random, 10_000)))));
    tree.insert("large".into(), Some(random_bytes(&mut random, 20 * BLOCK_BYTES + 7)));
    let before: HashSet<_> = fixture.chunks(&tree).into_iter().collect();
    assert!((35..=70).contains(&before.len()), "{}", before.len());

    tree.insert("000-new".into(), Some(vec![1; 30_000]));
    tree.remove(Path::new("300"));
    let large = tree.get_mut(Path::new("large")).and_then(Option::as_mut).expect("a file");
    large[5 * BLOCK_BYTES] ^= 1;
    large.extend([1; 4096]);
    let new = fixture.chunks(&tree).iter().filter(|chunk| !before.contains(*chunk)).count();
    assert!((5..=8).contains(&new), "{new} of {} chunks are new", before.len());
}

#[test]
fn a_corrupt_or_incomplete_snapshot_is_refused_and_leaves_the_old_state() -> TestResult {
    let fixture = Fixture::new();
    fs::write(fixture.target(), "old")?;
    let mut random = StdRng::seed_from_u64(1);
    for at in 0..FORMAT_1.len() {
        let mut changed = FORMAT_1.to_vec();
        changed[at] ^= random.random_range(1..=255);
        for bytes in [&changed, &FORMAT_1[..at], &[FORMAT_1, &FORMAT_1[at..]].concat()] {
            assert!(fixture.restore([bytes]).is_err(), "{}", bytes.escape_ascii());
            fixture.assert_clean();
        }
    }
    assert_eq!(fs::read(fixture.target())?, b"old");
    Ok(())
}

#[test]
fn no_name_leads_out_of_the_copy() -> TestResult {
    let fixture = Fixture::new();
    let absolute = fixture.dir.path().join("outside");
    let names = [&b"../../../outside"[..], b"d/../../x", b"..", b".", b"", b"d/", b"d//x", b"./x", b"\xff"];
    for name in names.into_iter().chain([absolute.as_os_str().as_bytes()]) {
        for kind in [1, 2] {
            let error = fixture.restore([stream(&[(2, b""), (2, b"d"), (kind, name)])]).expect_err("a bad name");
            assert!(error.to_string().contains("not below its root"), "{error}");
        }
    }
    let root = (2, &b""[..]);
    for (entries, cause) in [
        (&[(1, &b"x"[..])][..], "not below its root"),
        (&[], "corrupt"),
        (&[root, (3, b"link")], "corrupt"),
        (&[root, (1, b"x"), (1, b"x")], "cannot create"),
        (&[root, (1, b"missing/x")], "cannot create"),
        (&[root, (1, b"x\0")], "cannot create"),
    ] {
        let error = fixture.restore([stream(entries)]).expect_err(cause);
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(read_tree(fixture.dir.path()), tree([("", None), ("bequest-tmp", None)]));
    assert_eq!(fixture.restore([stream(&[root, (1, b"x")])])?, tree([("", None), ("x", Some(b""))]));
    Ok(())
}

#[test]
fn a_copy_that_cannot_be_restored_whole_fails_its_snapshot() {
    type Job = fn(&Path) -> durable::Result<()>;
    let fixture = Fixture::new();
    let jobs: [(Job, _); 5] = [
        (|_| Ok(()), "cannot read"),
        (|to| fs::write(to, "half").map_err(Into::into).and(Err("disk full".into())), "disk full"),
        (|to| Ok(fs::write(to, "").and(fs::write(to.with_extension("wal"), "x"))?), "beside its copy"),
        (|to| Ok(fs::create_dir(to).and(std::os::unix::fs::symlink(".", to.join("x")))?), "symbolic link"),
        (|to| Ok(fs::create_dir(to).and(fs::write(to.join(std::ffi::OsStr::from_bytes(b"\xff")), ""))?), "not UTF-8"),
    ];
    for (job, cause) in jobs {
        let error = fixture.snapshot(job).write_to(&mut |_| Ok(())).expect_err(cause);
        assert!(error.to_string().contains(cause), "{error}");
        fixture.assert_clean();
    }
}

#[test]
fn temporary_files_are_deleted_after_a_cancellation_and_after_a_crash() -> TestResult {
    let fixture = Fixture::new();
    let checkpoint =
        || fixture.staging.snapshot(|to| write_tree(&small_tree(), &to).map(|()| Box::new(|| Ok(())) as _));
    let begin_restore = || {
        let mut restore = fixture.staging.restore(|_, _, _| unreachable!("never finished"))?;
        restore.write(Bytes::from_static(&FORMAT_1[..60])).map(|()| restore)
    };
    drop((checkpoint()?, begin_restore()?));
    let error = checkpoint()?.write_to(&mut |_| Err(MachineError::new("cancelled"))).expect_err("cancelled");
    assert_eq!(error.to_string(), MachineError::new("cancelled").to_string());
    fixture.assert_clean();

    std::mem::forget((checkpoint()?, begin_restore()?));
    assert_eq!(fixture.dir.path().join("bequest-tmp").read_dir()?.count(), 2);
    Staging::open(fixture.dir.path())?;
    fixture.assert_clean();
    Ok(())
}

#[test]
#[ignore = "writes 2 GiB"]
fn a_file_of_2_gib_fits_the_limit_on_chunks() -> TestResult {
    let (fixture, size, mut chunks) = (Fixture::new(), 2 << 30, 0);
    let mut restore = fixture.staging.restore(|copy, _, _| copy.move_to(&fixture.target()))?;
    fixture.snapshot(move |to| Ok(File::create(to)?.set_len(size)?)).write_to(&mut |chunk| {
        chunks += 1;
        restore.write(chunk)
    })?;
    restore.finish(1, &[])?;
    assert_eq!((chunks, fixture.target().metadata()?.len()), (8194, size));
    Ok(())
}

#[test]
fn a_restore_replaces_what_a_link_points_to_on_any_file_system() -> TestResult {
    for volume in [TempDir::new()?, TempDir::new_in("/dev/shm")?] {
        let (fixture, real) = (Fixture::new(), volume.path().join("real"));
        std::os::unix::fs::symlink(&real, fixture.target())?;
        let error = fixture.restore([FORMAT_1]).expect_err("the volume may not be mounted").to_string();
        assert!(error.contains("symbolic link"), "{error}");
        fs::write(&real, "old")?;
        for tree in [tree([("", Some(b"new"))]), small_tree(), small_tree()] {
            fixture.restore(fixture.chunks(&tree))?;
            assert!(
                fixture.target().is_symlink() && read_tree(&real) == tree && volume.path().read_dir()?.count() == 1
            );
            fixture.assert_clean();
        }
    }
    Ok(())
}
