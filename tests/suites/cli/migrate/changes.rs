//! Changes that etcd accepts but that are hard to replicate.

use std::fmt::Write as _;

use test_support::http::Client;

use super::clusters::Clusters;

#[test]
fn delete_at_the_compacted_revision_is_not_lost() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put kept 1");
    clusters.old().ok("put deleted 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    let migration = clusters.migrate("");
    old.ok("put kept 2");
    new.wait_for("get kept", "2");
    drop(migration);

    old.ok("del deleted");
    old.ok(&format!("compact --physical {}", old.revision()));
    old.ok("put later 1");
    clusters.migrate("--switch").exits(0, &["comparing all keys"]);
    assert_eq!(new.ok("get d --from-key"), "kept\n2\nlater\n1\n");
}

#[test]
fn values_at_the_request_limit_are_copied() {
    /// The default `--max-request-bytes`, less the encoding of a put.
    const VALUE_BYTES_MAX: usize = (1536 << 10) - 40;
    let clusters = Clusters::start();
    let old = clusters.old();
    let put_values = |byte: u8| {
        for (key, len) in [("a", 200_000), ("b", 1_400_000), ("c", VALUE_BYTES_MAX), ("d", 1)] {
            old.ok_with_input(&format!("put {key}"), vec![byte; len]);
        }
    };
    put_values(b'1');
    let migration = clusters.migrate("").in_sync();
    clusters.migrate("--verify").exits(0, &[]);
    put_values(b'2');
    clusters.new_side().wait_for("get d", "2");
    let keys = "get a callboard";
    assert!(clusters.new_side().ok(keys) == old.ok(keys), "{}", migration.log());
}

#[test]
fn transactions_with_overlapping_operations_keep_their_revisions() {
    let mut clusters = Clusters::start();
    for prefix in ["/a", "/c"] {
        let mut puts = String::new();
        (0..100).for_each(|number| _ = writeln!(puts, "put {prefix}{number} 1"));
        clusters.old().ok_with_input("txn", format!("\n{puts}\n\n"));
    }
    clusters.old().ok("put x 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    for operations in [
        // etcd does not check an open-ended delete for duplicate keys.
        "put y 1\ndel x --from-key\nput x 2",
        // More deletes than a transaction allows, on both sides of a put.
        "del /a --prefix\nput /b 1\ndel /c --prefix",
    ] {
        old.ok_with_input("txn", format!("\n{operations}\n\n\n"));
    }
    clusters.migrate("--switch").exits(0, &[]);
    assert_eq!(new.ok("get / --prefix") + &new.ok("get x --from-key"), "/b\n1\nx\n2\n");
    assert_eq!(new.revision(), old.revision() + 1, "only the cutover is recorded");
}

#[test]
fn a_revision_with_thousands_of_keys_goes_back_to_etcd() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    clusters.migrate("--switch").exits(0, &[]);
    for keys in [0..2000, 1000..3000] {
        let mut document = String::new();
        keys.for_each(|number| _ = writeln!(document, "k{number}: x"));
        new.ok_with_input("apply - /app/ --prune --format=yaml", document);
    }
    clusters.migrate("--reverse --switch").exits(0, &[]);
    assert_eq!(old.ok("get /app/ --prefix"), new.ok("get /app/ --prefix"));
    let position = old.ok(&format!("get callboard/migration --rev={}", new.revision()));
    assert!(position.contains(&format!(r#""revision":{},"#, new.revision())), "{position}");
    assert_eq!(old.revision(), new.revision() + 1, "only the cutover is recorded");
}

#[test]
fn make_mirror_replays_a_transaction_that_changes_a_key_twice() {
    let clusters = Clusters::start();
    let old = clusters.old();
    old.ok("put x 1");
    old.ok_with_input("txn", "\nput y 1\ndel x --from-key\nput x 2\n\n\n");
    let _mirror = old.spawn(&format!("make-mirror --rev=2 {}", clusters.server.endpoint()));
    clusters.new_side().wait_for("get x", "2");
    assert_eq!(clusters.new_side().ok("get y"), "");
}

#[test]
fn revisions_without_v3_events_are_replicated_in_step() {
    let mut clusters = Clusters::start();
    clusters.old().ok("put a 1");
    clusters.restore_snapshot("");
    let (old, new) = (clusters.old(), clusters.new_side());
    clusters.migrate("--switch").exits(0, &[]);
    let mut http = Client::new(clusters.server.endpoint().parse().unwrap());
    let mut mkdir = |path| assert_eq!(http.put(path, &[("dir", "true")]).unwrap().status(), 201);
    mkdir("/between");
    new.ok("put b 1");
    mkdir("/last");
    let log = clusters.migrate("--reverse --switch").exits(0, &[]);
    assert!(!log.contains("comparing all keys"), "{log}");
    assert_eq!((old.ok("get b"), old.revision()), ("b\n1\n".to_owned(), new.revision() + 1));
}

#[test]
fn leases_that_expired_in_the_blocked_etcd_survive_a_rollback() {
    let clusters = Clusters::start();
    let (old, new) = (clusters.old(), clusters.new_side());
    let migration = clusters.migrate("").in_sync();
    let id = old.gateway("lease/grant", r#"{"TTL":6}"#, "/ID");
    let keep_alive = format!("lease keep-alive {id:x}");
    let client = old.spawn(&keep_alive);
    old.ok(&format!("put leased 1 --lease={id:x}"));
    new.wait_for("get leased", "1");
    let _client = new.spawn(&keep_alive);
    clusters.migrate("--switch").exits(0, &[]);
    drop((migration, client));

    // etcd can neither revoke nor renew the lease now.
    old.wait_for(&format!("lease timetolive {id:x}"), "remaining(-");
    new.ok("put other 1");
    let _reverse = clusters.migrate("--reverse");
    old.wait_for("get other", "1");
    clusters.migrate("--reverse --switch").exits(0, &[]);
    assert!(old.ok(&format!("{keep_alive} --once")).contains("TTL(6)"));
    assert_eq!([old.ok("get leased"), new.ok("get leased")], ["leased\n1\n"; 2]);
}
