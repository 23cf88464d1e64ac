//! The `backup` commands take their defaults from a cluster's directory.

use std::fs::{self, File};

use test_support::{bucket::Bucket, process::Process};

use super::Workstation;

/// Adds an option for all members, and writes their files.
fn describe(station: &Workstation, option: &str) {
    station.ok(&format!("sed -i \"/^.options.$/a {option}\" prod/cluster.toml"));
    station.ok("callboard setup apply --no-ssh");
}

fn cluster_id(station: &Workstation) -> String {
    station.read("prod/n1/cluster-id").trim().to_owned()
}

#[test]
fn the_directory_selects_the_backup_also_after_a_restore() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.1 --dir prod");
    station.fails("callboard backup list", "the cluster in prod has no backup-to");
    let mut member = station.serve("n1");
    station.eventually("callboard put /app/a plain"); // revision 2
    describe(&station, "backup-to = '$PWD/backup'");
    member.terminate();
    member = station.serve("n1");
    station.eventually("callboard backup now && callboard put /app/a old");
    station.ok("printf '%064d' 1 > prod/backup.key; printf '%064d' 2 > other.key");
    describe(&station, "backup-key-file = 'backup.key'");
    member.terminate();
    member = station.serve("n1");
    station.eventually("callboard put /app/a encrypted && callboard backup now");
    let old = cluster_id(&station);

    // Nothing waits for a `setup` command.
    let lock = File::options().read(true).open(station.dir.path().join("prod")).unwrap();
    lock.lock().unwrap();
    assert!(station.ok("callboard backup list").contains("encrypted with key"));
    for command in [
        "callboard backup verify",
        "cd /; callboard --context prod backup verify",
        "HOME=/nowhere callboard backup verify --dir prod",
        "callboard backup verify --from backup",
    ] {
        assert!(station.ok(command).contains("up to date"), "{command}");
    }
    drop(lock);
    for (command, reason) in [
        ("callboard backup list --context ''", "no backup location specified"),
        ("callboard backup list --dir backup", "cluster.toml is missing"),
        ("CALLBOARD_BACKUP_TO=/nowhere callboard backup list", "/nowhere has no backup"),
        ("callboard backup verify --key-file other.key", "wrong key"),
        ("CALLBOARD_BACKUP_KEY_FILE=other.key callboard backup verify", "wrong key"),
        ("callboard backup verify --cluster 1", "no backup of cluster 1"),
        ("callboard backup verify --revision 2", "file is not encrypted"),
    ] {
        station.fails(command, reason);
    }
    // With a location, the key and the ID apply only where the command would fail without them.
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/backup-0.1.0/plain");
    station.ok(&format!("callboard backup verify --from '{golden}' --revision 5"));
    station.ok("callboard backup verify --from backup --revision 2");
    station.ok("callboard backup restore --only /app/ --revision 2 --allow-unencrypted");
    station.ok("callboard get /app/a | grep -x plain");

    // After a restore by hand, the directory has the old ID, whose last file is still recent.
    member.terminate();
    station.ok("mv n1.etcd old-data");
    station.ok("callboard backup restore --data-dir n1.etcd --name n1 \
                --initial-cluster n1=https://$NET.1:2380");
    member = station.serve("n1");
    station.eventually("callboard put /app/a new && callboard backup now");
    for command in
        ["verify", "verify --from backup", "restore --only /app/", "restore --data-dir x"]
    {
        station.fails(&format!("callboard backup {command}"), "callboard setup apply");
    }
    station.fails("callboard backup verify --endpoints $NET.1:1", "has not confirmed");

    station.ok("callboard setup apply --no-ssh");
    let new = cluster_id(&station);
    assert!(station.ok("callboard backup verify").contains("up to date"));
    assert!(station.ok("callboard backup verify --from backup").contains("up to date"));
    let listed = station.ok("callboard backup list");
    assert!(listed.starts_with(&format!("cluster {new}\n")), "{listed}");
    assert!(listed.ends_with(&format!("the other backups: {old}\n")), "{listed}");
    assert!(station.ok("callboard backup list --from backup").contains(&format!("cluster {old}")));
    station.ok(&format!("callboard backup restore --only /app/ --cluster {old}"));
    station.ok("callboard get /app/a | grep -x plain");

    // The keys of one cluster reach another only if the user names the backup.
    // The member keeps writing to `backup`, so copy the old backup to a separate directory.
    station.ok(&format!("mkdir old && cp -r backup/*{old} old"));
    station.ok(&format!("sed -i s/{new}/{old}/ prod/state.toml"));
    station.ok("sed -i \"s|$PWD/backup|$PWD/old|\" prod/cluster.toml");
    assert!(!station.ok("callboard backup list").contains(&new));
    station.fails("callboard backup restore --only /app/", "but the running cluster is");
    drop(member);
}

#[test]
fn the_directory_provides_the_variables_for_a_bucket() {
    let (station, bucket) = (Workstation::new(), Bucket::start());
    station.ok("callboard setup cluster n1=$NET.1 --dir prod");
    bucket.require_token("valid");
    let variables = bucket.variables().map(|(name, value)| format!("{name}={value}\n")).concat();
    let environment = format!("{variables}AWS_SESSION_TOKEN=valid\nETCD_BACKUP_TO=s3://b/p\n");
    fs::write(station.dir.path().join("prod/environment"), environment).unwrap();
    let serve = "set -a; . prod/environment; \
                 exec callboard serve --config-file prod/n1/callboard.toml";
    let log = station.dir.path().join("n1.log");
    let _member = Process::spawn_logged(&mut station.command(serve), log);
    station.eventually("callboard backup now");

    let verify = "AWS_EC2_METADATA_DISABLED=true callboard backup verify";
    assert!(station.ok(verify).contains("up to date"));
    // The user's keys replace all of the directory's credentials.
    station.fails(&format!("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b {verify}"), "ExpiredToken");
}
