//! Restores an etcd data directory that has a v2 store, and uses it through the v2 API.

use std::{fs, io::Read as _, path::Path};

use test_support::{
    http::{Client, Request},
    programs::callboard_command,
    server::Server,
};

/// The credentials of `root` in the etcd data.
const ROOT: &str = "Basic cm9vdDpyb290cGFzcw==";

/// Writes an etcd 3.4 data directory at index 104, with a snapshot taken after 40 changes.
fn write_etcd_dir(dir: &Path) {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/formats/etcd-v2/3.4");
    for (name, file) in [
        ("wal/0000000000000000-0000000000000000.wal", "log.wal.gz"),
        ("snap/0000000000000002-0000000000000029.snap", "old.snap.gz"),
    ] {
        let mut bytes = Vec::new();
        let zipped = fs::read(golden.join(file)).unwrap();
        flate2::read::GzDecoder::new(&zipped[..]).read_to_end(&mut bytes).unwrap();
        let path = dir.join("member").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn clients_of_the_v2_api_continue_after_a_restore() {
    let mut server = Server::prepare(&[]);
    let etcd = server.data_dir().with_file_name("etcd");
    write_etcd_dir(&etcd);
    let urls = format!("--initial-advertise-peer-urls=http://{}", server.peer_addr());
    let output = callboard_command()
        .arg("restore")
        .args([&etcd, &server.data_dir()])
        .args(["--name=n1", &urls])
        .output()
        .unwrap();
    let (stdout, stderr) = (output.stdout, output.stderr);
    let text = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(text.contains("revision 104, ") && text.contains("authentication on"), "{text}");
    server.spawn();
    server.wait_ready();

    let mut http = Client::new(server.client_addr());
    let file = http.get("/v2/keys/file3").unwrap();
    assert_eq!(file.header("X-Etcd-Index"), Some("104"));
    let expected = r#""node":{"key":"/file3","value":"5","modifiedIndex":75,"createdIndex":71}"#;
    assert!(file.text().contains(expected), "{}", file.text());
    // The history since etcd's snapshot is preserved, and an older index is reported as cleared.
    let wait = |index| format!("/v2/keys/gone3?recursive=true&wait=true&waitIndex={index}");
    let event = http.get(&wait(83)).unwrap().text();
    assert!(event.contains(r#""action":"compareAndDelete","node":{"key":"/gone3""#), "{event}");
    let cleared = http.get(&wait(20)).unwrap().text();
    assert!(cleared.contains(r#""errorCode":401"#), "{cleared}");
    // Passwords and permissions are preserved, and indexes continue where etcd stopped.
    let create = Request::new("POST", "/v2/keys/queue").form(&[("value", "next")]);
    assert_eq!(http.send(&create).unwrap().status(), 401, "guests may only read");
    let created = http.send(&create.header("Authorization", ROOT)).unwrap().text();
    assert!(created.contains(r#""key":"/queue/00000000000000000105""#), "{created}");
}
