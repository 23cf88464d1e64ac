//! The data directory: locks, rejected contents, warnings, and the snapshot files in it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use callboard::storage::data_dir::{DataDir, DataDirError, DataDirWarning};
use callboard::storage::disk::{Disk, RealDisk};
use callboard::storage::frame;
use callboard::storage::sim_disk::{Crash, SimDisk};
use callboard::storage::snapshot::{
    SnapshotDir, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotReceiver, SnapshotWriter,
};
use callboard::types::{ClusterId, Index, Term};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn a_new_directory_is_only_accessible_to_its_owner() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().join("some/where");
    let data_dir = DataDir::open(&RealDisk, &root, None).unwrap();
    assert_eq!(data_dir.warnings(), []);
    assert_eq!(data_dir.wal(), root.join("member/wal"));
    assert_eq!(data_dir.snap(), root.join("member/snap"));
    for dir in [data_dir.root(), data_dir.wal(), data_dir.snap()] {
        assert_eq!(mode(dir), 0o700);
    }
    for file in ["format", "lock"] {
        assert_eq!(mode(&root.join(file)), 0o600);
    }
    let format = fs::read_to_string(root.join("format")).unwrap();
    assert_eq!(format, "callboard data directory, format 2\n");
}

#[test]
fn lock_error_names_the_owning_pid() {
    let temporary = tempfile::tempdir().unwrap();
    let first = DataDir::open(&RealDisk, temporary.path(), None).unwrap();
    for second in [
        DataDir::open(&RealDisk, temporary.path(), None),
        DataDir::inspect(&RealDisk, temporary.path(), None),
    ] {
        let error = second.err().expect("locked").to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
    }
    drop(first);
    DataDir::open(&RealDisk, temporary.path(), None).unwrap();
}

#[test]
fn a_separate_wal_directory_is_locked_too() {
    let temporary = tempfile::tempdir().unwrap();
    let wal = temporary.path().join("wal");
    let first = DataDir::open(&RealDisk, &temporary.path().join("1"), Some(&wal)).unwrap();
    assert_eq!(first.wal(), wal);
    let second = DataDir::open(&RealDisk, &temporary.path().join("2"), Some(&wal));
    let error = second.err().expect("locked");
    assert!(matches!(error, DataDirError::WalLocked(_)) && error.to_string().contains("wal-dir"));
}

/// Packages, mounts and operators may put files in a data directory before the first startup.
#[test]
fn unrelated_files_are_ignored() {
    for (name, is_dir) in [
        ("server.crt", false),
        ("new_member_envs", false),
        (".gitkeep", false),
        ("lost+found", true),
        ("fixtures", true),
        ("wal", true),
        ("member", true),
        ("member/notes.txt", false),
        ("member/wal", true),
        ("member/wal/lost+found", true),
        ("member/snap/.gitkeep", false),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if is_dir {
            fs::create_dir(&path).unwrap();
        } else {
            fs::write(&path, "theirs").unwrap();
        }
        for _ in 0..2 {
            let opened = DataDir::open(&RealDisk, temporary.path(), None);
            opened.unwrap_or_else(|error| panic!("{name}: {error}"));
        }
        assert!(is_dir || fs::read(&path).unwrap() == b"theirs", "{name}");
    }
}

#[test]
fn broken_links_are_ignored() {
    let temporary = tempfile::tempdir().unwrap();
    for (name, target) in [("loop", "loop"), ("nowhere", "gone")] {
        std::os::unix::fs::symlink(target, temporary.path().join(name)).unwrap();
    }
    let data_dir = DataDir::open(&RealDisk, temporary.path(), None).unwrap();
    assert!(data_dir.warnings().contains(&DataDirWarning::Unknown(temporary.path().join("loop"))));
}

/// The files may belong to another program, or to an incomplete data directory.
#[test]
fn existing_data_is_not_overwritten() {
    for name in [
        "lock",
        "format.tmp",
        "member/founded",
        "member/wal/0000000000000000-0000000000000000.wal",
        "member/wal/0.tmp",
        "member/snap/0000000000000002-0000000000000003.snap",
        "member/snap/anything",
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "theirs").unwrap();
        let error = DataDir::open(&RealDisk, temporary.path(), None).err().expect(name);
        let names_file = matches!(&error, DataDirError::Occupied { found, .. } if *found == path);
        assert!(names_file, "{name}: {error}");
        assert_eq!(fs::read(&path).unwrap(), b"theirs", "{name}");
        assert_eq!(
            fs::read_dir(temporary.path()).unwrap().count(),
            1,
            "{name}: nothing was created"
        );
    }
}

#[test]
fn the_wal_directory_may_be_inside_the_data_directory() {
    let temporary = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("data", temporary.path().join("link")).unwrap();
    for wal in
        ["data", "data/", "data/member/..", "link", "data/member", "data/member/wal", "data/w/al"]
    {
        let root = temporary.path().join("data");
        let open = || {
            let opened = DataDir::open(&RealDisk, &root, Some(&temporary.path().join(wal)));
            opened.unwrap_or_else(|error| panic!("{wal}: {error}"))
        };
        drop(open());
        fs::write(temporary.path().join(wal).join("1-1.wal"), "").unwrap();
        fs::write(root.join("member/founded"), "").unwrap();
        let data_dir = open();
        assert_eq!(data_dir.warnings(), [], "{wal}");
        let second = DataDir::open(&RealDisk, &root, None);
        assert!(matches!(second, Err(DataDirError::Locked(_))), "{wal}");
        drop(data_dir);
        fs::remove_dir_all(&root).unwrap();
    }
}

#[test]
fn the_log_of_another_member_is_rejected() {
    let temporary = tempfile::tempdir().unwrap();
    let (root, wal) = (temporary.path().join("data"), temporary.path().join("wal"));
    fs::create_dir(&wal).unwrap();
    fs::write(wal.join("0000000000000000-0000000000000001.wal"), "").unwrap();
    let error = DataDir::open(&RealDisk, &root, Some(&wal)).err().expect("another's");
    assert!(matches!(error, DataDirError::ForeignWal { .. }), "{error}");
    assert!(error.to_string().contains("wal-dir") && !root.exists());

    // This happens when data restored from etcd is started with the flags of the etcd member.
    let etcd_segment = [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    fs::write(wal.join("0000000000000000-0000000000000000.wal"), etcd_segment).unwrap();
    drop(DataDir::open(&RealDisk, &root, None).unwrap());
    fs::write(root.join("member/founded"), "").unwrap();
    let error = DataDir::open(&RealDisk, &root, Some(&wal)).err().expect("etcd's");
    assert!(matches!(error, DataDirError::EtcdWal(_)), "{error}");
}

/// Writes a `member` directory with a snapshot, and nothing next to it.
fn write_member_dir(root: &Path) {
    let snap = root.join("member/snap");
    fs::create_dir_all(&snap).unwrap();
    let writer = SnapshotWriter::create(Arc::new(RealDisk), &snap, &SnapshotMeta::default());
    writer.unwrap().finish().unwrap();
    fs::write(root.join("member/founded"), "").unwrap();
}

#[test]
fn a_moved_member_directory_is_adopted() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path();
    write_member_dir(root);
    // One valid snapshot is enough.
    fs::write(root.join("member/snap/0000000000000009-0000000000000009.snap"), "corrupt").unwrap();
    drop(DataDir::inspect(&RealDisk, root, None).unwrap());
    assert!(!root.join("format").exists(), "inspection writes no format file");
    drop(DataDir::open(&RealDisk, root, None).unwrap());
    let format = fs::read_to_string(root.join("format")).unwrap();
    assert_eq!(format, "callboard data directory, format 2\n");
}

#[test]
fn a_moved_member_directory_does_not_hide_foreign_data() {
    let etcd_segment: &[u8] = &[4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    for (name, contents, message) in [
        ("member/format", &b"callboard data directory, format 3\n"[..], "has format 3"),
        ("member/format", b"theirs", "belongs to another program"),
        ("member/snap/db", b"bbolt", "is an etcd data directory"),
        ("member/wal/0000000000000000-0000000000000000.wal", etcd_segment, "was not modified"),
        ("lock", b"theirs", "was not modified"),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        write_member_dir(root);
        fs::create_dir(root.join("member/wal")).unwrap();
        fs::write(root.join(name), contents).unwrap();
        let error = DataDir::open(&RealDisk, root, None).err().expect(name).to_string();
        assert!(error.contains(message), "{name}: {error}");
        assert!(!root.join("format").exists(), "{name}");
    }
}

/// Runbooks also replace `member/` inside a data directory that already has a format file.
#[test]
fn a_format_file_does_not_vouch_for_a_replaced_member_directory() {
    for (name, contents, message) in [
        ("member/format", "callboard data directory, format 3\n", "has format 3"),
        ("member/snap/db", "bbolt", "is an etcd data directory"),
    ] {
        let temporary = tempfile::tempdir().unwrap();
        drop(DataDir::open(&RealDisk, temporary.path(), None).unwrap());
        fs::write(temporary.path().join(name), contents).unwrap();
        let error = DataDir::open(&RealDisk, temporary.path(), None).err().expect(name);
        assert!(error.to_string().contains(message), "{name}: {error}");
    }
}

#[test]
fn only_group_and_other_permissions_cause_a_warning() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path();
    for (mode, is_reported) in [(0o2700, false), (0o1700, false), (0o2750, true), (0o701, true)] {
        fs::set_permissions(root, fs::Permissions::from_mode(mode)).unwrap();
        let data_dir = DataDir::open(&RealDisk, root, None).unwrap();
        let warning = DataDirWarning::Permissions { path: root.to_owned(), mode };
        assert_eq!(data_dir.warnings(), is_reported.then_some(warning).as_slice(), "{mode:o}");
    }
}

#[test]
fn etcd_data_and_other_formats_are_rejected_unchanged() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path();
    let names = || {
        let mut names: Vec<_> =
            fs::read_dir(root).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    fs::create_dir_all(root.join("member/snap")).unwrap();
    fs::write(root.join("member/snap/db"), "bbolt").unwrap();
    let error = DataDir::open(&RealDisk, root, None).err().expect("etcd's");
    assert!(matches!(error, DataDirError::Etcd(_)) && error.to_string().contains("etcd"));

    assert_eq!(names(), ["member"], "nothing was created");
    assert!(matches!(DataDir::inspect(&RealDisk, root, None), Err(DataDirError::Etcd(_))));
    fs::remove_file(root.join("member/snap/db")).unwrap();
    assert!(matches!(DataDir::inspect(&RealDisk, root, None), Err(DataDirError::Foreign(_))));

    fs::write(root.join("format"), "callboard data directory, format 3\n").unwrap();
    let error = DataDir::open(&RealDisk, root, None).err().expect("another format");
    assert!(matches!(error, DataDirError::OtherFormat { found: 3, .. }), "{error}");
    fs::write(root.join("format"), "hello").unwrap();
    assert!(matches!(DataDir::open(&RealDisk, root, None), Err(DataDirError::BadFormat(_))));
    let missing = DataDir::inspect(&RealDisk, &root.join("no"), None);
    assert!(matches!(missing, Err(DataDirError::Missing(_))));
}

#[test]
fn loose_permissions_and_unknown_files_cause_warnings() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().join("data");
    drop(DataDir::open(&RealDisk, &root, None).unwrap());
    fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(root.join("member/notes.txt"), "").unwrap();
    let data_dir = DataDir::open(&RealDisk, &root, None).unwrap();
    let expected = [
        DataDirWarning::Permissions { path: root.clone(), mode: 0o755 },
        DataDirWarning::Unknown(root.join("member/notes.txt")),
    ];
    assert_eq!(data_dir.warnings(), expected);
}

#[test]
fn an_interrupted_first_startup_can_be_repeated() {
    let root = Path::new("/a/b");
    let complete_run = SimDisk::new();
    DataDir::open(&complete_run, root, None).unwrap();
    for step in 0..complete_run.steps() {
        for crash in [Crash::LoseAll, Crash::KeepAll, Crash::Process, Crash::Random { seed: step }]
        {
            let disk = SimDisk::new();
            disk.stop_at(step);
            assert!(DataDir::open(&disk, root, None).is_err());
            disk.crash(crash);
            DataDir::open(&disk, root, None).unwrap_or_else(|e| panic!("{step} {crash:?}: {e}"));
            disk.crash(Crash::LoseAll);
            for dir in ["/a/b/member/wal", "/a/b/member/snap"] {
                assert!(disk.exists(Path::new(dir)).unwrap(), "{step} {crash:?}: {dir}");
            }
        }
    }
}

fn snapshots(disk: &SimDisk) -> SnapshotDir {
    SnapshotDir::new(Arc::new(disk.clone()), Path::new("/snap"))
}

fn write_snapshot(disk: &SimDisk, index: u64) -> Result<(), SnapshotError> {
    let meta = SnapshotMeta {
        cluster_id: ClusterId(1),
        term: Term(1),
        index: Index(index),
        ..SnapshotMeta::default()
    };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut writer = SnapshotWriter::create(shared, Path::new("/snap"), &meta)?;
    for part in 0..50_u8 {
        writer.push(&vec![part; 20_000])?;
    }
    writer.push(&vec![0; 1_000_000])?;
    writer.finish()?;
    Ok(())
}

fn snapshot_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/snap")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    write_snapshot(&disk, 5).unwrap();
    disk
}

#[test]
fn an_interrupted_snapshot_is_complete_or_missing() {
    let first = snapshot_disk();
    let complete_run = first.fork();
    write_snapshot(&complete_run, 9).unwrap();
    for step in first.steps()..complete_run.steps() {
        for seed in 0..4 {
            let disk = first.fork();
            disk.stop_at(step);
            assert!(write_snapshot(&disk, 9).is_err());
            disk.crash(if seed == 0 { Crash::KeepAll } else { Crash::Random { seed } });
            let newest = snapshots(&disk).newest_valid().unwrap();
            assert!(newest.invalid.is_empty(), "step {step}");
            assert!([Index(5), Index(9)].contains(&newest.snapshot.unwrap().index));
            snapshots(&disk).prepare().unwrap();
            let names = disk.list(Path::new("/snap")).unwrap();
            assert!(names.iter().all(|name| !name.ends_with("tmp")), "{names:?}");
        }
    }
}

#[test]
fn an_unfinished_snapshot_leaves_no_file() {
    let disk = snapshot_disk();
    let meta = SnapshotMeta { index: Index(8), ..SnapshotMeta::default() };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    drop(SnapshotWriter::create(shared, Path::new("/snap"), &meta).unwrap());
    assert_eq!(disk.list(Path::new("/snap")).unwrap().len(), 1);
}

#[test]
fn a_corrupt_snapshot_is_replaced_by_the_previous_one() {
    let disk = snapshot_disk();
    for index in [7, 9] {
        write_snapshot(&disk, index).unwrap();
    }
    let dir = snapshots(&disk);
    let newest = dir.list().unwrap()[0];
    assert_eq!(newest.index, Index(9));
    disk.corrupt(&newest.path(Path::new("/snap")), |bytes| bytes[700_000] ^= 1);
    let found = dir.newest_valid().unwrap();
    assert_eq!(found.snapshot.unwrap().index, Index(7));
    assert_eq!(found.invalid[0].name, newest);
    assert!(found.invalid[0].error.to_string().contains("is damaged at byte"));
    let renamed = dir.set_aside(newest).unwrap();
    assert!(disk.exists(&renamed).unwrap(), "the corrupt file is kept");
    assert_eq!(dir.retain(1).unwrap().unwrap().index, Index(7));
    assert_eq!(dir.list().unwrap().len(), 1);
}

#[test]
fn chunks_of_another_snapshot_with_the_same_index_are_rejected() {
    let bytes_of = |records: &[&[u8]]| {
        let disk = snapshot_disk();
        let meta = SnapshotMeta { index: Index(8), ..SnapshotMeta::default() };
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut writer = SnapshotWriter::create(shared, Path::new("/snap"), &meta).unwrap();
        for record in records {
            writer.push(record).unwrap();
        }
        writer.finish().unwrap();
        (meta.name(), disk.contents(&meta.name().path(Path::new("/snap"))).unwrap())
    };
    let (name, first) = bytes_of(&[b"one"]);
    let (_, second) = bytes_of(&[b"two"]);
    let frame_end = |at: usize| {
        let len = [first[at + 4], first[at + 5], first[at + 6], first[at + 7]];
        at + frame::HEADER_LEN + u32::from_le_bytes(len) as usize
    };
    let footer = frame_end(frame_end(0)); // after the header and the only chunk
    let mut mixed = first.clone();
    mixed[footer..].copy_from_slice(&second[footer..]); // the first chunk with the footer of the second
    let disk = SimDisk::new();
    let path = name.path(Path::new("/snap"));
    disk.put(&path, &first);
    SnapshotReader::verify(&disk, &path).unwrap();
    disk.put(&path, &mixed);
    let error = SnapshotReader::verify(&disk, &path).unwrap_err().to_string();
    assert!(error.contains("the footer does not match the chunks"), "{error}");
}

#[test]
fn a_snapshot_can_be_copied_as_bytes() {
    let disk = snapshot_disk();
    let name = snapshots(&disk).list().unwrap()[0];
    let bytes = disk.contents(&name.path(Path::new("/snap"))).unwrap();
    let other = SimDisk::new();
    other.create_dir(Path::new("/snap")).unwrap();
    other.sync_dir(Path::new("/")).unwrap();
    let send = |bytes: &[u8]| {
        let mut receiver = SnapshotReceiver::create(&snapshots(&other), name).unwrap();
        bytes.chunks(70_001).for_each(|part| receiver.write(part).unwrap());
        assert_eq!(receiver.len(), bytes.len() as u64);
        receiver.finish()
    };
    let mut broken = bytes.clone();
    broken[300_000] ^= 4;
    assert!(matches!(send(&broken), Err(SnapshotError::Corrupt { .. })));
    assert!(matches!(send(&bytes[..bytes.len() - 1]), Err(SnapshotError::Corrupt { .. })));
    assert_eq!(snapshots(&other).list().unwrap(), []);
    assert_eq!(send(&bytes).unwrap().index, Index(5));
    other.crash(Crash::LoseAll);
    assert_eq!(snapshots(&other).newest_valid().unwrap().snapshot.unwrap().index, Index(5));
}

#[test]
fn a_corrupt_record_in_place_of_etcds_database_is_replaced() {
    let temporary = tempfile::tempdir().unwrap();
    let (root, record) = (temporary.path(), temporary.path().join("member/snap/db"));
    write_member_dir(root);
    let start = || {
        let dir = DataDir::open(&RealDisk, root, None).unwrap();
        dir.create_log_marker(&RealDisk).unwrap();
        dir.lock_out_etcd(&RealDisk).unwrap();
        fs::read_to_string(&record).unwrap()
    };
    let intact = start();
    fs::write(&record, intact.replace("finished", "fjnished")).unwrap();
    assert_eq!(start(), intact);
}
