//! How `top`, `status` and `doctor` report mailboxes.

use std::{io::Write as _, net::TcpStream, time::Duration};

use serde_json::Value;
use test_support::{bursts::during_bursts, clock::poll, cluster::Cluster, server::Server};

use crate::harness::run;

const WAIT: Duration = Duration::from_secs(30);

/// Waits until `field` is positive in the row that `top` has for `mailbox`, and returns the row.
fn wait_for_row(server: &Server, mailbox: &str, field: &str) -> Value {
    let row = poll(WAIT, || {
        let output = run(server, &["top", "--no-folders", "-w", "json"]);
        let load: Value = serde_json::from_str(&output.stdout).unwrap();
        let row = load["mailboxes"].as_array()?.iter().find(|row| row["mailbox"] == mailbox)?;
        // Without two samples of the mailbox, the row has no rates.
        row["refused_per_second"].as_f64()?;
        (row[field].as_f64()? > 0.0).then(|| row.clone())
    });
    row.unwrap_or_else(|| panic!("{mailbox} has no {field}"))
}

#[test]
fn top_names_the_member_that_rejects_requests() {
    let small = Server::named("n2").with(["--mailbox-raft-node=2"]);
    let members = Cluster::founded_by([Server::named("n1"), small]).started().into_members();
    let during = during_bursts(members[1].client_addr(), || {
        wait_for_row(&members[0], "raft-node", "refused_per_second")
    });
    assert!(during["member"] == "n2" && during["capacity"] == 2, "{during}");
    let after = wait_for_row(&members[0], "raft-node", "overflows");
    assert!(after["member"] == "n2" && after["peak"].as_u64() >= Some(2), "{after}");
}

#[test]
fn doctor_suggests_a_size_that_holds_the_bursts() {
    let server = Server::start(&["--mailbox-raft-node=1"]);
    let suggested = || {
        let report = run(&server, &["doctor"]).stdout.to_lowercase().replace('_', "-");
        let sizes = report.split("mailbox-raft-node=").skip(1);
        let digits = |rest: &str| rest.chars().take_while(char::is_ascii_digit).collect::<String>();
        sizes.filter_map(|rest| digits(rest).parse::<u32>().ok()).find(|size| *size > 4)
    };
    let size = during_bursts(server.client_addr(), || poll(WAIT, suggested));
    assert!(size.expect("more than twice the size") <= 128, "a burst has 64 writes: {size:?}");
}

#[test]
fn an_overflowing_watch_is_shown_but_is_no_problem() {
    let server = Server::start(&["--mailbox-watch=1"]);
    let mut watch = TcpStream::connect(server.client_addr()).unwrap();
    let request = b"GET /kv/burst HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
    watch.write_all(request).unwrap();
    during_bursts(server.client_addr(), || {
        let row = wait_for_row(&server, "watch", "overflows");
        assert!(row["capacity"] == 1 && row["refused_per_second"] == 0.0, "{row}");
        let reports = ["status", "doctor", "top"].map(|command| run(&server, &[command]).stdout);
        let reports = reports.concat() + &server.client().get("/cluster").unwrap().text();
        assert!(!reports.contains("mailbox-watch"), "{reports}");
    });
    assert!(!server.log().contains("raise mailbox-watch"), "{}", server.log());
}

#[test]
fn the_remedy_is_only_for_the_member_that_rejects_now() {
    let members = ["n1", "n2"].map(|name| Server::named(name).with(["--max-requests-writes=1"]));
    let members = Cluster::founded_by(members).started().into_members();
    for (member, name) in members.iter().zip(["n1", "n2"]) {
        let message = format!("writes are being rejected on {name};");
        let steps = || {
            let output = run(member, &["doctor", "-w", "json"]);
            let diagnosis: Value = serde_json::from_str(&output.stdout).unwrap();
            let mut problems = diagnosis["problems"].as_array()?.iter();
            let problem = problems.find(|it| it["message"].to_string().contains(&message))?;
            problem["steps"].as_array().cloned()
        };
        let steps = during_bursts(member.client_addr(), || poll(WAIT, steps)).expect(&message);
        let hosts: Vec<_> = steps.iter().filter_map(|it| it["on"].as_array()).flatten().collect();
        assert!(!hosts.is_empty() && hosts.iter().all(|host| **host == name), "{steps:?}");
    }
}
