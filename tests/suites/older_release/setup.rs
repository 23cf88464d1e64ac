//! `callboard setup` takes over a directory of 0.6.0, which has no description and no records.

use std::{
    env, fs,
    process::{self, Command},
};

use callboard_common::tls::summary::CertificateSummary;
use test_support::{process::Process, programs};

use super::older_release;

#[test]
fn a_directory_without_a_description_keeps_its_edits() {
    let home = tempfile::tempdir().unwrap();
    // `$NET.N` is an unused loopback address, and `$OLD` is the older binary.
    let shell = |script: &str| {
        let binary = programs::callboard();
        let path = format!("{}:{}", binary.parent().unwrap().display(), env::var("PATH").unwrap());
        let net = format!("127.{}.{}", 128 + (process::id() >> 8) % 64, process::id() % 256);
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&home).env_clear();
        command.env("PATH", path).env("HOME", home.path()).env("NET", net);
        command.env("OLD", older_release("0.6.0"));
        command
    };
    let run = |script: &str| {
        let output = shell(&format!("exec 2>&1; {script}")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{script}: {text}");
        text
    };
    let read = |file: &str| fs::read_to_string(home.path().join("prod").join(file)).unwrap();
    let hosts =
        |name: &str| CertificateSummary::parse(&read(&format!("{name}/server.crt"))).unwrap().hosts;

    run(r#""$OLD" setup cluster n1=$NET.11 n2=$NET.12 --dir prod
        for n in 1 2; do
            printf '[mailbox]\r\nraft-node = 9000 # why\r\n' >> prod/n$n/callboard.toml
            callboard cert member --dir prod/client-ca --name n$n --host $NET.1$n,kv.example
            for e in crt key; do cp prod/client-ca/member-n$n.$e prod/n$n/server.$e; done
        done
        sed -i 's/^cors.*/max-connections = 900/' prod/n1/callboard.toml
        cp -r prod/n1 prod/n1.old"#);
    // Hosts of that release must still accept the files.
    let config = read("n1/callboard.toml");
    run("callboard setup renew");
    assert_eq!(read("n1/callboard.toml"), config);
    let tracked = run("git init --quiet && git add prod && git ls-files");
    assert_eq!(tracked, "prod/.gitignore\nprod/cluster.toml\n");

    let _members = ["n1", "n2"].map(|name| {
        let script = format!("exec callboard serve --config-file prod/{name}/callboard.toml");
        Process::spawn_logged(&mut shell(&script), home.path().join(format!("{name}.log")))
    });
    let report = run("callboard setup member n3=$NET.13");
    assert!(report.contains("only for other members: cors, max-connections"), "{report}");
    assert!(run("callboard setup client web --read /").contains("if release 0.6.0 has"));
    assert!(read("n3/callboard.toml").contains("raft-node = 9000"));
    assert!(["n1", "n3"].iter().all(|name| hosts(name).contains(&"kv.example".into())));

    run("sed -i 's/9000/9001/; s/kv.example/lb.example/' prod/cluster.toml");
    run("callboard setup apply --no-ssh");
    assert!(read("n1/callboard.toml").contains("raft-node = 9001 # why"));
    assert_eq!(hosts("n1")[..2], ["lb.example", "localhost"]);
    run(r#""$OLD" serve --check-config --config-file prod/n1/callboard.toml"#);
}
