//! What an adoption of a single member does with a v2 store, and when it is rejected.

use std::{fs, net::TcpListener};

use serde_json::json;
use test_support::{http::Client, server::Server};

use super::{
    Member,
    workload::{Gateway, b64},
};

impl Member {
    /// Asserts that the check and the adoption both fail for this reason, and change nothing.
    pub fn assert_rejected(&mut self, flags: &[&str], reason: &str) {
        let files = self.files();
        let (is_adoptable, verdict) = self.check(flags);
        assert!(!is_adoptable && verdict.contains(reason), "{verdict}");
        self.start_callboard(&[&["--adopt-etcd-data"], flags].concat());
        assert_eq!(self.server.wait_exit().code(), Some(1));
        let log = self.server.log();
        let last = log.lines().last().unwrap();
        assert!(last.contains(reason) && last.contains("etcd can be started again"), "{last}");
        assert_eq!(self.files(), files);
    }
}

#[test]
fn a_rejected_adoption_changes_nothing() {
    let mut member = Member::single(&["--enable-v2=true"]);
    let (mut v2, mut v3) = (Client::new(member.addr()), Gateway::new(member.addr()));
    v2.put("/both/a", &[("value", "2")]).unwrap();
    for key in ["/both", "/both/a", "/other"] {
        v3.call("kv/put", json!({"key": b64(key), "value": b64(&"3".repeat(100_000))}));
    }
    let (is_adoptable, verdict) = member.check(&[]);
    assert!(!is_adoptable && verdict.contains("stop etcd first"), "{verdict}");
    member.server.kill();
    member.start_callboard(&[]);
    assert_eq!(member.server.wait_exit().code(), Some(1));
    assert!(member.server.log().contains("start with --adopt-etcd-data"));
    member.assert_rejected(&[], "2 of the v3 keys conflict");
    assert!(member.check(&[]).1.contains(r#""/both", "/both/a";"#));

    member.start_etcd(&[]);
    member.wait_serving();
    let mut v3 = Gateway::new(member.addr());
    v3.call("kv/deleterange", json!({"key": b64("/both"), "range_end": b64("/boti")}));
    member.server.kill();
    member.assert_rejected(&["--quota-backend-bytes=90000"], "set quota-backend-bytes above");
    let segment = member.server.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
    let intact = fs::read(&segment).unwrap();
    fs::write(&segment, [&intact[..5000], b"x", &intact[5001..]].concat()).unwrap();
    member.assert_rejected(&[], "corrupt record");
    fs::write(&segment, intact).unwrap();

    member.adopt();
    member.server.wait_ready();
    member.server.wait_for_log("both the v2 and the v3 store are in use");
    let mut client = Client::new(member.addr());
    assert_eq!(client.get("/kv/both/a").unwrap().text(), "2");
    assert_eq!(client.get("/kv/other").unwrap().text().len(), 100_000);
}

#[test]
fn a_v2_store_keeps_its_indexes_and_history() {
    let flags = ["--enable-v2=true", "--snapshot-count=5", "--wal-dir=$DATA-wal"];
    let mut member = Member::single(&flags);
    let mut client = Client::new(member.addr());
    for number in 0..20 {
        client.put(&format!("/dir/{}", number % 7), &[("value", &number.to_string())]).unwrap();
    }
    let read = |member: &Member| {
        let response =
            Client::new(member.addr()).get("/v2/keys/?recursive=true&sorted=true").unwrap();
        (response.header("X-Etcd-Index").unwrap().parse::<u64>().unwrap(), response.text())
    };
    let expected = read(&member);
    member.server.kill();
    member.adopt();
    member.server.wait_ready();
    assert_eq!(read(&member), expected);
    let mut client = Client::new(member.addr());
    client.put("/dir/next", &[("value", "new")]).unwrap();
    let event =
        client.get(&format!("/v2/keys/dir?recursive=true&wait=true&waitIndex={}", expected.0 + 1));
    assert!(event.unwrap().text().contains("/dir/next"));
}

#[test]
fn the_option_never_founds_an_empty_cluster() {
    let mut server = Server::prepare(&["--adopt-etcd-data"]);
    server.spawn();
    assert_eq!(server.wait_exit().code(), Some(1));
    assert!(server.log().contains("has no data to adopt"), "{}", server.log());
    assert!(!server.data_dir().exists());
}

#[test]
fn an_unusable_file_or_port_is_found_before_etcd_is_locked_out() {
    let mut member = Member::single(&[]);
    member.server.kill();
    let (files, data) = (member.files(), member.server.data_dir().display().to_string());
    let (missing, busy) =
        (format!("{data}/missing/file"), TcpListener::bind("127.0.0.1:0").unwrap());
    let (address, backup) =
        (busy.local_addr().unwrap().to_string(), format!("--backup-to={data}2"));
    for (flag, value) in
        [("--audit-log", &missing), ("--backup-key-file", &missing), ("--listen-dns", &address)]
    {
        member.start_callboard(&["--adopt-etcd-data", &backup, flag, value]);
        assert_eq!(member.server.wait_exit().code(), Some(1));
        assert!(member.server.log().lines().last().unwrap().contains(value), "{flag}");
        assert_eq!(member.files(), files, "{flag}");
    }
    let audit = format!("--audit-log={data}/audit.log");
    member.start_callboard(&["--adopt-etcd-data", &audit]);
    member.server.wait_ready();
}

#[test]
fn a_database_without_a_log_is_kept_and_explained() {
    let mut member = Member::single(&[]);
    member.server.kill();
    // After a failed join, etcd also leaves only its database.
    fs::remove_dir_all(member.server.data_dir().join("member/wal")).unwrap();
    member.assert_rejected(&[], "move its `member` directory away");
}

#[test]
fn a_log_without_a_database_is_explained() {
    let mut member = Member::single(&[]);
    member.server.kill();
    fs::remove_file(member.server.data_dir().join("member/snap/db")).unwrap();
    let (is_adoptable, verdict) = member.check(&[]);
    assert!(!is_adoptable && verdict.contains("but no member/snap/db"), "{verdict}");
}
