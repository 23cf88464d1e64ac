//! The directory of each release opens whole, and still manages its cluster.
//!
//! `tests/scripts/record-setup` has recorded them, and shows what they contain.

use std::{fs, path::Path};

use callboard::types::Version;
use callboard_common::tls::summary::{CertificateSummary, parse_revocations};
use test_support::clock::unix_seconds;

use super::{Workstation, status_is};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/setup");
/// The minor version of the first release that has `setup`.
const FIRST_MINOR: u16 = 6;
/// The addresses of the recorded members. No other test uses them.
const NET: &str = "127.1.0";

/// The recordings share their addresses, so they cannot be separate tests.
#[test]
fn the_directory_of_each_release_manages_its_cluster() {
    let releases: Vec<_> = fs::read_dir(GOLDEN).unwrap().map(|it| it.unwrap().path()).collect();
    for minor in FIRST_MINOR..=Version::OLDEST_PEER.1 {
        let version = Version(0, minor, 0).to_string();
        let is_recorded = releases.iter().any(|release| release.ends_with(&version));
        assert!(is_recorded, "{version} is not recorded; see CONTRIBUTING.md");
    }
    for release in releases {
        eprintln!("opening {}", release.display());
        let station = unpack(&release);
        replace_expiring_cas(&station);
        let cas = || ["client", "peer"].map(|it| station.read(&format!("prod/{it}-ca/ca.crt")));
        let earlier_cas = cas();
        // The recorded certificates may have expired.
        station.ok("callboard setup renew --dir prod");
        check_contents(&station, &release);
        check_cluster(&station);
        assert_eq!(cas(), earlier_cas);
    }
}

#[test]
fn an_option_under_its_former_name_is_converted() {
    let station = unpack(&Path::new(GOLDEN).join("0.9.0"));
    station.ok(r#"sed -i '/^\[options\]/a backup-copy-interval = "2h" # why' prod/cluster.toml"#);
    station.ok(r#"sed -i '1i backup-copy-interval = "2h"' prod/n2/callboard.toml"#);
    replace_expiring_cas(&station);
    station.ok("callboard setup renew --dir prod");
    assert!(station.read("prod/cluster.toml").contains(r#"backup-full-interval = "2h" # why"#));
    for member in ["n1", "n2"] {
        let config = station.read(&format!("prod/{member}/callboard.toml"));
        assert!(config.contains(r#"backup-full-interval = "2h""#), "{config}");
    }
}

/// The contents as they were before a change need a version, which another copy may roll out.
#[test]
fn only_a_version_with_the_former_checksum_is_repeated() {
    for (release, added) in [("0.7.0", 2), ("0.9.0", 1)] {
        let station = unpack(&Path::new(GOLDEN).join(release));
        let count = || station.read("prod/n1/versions").lines().count();
        let recorded = count();
        // This change is possible even if all certificates have expired.
        station.ok("callboard setup replace-ca client --no-ssh --dir prod");
        assert_eq!(count(), recorded + added, "{release}");
    }
}

fn unpack(release: &Path) -> Workstation {
    let station = Workstation { net: NET.to_owned(), ..Workstation::new() };
    for archive in ["directory.tar.gz", "data.tar.gz"] {
        station.ok(&format!("tar -xf '{}'", release.join(archive).display()));
    }
    station
}

/// A CA lasts ten years. After that, the test begins as the directory's owner would have to.
fn replace_expiring_cas(station: &Workstation) {
    for port in ["client", "peer"] {
        let ca = station.certificate(&format!("{port}-ca/ca.crt"));
        if ca.not_after as f64 > unix_seconds() + 7.0 * 86_400.0 {
            continue;
        }
        let step = format!("callboard setup replace-ca {port} --no-ssh --dir prod");
        station.ok(&format!("{step} && {step}"));
        let flag = if port == "client" { "--finish" } else { "" };
        let mut reports = (0..3).map(|_| station.ok(&format!("{step} {flag}")));
        assert!(reports.any(|report| report.contains("Replaced")));
    }
}

/// Checks that the edits, the records and the revocation have survived.
fn check_contents(station: &Workstation, release: &Path) {
    let description: toml::Table = station.read("prod/cluster.toml").parse().unwrap();
    let members = description["members"].as_table().unwrap();
    assert_eq!(members.keys().collect::<Vec<_>>(), ["n1", "n2", "r1"]);
    assert_eq!(description["names"], vec!["kv.example"].into());
    assert_eq!(description["options"]["mailbox"]["raft-node"], 9000.into());
    assert_eq!(members["n1"]["options"]["max-connections"], 900.into());
    assert!(!station.read("prod/n2/callboard.toml").contains("max-connections"));
    assert!(station.read("prod/.gitignore").contains("!/cluster.toml"));

    let revocations = parse_revocations(&station.read("prod/n1/client.crl")).unwrap();
    if let Ok(revoked) = fs::read_to_string(release.join("revoked.crt")) {
        assert!(revocations.contains_key(&CertificateSummary::parse(&revoked).unwrap().serial));
    }
}

/// Starts the recorded members, and changes their cluster.
fn check_cluster(station: &Workstation) {
    let mut members = vec![station.serve("n1"), station.serve("n2")];
    let password = "-u web:$(cat prod/users/web/password)";
    let certificate = "--cert prod/users/web/client.crt --key prod/users/web/client.key";
    for login in [password, certificate, "-u root:$(cat prod/admin/password)"] {
        station.eventually(&status_is(200, 1, "/kv/app/color", login));
    }

    let report = station.ok("callboard setup member n3=$NET.4 --dir prod");
    assert!(report.contains("only for other members: max-connections"), "{report}");
    assert!(station.read("prod/n3/callboard.toml").contains("raft-node = 9000"));
    assert!(station.hosts("n3").contains(&"kv.example".to_owned()));
    members.push(station.serve("n3"));
    station.eventually(&status_is(200, 4, "/kv/app/color", certificate));

    station.ok("sed -i 's/9000/9001/; s/kv.example/lb.example/' prod/cluster.toml");
    station.ok("callboard setup apply --no-ssh --dir prod");
    assert!(station.read("prod/n1/callboard.toml").contains("raft-node = 9001 # why"));
    assert_eq!(station.hosts("n1")[..2], ["lb.example", "localhost"]);

    let serial = station.certificate("users/web/client.crt").serial;
    station.ok("callboard setup revoke web --no-ssh --dir prod");
    assert!(parse_revocations(&station.read("prod/n1/client.crl")).unwrap().contains_key(&serial));
}
