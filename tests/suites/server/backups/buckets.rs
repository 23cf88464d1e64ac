//! Tests backups to S3: against MinIO, and against a mock for outages and unusual services.

use std::fs;

use test_support::{
    bucket::Bucket,
    clock::poll,
    cluster::Cluster,
    minio::{BUCKET, Minio},
    random::Random,
    server::Server,
};

use super::{
    WAIT, backup, endpoint, get, metric, put, start_restored, text, wait_for, wait_for_no_lag,
    wait_for_problem,
};

#[test]
fn real_bucket_takes_multipart_uploads_from_successive_leaders() {
    let minio = Minio::start();
    let (variables, target) = (minio.variables(), format!("s3://{BUCKET}/a b+é~#/"));
    let to = format!("--backup-to={target}");
    let mut cluster = Cluster::stopped(3, &[&to, "--backup-interval=200ms", "--backup-keep=1ms"]);
    (0..3).for_each(|n| cluster.member(n).spawn_with_variables(&variables));
    (0..3).for_each(|n| cluster.member(n).wait_ready());
    let first = cluster.leader();
    wait_for_no_lag(cluster.member(first));

    // Incompressible values that add up to more than one part.
    let mut random = Random(1);
    let mut value = String::new();
    for n in 0..9 {
        value = (0..1_000_000).map(|_| char::from(b'0' + random.index(75) as u8)).collect();
        put(cluster.member(first), &format!("large/{n}"), &value);
    }
    let output = backup(&["now", &endpoint(cluster.member(first))], &[]);
    assert!(output.status.success(), "{}", text(&output));
    let listing = minio.listing();
    assert!(listing.contains("-2&#34;</ETag>"), "no object has two parts: {listing}");
    assert_eq!(listing.matches(".full<").count(), 1, "the first one has expired: {listing}");

    cluster.put(first, "/before", "1");
    cluster.member(first).kill();
    let second = cluster.leader();
    cluster.put(second, "/after", "2");
    let dir = tempfile::tempdir().unwrap();
    let live = endpoint(cluster.member(second));
    let is_current = || {
        let is_listed = text(&backup(&["list", "--from", &target], &variables)).contains(" to 1");
        let verify = || text(&backup(&["verify", "--from", &target, &live], &variables));
        (is_listed && verify().contains("up to date")).then_some(())
    };
    poll(WAIT, is_current).expect("the new leader continues the backup");
    assert_eq!(minio.listing().matches(".full<").count(), 1, "it needs no new full backup");
    let data = dir.path().join("data");
    let output = backup(
        &["restore", "--from", &target, "--data-dir", data.to_str().unwrap(), "--name=n1"],
        &variables,
    );
    assert!(output.status.success(), "{}", text(&output));
    let restored = start_restored(&data);
    assert_eq!([get(&restored, "before"), get(&restored, "after")], ["1", "2"]);
    assert!(get(&restored, "large/8") == value);

    let with_line_breaks: Vec<_> =
        variables.iter().map(|(name, value)| (*name, format!("{value}\n"))).collect();
    let output = backup(&["list", "--from", &target], &with_line_breaks);
    assert!(output.status.success(), "{}", text(&output));
    let latin1 = dir.path().join("latin1");
    std::fs::write(&latin1, b"[profile test]\nregion = caf\xe9\n").unwrap();
    for (name, value, cause) in [
        ("AWS_CONFIG_FILE", latin1.to_str().unwrap(), "line 2 is not valid UTF-8"),
        ("AWS_CA_BUNDLE", "", "ertificate"),
        ("AWS_CA_BUNDLE", "/dev/null", "no certificate found: the file is empty"),
        ("AWS_REGION", "elsewhere", "region"),
        ("AWS_REGION", "else where", "the region contains a space"),
        ("AWS_SESSION_TOKEN", "a\nb", "contains a line break"),
    ] {
        let variables = [&variables[..], &[(name, value.to_owned())]].concat();
        let output = backup(&["list", "--from", &target], &variables);
        assert!(!output.status.success() && text(&output).contains(cause), "{}", text(&output));
    }
}

#[test]
fn bucket_outage_loses_no_changes() {
    let bucket = Bucket::start();
    let variables = bucket.variables();
    let mut server = Server::prepare(&["--backup-to=s3://b/backups", "--backup-interval=100ms"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    put(&server, "a", "1");
    let is_verified = || bucket.names().into_iter().find(|name| name.ends_with(".verified"));
    poll(WAIT, is_verified).expect("a verified full backup");
    bucket.set_failing(true);
    for value in 2..30 {
        put(&server, "a", &value.to_string());
    }
    wait_for_problem(&server, "destination");
    assert!(metric(&server, "callboard_backup_lag_seconds") > Some(0));
    server.wait_for_log("503 Service Unavailable");
    bucket.set_failing(false);
    wait_for("s3://b/backups", &variables, 30);
    wait_for_no_lag(&server);
    let output = backup(&["verify", "--from", "s3://b/backups", "--to", "17"], &variables);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("revision 17"), "{}", text(&output));
    assert!(bucket.names().iter().all(|name| name.starts_with("backups/")));
}

#[test]
fn a_fault_in_the_aws_files_fails_only_the_backup_and_only_until_it_is_corrected() {
    let bucket = Bucket::start();
    let mut server = Server::prepare(&["--backup-to=s3://b", "--backup-interval=100ms"]);
    let file = server.dir().join("aws");
    fs::write(&file, "[default]\nrequest_checksum_calculation = never\n").unwrap();
    let variable = ("AWS_CONFIG_FILE", file.display().to_string());
    server.spawn_with_variables(&[&bucket.variables()[..], &[variable]].concat());
    server.wait_ready();
    wait_for_problem(&server, "destination");
    server.wait_for_log("expected when_supported");
    fs::write(&file, b"# ge\xe4ndert\n[default]\n").unwrap();
    poll(WAIT, || bucket.names().pop()).expect("a file in the bucket");
}

#[test]
fn bucket_prefix_may_contain_characters_that_are_escaped() {
    let (bucket, target) = (Bucket::start(), "s3://b/etcd~prod");
    let variables = bucket.variables();
    let mut server = Server::prepare(&[&format!("--backup-to={target}"), "--backup-interval=1h"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    // The first full backup does not wait for the interval.
    let is_verified = || bucket.names().into_iter().find(|name| name.ends_with(".verified"));
    poll(WAIT, is_verified).expect("a verified full backup");
    let output = backup(&["verify", "--from", target, "--revision=1"], &variables);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn checksums_can_be_switched_off() {
    let bucket = Bucket::start();
    bucket.reject_checksums();
    let mut variables = bucket.variables().to_vec();
    variables.push(("AWS_CHECKSUM_ALGORITHM", "sha256".to_owned()));
    variables.push(("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED".to_owned()));
    let mut server = Server::prepare(&["--backup-to=s3://b"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    let output = backup(&["now", &endpoint(&server)], &[]);
    assert!(output.status.success(), "{}", text(&output));
    variables.push(("AWS_REQUEST_CHECKSUM_CALCULATION", "never".to_owned()));
    assert!(text(&backup(&["list", "--from=s3://b"], &variables)).contains("or when_required"));
}

#[test]
fn expired_files_are_deleted_one_by_one_and_foreign_objects_are_ignored() {
    let bucket = Bucket::start();
    let foreign = ["p//a", "p/./b", "p/c&#x1;", "p/d\te", "p/dir/", "p/é ü", "p2/x"];
    for name in foreign {
        bucket.insert(name);
    }
    let mut server = Server::prepare(&["--backup-to=s3://b/p", "--backup-keep=1ms"]);
    server.spawn_with_variables(&bucket.variables());
    server.wait_ready();
    wait_for_no_lag(&server);
    let is_full = |name: &String| name.rsplit('.').next() == Some("full");
    let first = bucket.names().into_iter().find(is_full).unwrap();
    put(&server, "a", "1");
    let is_deleted = || {
        let output = backup(&["now", &endpoint(&server)], &[]);
        assert!(output.status.success(), "{}", text(&output));
        bucket.names().iter().all(|name| !name.starts_with(&first)).then_some(())
    };
    poll(WAIT, is_deleted).expect("the first full backup and its marker expire");
    assert!(foreign.iter().all(|name| bucket.names().iter().any(|kept| kept == name)));
    let output = backup(&["verify", "--from", "s3://b/p"], &bucket.variables());
    assert!(text(&output).contains("revision 2: 1 keys"), "{}", text(&output));
}

#[test]
fn renewed_credentials_are_used_without_a_restart() {
    let (bucket, dir) = (Bucket::start(), tempfile::tempdir().unwrap());
    let file = dir.path().join("credentials");
    let renew = |token: &str| {
        let keys = "aws_access_key_id = dummy\naws_secret_access_key = dummy";
        let temporary = dir.path().join("new");
        fs::write(&temporary, format!("[default]\n{keys}\naws_session_token = {token}\n")).unwrap();
        fs::rename(temporary, &file).unwrap();
    };
    let mut variables = bucket.variables().to_vec();
    variables.push(("AWS_SHARED_CREDENTIALS_FILE", file.display().to_string()));
    variables.extend(["AWS_ACCESS_KEY_ID", "AWS_PROFILE"].map(|name| (name, String::new())));
    renew("first-token");
    bucket.require_token("first-token");
    let mut server = Server::prepare(&["--backup-to=s3://b", "--backup-interval=100ms"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    wait_for_no_lag(&server);
    bucket.require_token("second-token");
    put(&server, "a", "1");
    wait_for_problem(&server, "upload");
    server.wait_for_log("ExpiredToken");
    assert!(!server.log().contains("first-token"));
    renew("second-token");
    wait_for("s3://b", &variables, 2);
    wait_for_no_lag(&server);
}

#[test]
fn a_listing_that_cannot_be_continued_is_an_error() {
    let bucket = Bucket::start();
    bucket.omit_continuation_tokens();
    (0..4).for_each(|n| bucket.insert(&n.to_string()));
    let output = backup(&["list", "--from=s3://b"], &bucket.variables());
    assert!(!output.status.success() && text(&output).contains("ListObjectsV2"), "{output:?}");
}
