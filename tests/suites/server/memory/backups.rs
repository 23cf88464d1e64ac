//! The memory of a member with continuous backup.

use std::{
    collections::BTreeSet,
    fs, iter,
    path::{Path, PathBuf},
};

use test_support::{clock::poll, grpc::Grpc, server::Server};

use super::{MIB, WAIT, client, memory, put_all, restart, start_with};

/// Returns the number of entries in the log file `LAST-FIRST-...`.
fn entry_count(path: &Path) -> u64 {
    let name = path.file_name().unwrap().to_str().unwrap();
    let index = |field| u64::from_str_radix(name.split('-').nth(field).unwrap(), 16).unwrap();
    index(0) - index(1) + 1
}

fn lag_seconds(server: &Server) -> u64 {
    let metrics = client(server).get("/metrics").unwrap().text();
    let lag = metrics.lines().find_map(|line| line.strip_prefix("callboard_backup_lag_seconds "));
    lag.unwrap().parse().unwrap()
}

#[test]
fn a_new_leader_reads_a_highly_compressed_log_within_the_bound() {
    const QUOTA: usize = 128 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_with(&[
        &format!("--quota-backend-bytes={QUOTA}"),
        &format!("--backup-to={}", dir.path().display()),
        "--backup-interval=1h",
        "--history-bytes-max=8000000",
    ]);
    let files = |extension: &str| -> BTreeSet<PathBuf> {
        let clusters = fs::read_dir(dir.path()).unwrap().flatten();
        let files = clusters.flat_map(|cluster| fs::read_dir(cluster.path())).flatten().flatten();
        let paths = files.map(|file| file.path());
        paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
    };
    poll(WAIT, || files("verified").pop_first()).expect("a full backup is stored");
    let put = |server: &Server, times, len| {
        put_all(&Grpc::connect(server.client_addr()), iter::repeat_n("a".to_owned(), times), len);
    };
    // The backup has a low priority, and skips entries that have left the log in memory. It updates
    // its lag only when it has read all entries, so the writes wait for that.
    for _ in 0..30 {
        put(&server, 10, MIB);
        let before = lag_seconds(&server);
        let is_updated = || {
            if before == 0 {
                put(&server, 1, 1); // the lag grows only while a change is not uploaded
            }
            (lag_seconds(&server) != before).then_some(())
        };
        poll(WAIT, is_updated).expect("the backup keeps up");
    }
    server.terminate(); // uploads the log

    // A leader reads only the newest file, and an entry applied during shutdown gets its own.
    for path in files("log").iter().rev().take_while(|path| entry_count(path) < 250) {
        fs::remove_file(path).unwrap();
    }
    let before = files("log").len();
    assert!(before > 0, "no log file has most of the writes");

    // The log only continues after the leader has compared it with its own.
    restart(&mut server);
    let continues = || {
        put(&server, 1, 1);
        (files("log").len() > before).then_some(())
    };
    poll(WAIT, continues).expect("the backup continues");
    let peak = memory(&server, "VmHWM:");
    assert!(peak < QUOTA * 3 / 2 + 256 * MIB, "the peak was {} MiB", peak / MIB);
}
