//! The CPU time that TLS with a user, idle watches and continuous backup add to an operation.

use std::time::Duration;

use super::{
    Bench, KEYS,
    clients::Clients,
    grpc::Channel,
    tls::Certificates,
    users,
    v3::{self, Op, Target},
};
use crate::support::server::Program;

/// How long one side runs before the other takes over.
const SLICE: Duration = Duration::from_millis(100);

/// Compares a member with TLS and a user to an open one.
pub async fn security(bench: &mut Bench) {
    let (program, certificates) = (Program::callboard(), Certificates::new(&bench.parent));
    let (baseline, server) = (bench.start(&program, &[]), certificates.start(bench, &program, 1));
    users::create(&server, &program, &certificates, 1).await;
    let user = users::name(0);
    let [certified, anonymous] = [Some(&*user), None].map(|it| certificates.endpoint(&server, it));
    let mut logged_in = anonymous.clone();
    logged_in.token = Some(users::log_in(&anonymous, &user).await);
    let open = Target::filled(&baseline).await;
    Target::filled_through(&server, &certified).await;
    for (op_name, op) in [("put", Op::Put), ("get", Op::Range(1))] {
        for (credential, endpoint) in [("certificate", &certified), ("token", &logged_in)] {
            let name = format!("gRPC {op_name} with TLS and a {credential}");
            compare(bench, &name, op, [open, Target::of(&server, endpoint)]).await;
        }
        for (credential, endpoint, header) in [
            ("certificate", &certified, String::new()),
            ("password", &anonymous, users::password_header(&user)),
        ] {
            let secure = Clients::kv(Target::of(&server, endpoint), op, &header).await;
            let name = format!("`/kv` {op_name} with TLS and a {credential}");
            alternate(bench, &name, [Clients::kv(open, op, "").await, secure]).await;
        }
    }
}

/// Measures the other features.
pub async fn features(bench: &mut Bench) {
    let program = Program::callboard();
    let (baseline, server) = (bench.start(&program, &[]), bench.start(&program, &[]));
    let (plain, watched) = (Target::filled(&baseline).await, Target::filled(&server).await);

    // Each watched key sorts next to a key that is written.
    let keys = (0..KEYS).map(|number| [&v3::key(number), &b"/idle"[..]].concat().into());
    let _watches = v3::watch(&Channel::open(server.address()).await, keys).await;
    compare(bench, "Put with 10,000 idle watches", Op::Put, [plain, watched]).await;

    let backup = tempfile::tempdir_in(&bench.parent).expect("a temporary directory");
    let flags = [format!("--backup-to={}", backup.path().display()), "--backup-interval=1s".into()];
    let server = bench.start(&program, &flags);
    let backed_up = Target::filled(&server).await;
    compare(bench, "Put with a backup every second", Op::Put, [plain, backed_up]).await;
    assert!(server.metric("callboard_backup_bytes_total") > 0.0, "nothing was backed up");
}

/// Compares the same gRPC operation on two servers, without and with a feature.
pub async fn compare(bench: &mut Bench, name: &str, op: Op, [without, with]: [Target<'_>; 2]) {
    alternate(bench, name, [Clients::grpc(without, op).await, Clients::grpc(with, op).await]).await;
}

/// Runs both sides in turn. A server's CPU time includes its background work during the other's
/// slices. The first round is a warm-up.
async fn alternate(bench: &mut Bench, name: &str, sides: [Clients<'_>; 2]) {
    for round in 0..=bench.rounds {
        let (cpu_before, mut counts) = (sides.each_ref().map(|side| side.server.cpu()), [0.0; 2]);
        for slice in 0..2 * bench.time.div_duration_f64(SLICE) as usize {
            counts[slice % 2] += sides[slice % 2].measure(SLICE).await.count;
        }
        let micros = |side: usize| (sides[side].server.cpu() - cpu_before[side]) * 1e6;
        if round > 0 {
            bench.results.add_overhead(name, micros(0) / counts[0], micros(1) / counts[1]);
        }
    }
}
