//! Stores in a directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bequest_recovery::pack::OBJECT_BYTES_MAX;
use tempfile::TempDir;

use super::*;

fn open(root: &Path, settings: &Settings) -> Client {
    let location = Location::parse(&format!("file://{}", root.display().to_string().replace('%', "%25")));
    Client::open(&location.expect("a URL"), settings).expect("a client")
}

async fn new_store() -> (TempDir, PathBuf, Client) {
    let temporary = tempfile::tempdir().expect("a directory");
    let root = temporary.path().join("shared/a b\\100%41 é");
    let client = open(&root, &Settings::new());
    client.probe().await.expect("the directory is created");
    (temporary, root, client)
}

fn entries(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory");
    entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn a_directory_keeps_the_contract_without_a_tokio_runtime() {
    async_io::block_on(async {
        let (_temporary, root, client) = new_store().await;
        assert_eq!(entries(&root), ["bequest-store"], "the probe leaves only the marker");
        keeps_the_contract(&client).await;
        assert!(root.join(name(1, 1).to_string()).is_file());
    });
}

#[tokio::test]
async fn an_empty_mount_point_is_an_outage_and_stays_empty() {
    let (temporary, root, client) = new_store().await;
    assert_eq!(put(&client, name(1, 0), &chunks(10)).await, Reply::Done);
    let unmounted = temporary.path().join("unmounted");
    fs::rename(&root, &unmounted).expect("renamed");
    for has_mount_point in [false, true] {
        if has_mount_point {
            fs::create_dir(&root).expect("created");
        }
        for request in all_kinds() {
            assert_failed(&client.execute(request).await, "mount the shared directory");
        }
        assert!(client.check().await.expect_err("no marker").to_string().contains("marker file is missing"));
        assert_eq!(root.exists(), has_mount_point);
    }
    assert_eq!(entries(&root), [""; 0]);
    fs::rename(&unmounted, &root).expect("renamed");
    assert_eq!(client.execute(Request::Get(name(1, 0))).await, Reply::Pack(chunks(10)));
}

#[tokio::test]
async fn what_a_crashed_writer_left_is_listed_and_deleted_but_foreign_files_stay() {
    let (_temporary, root, client) = new_store().await;
    assert_eq!(put(&client, name(1, 0), &chunks(10)).await, Reply::Done);
    let foreign = [format!("{GROUP}/README"), format!("{}#x", name(3, 0))];
    for file in [format!("{}#1", name(1, 0)), format!("{}#2", name(2, 5))].iter().chain(&foreign) {
        fs::create_dir_all(root.join(file).parent().expect("a parent")).expect("created");
        fs::write(root.join(file), "partial").expect("written");
    }
    let names = vec![name(1, 0), name(2, 5)];
    assert_eq!(client.execute(Request::List(GROUP)).await, Reply::Names(names.clone()));
    assert_eq!(client.execute(Request::Get(name(2, 5))).await, Reply::Missing);
    assert_eq!(client.execute(Request::Delete(names)).await, Reply::Done);
    let uploads = root.join(&foreign[1]).ancestors().nth(2).expect("a parent").to_owned();
    assert_eq!(entries(&uploads), ["3"]);
    assert!(foreign.iter().all(|file| root.join(file).is_file()));
}

#[tokio::test]
async fn removing_empty_directories_does_not_fail_a_concurrent_write() {
    let (_temporary, root, client) = new_store().await;
    let cycle = async |first: u64| {
        for upload in first..first + 50 {
            assert_eq!(put(&client, name(upload, 0), &chunks(10)).await, Reply::Done);
            assert_eq!(client.execute(Request::Delete(vec![name(upload, 0)])).await, Reply::Done);
        }
    };
    join_all([0, 100, 200].map(cycle)).await;
    assert_eq!(entries(&root), ["bequest-store"]);
}

#[tokio::test]
async fn a_truncated_misplaced_or_huge_object_is_corrupt() {
    let (_temporary, root, client) = new_store().await;
    let path = |pack| root.join(name(1, pack).to_string());
    assert_eq!(put(&client, name(1, 0), &chunks(1000)).await, Reply::Done);
    fs::copy(path(0), path(1)).expect("copied");
    for (pack, bytes) in [(2, 0), (3, 1 << 40)] {
        fs::File::create(path(pack)).and_then(|file| file.set_len(bytes)).expect("a sparse file");
    }
    for (pack, expected) in [(1, "another name"), (2, "checksum"), (3, "too large")] {
        let reply = client.execute(Request::Get(name(1, pack))).await;
        assert!(matches!(&reply, Reply::Corrupt(why) if why.contains(expected)), "{reply:?}");
    }
    assert_eq!(client.list_empty(GROUP).await, Reply::Names(vec![name(1, 2)]));
    assert_failed(&put(&client, name(2, 0), &chunks(OBJECT_BYTES_MAX as usize)).await, "too large");
}

#[tokio::test]
async fn a_hung_file_system_fails_every_request_and_blocks_a_bounded_number_of_threads() {
    let (_temporary, root, healthy) = new_store().await;
    assert_eq!(put(&healthy, name(1, 0), &chunks(10)).await, Reply::Done);
    // Opening a named pipe blocks until it has a writer.
    let pipe = root.join(name(1, 1).to_string());
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    let client = open(&root, &Settings::new().with_timeout(Duration::from_millis(300)));
    for reply in join_all((0..100).map(|_| client.execute(Request::Get(name(1, 1))))).await {
        assert_failed(&reply, "has not responded");
    }
    // The blocked calls keep their slots, so not even a good request starts another thread.
    assert_failed(&client.execute(Request::Get(name(1, 0))).await, "has not responded");

    let _writer = fs::File::options().read(true).write(true).open(&pipe).expect("opened");
    let recovered = async { while client.execute(Request::Get(name(1, 0))).await != Reply::Pack(chunks(10)) {} };
    tokio::time::timeout(Duration::from_secs(60), recovered).await.expect("the client recovers");
}

#[tokio::test]
async fn new_files_belong_to_those_who_may_write_to_the_directory_above() {
    let temporary = tempfile::tempdir().expect("a directory");
    for (mode, in_directories, in_files) in [(0o700, 0, 0), (0o770, 0o070, 0o040), (0o777, 0o077, 0o044)] {
        let shared = temporary.path().join(format!("{mode:o}"));
        fs::create_dir(&shared)
            .and_then(|()| fs::set_permissions(&shared, PermissionsExt::from_mode(mode)))
            .expect("made");
        // Only root can do this. For any other user, the owners are equal anyway.
        let _ = chown(&shared, Some(4321), Some(1234));
        let (owner, root) = (fs::metadata(&shared).expect("a directory"), shared.join("a/store"));
        let client = open(&root, &Settings::new());
        client.probe().await.expect("the directory is created");
        assert_eq!(put(&client, name(1, 0), &chunks(10)).await, Reply::Done);
        let (object, marker) = (root.join(name(1, 0).to_string()), root.join("bequest-store"));
        for path in object.ancestors().take_while(|path| *path != shared).chain([&*marker]) {
            let found = fs::metadata(path).expect("it exists");
            let rights = if found.is_dir() { in_directories } else { in_files };
            assert_eq!(
                (found.uid(), found.gid(), found.mode() & rights),
                (owner.uid(), owner.gid(), rights),
                "{path:?}"
            );
        }
    }
}
