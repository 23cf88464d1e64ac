//! The memory of a member with continuous backup.

use std::{fs, iter};

use test_support::{clock::poll, grpc::Grpc, server::Server};

use super::{MIB, WAIT, memory, put_all};

#[test]
fn a_new_leader_reads_a_highly_compressed_log_within_the_bound() {
    const QUOTA: usize = 128 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::start(&[
        &format!("--quota-backend-bytes={QUOTA}"),
        &format!("--backup-to={}", dir.path().display()),
        "--backup-interval=1h",
        "--history-bytes-max=8000000",
    ]);
    let count_files = |extension: &str| {
        let clusters = fs::read_dir(dir.path()).unwrap().flatten();
        let files = clusters.flat_map(|cluster| fs::read_dir(cluster.path())).flatten().flatten();
        files.filter(|file| file.path().extension().is_some_and(|it| it == extension)).count()
    };
    poll(WAIT, || (count_files("verified") > 0).then_some(())).expect("a full backup is stored");
    let put = |server: &Server, times, len| {
        put_all(&Grpc::connect(server.client_addr()), iter::repeat_n("a".to_owned(), times), len);
    };
    put(&server, 300, MIB);
    server.terminate(); // uploads the log

    // The log only continues after the leader has compared it with its own.
    let before = count_files("log");
    server.spawn();
    server.wait_ready();
    let continues = || {
        put(&server, 1, 1);
        (count_files("log") > before).then_some(())
    };
    poll(WAIT, continues).expect("the backup continues");
    let peak = memory(&server, "VmHWM:");
    assert!(peak < QUOTA * 3 / 2 + 256 * MIB, "the peak was {} MiB", peak / MIB);
}
