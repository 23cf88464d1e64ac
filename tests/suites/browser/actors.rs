//! Tests the diagram of actors and mailboxes in the Cluster view.

use std::fs;

use rustix::process::Signal;
use test_support::{
    bursts::during_bursts_as,
    cluster::Cluster,
    server::{Server, free_addrs},
};

use super::{access::Access, dashboard::Dashboard, locator::role, page::Page};

/// Waits until a mailbox's depth, peak, wait and overflows, joined by `;`, match `pattern`.
fn wait_for_figures(page: &Page, mailbox: &str, pattern: &str) {
    page.wait_until(&format!(
        "/^{pattern}$/.test([...document.querySelectorAll('[data-mailbox={mailbox}] dd')]\
         .map(figure => figure.textContent).join(';'))"
    ));
}

#[test]
fn diagram_shows_the_mailbox_that_overflows_on_another_member() {
    for access in Access::each() {
        let small = Server::named("n2").with(["--mailbox-raft-node=2"]);
        let members = [Server::named("n0"), Server::named("n1"), small];
        let mut cluster = Cluster::founded_by(members).started();
        let token = access.enable(cluster.client(0).addr());
        let page = access.open(&format!("http://{}/ui/#/cluster", cluster.client(0).addr()));
        page.allow_problem("status of 503");
        page.wait_text("Actors on n0");
        for actor in ["HTTP Server", "Raft Node", "WAL Writer", "Snapshotter", "Store"] {
            page.wait(role("group", actor));
        }
        during_bursts_as(cluster.client(2).addr(), token.as_deref(), || {
            page.wait(".member-picker :nth-child(3) .overload");
            wait_for_figures(&page, "raft-node", r"\d+ of 4,096;\d+;.*;0");
            page.click(".member-picker button:nth-child(2)");
            page.press("Tab");
            page.press("Enter");
            page.wait_text("Actors on n2");
            page.wait_text("The raft-node mailbox is overflowing, so writes are rejected.");
            wait_for_figures(&page, "raft-node", r"\d of 2;[23];.*;[1-9][\d,]*");
            for width in [360, 700, 1000, 1280] {
                page.set_size(width, 1400);
                page.screenshot(&format!("actors-{width}"));
                page.wait_until(
                    "[...document.querySelectorAll('.actors, .mailbox')]\
                 .every(element => element.scrollWidth <= element.clientWidth)",
                );
            }
        });
        page.wait_text("No mailbox is overloaded.");
        assert!(page.focused().contains("n2"), "updates keep the focus: {}", page.focused());

        cluster.member(2).kill();
        page.wait_text("No metrics from n2.");
        wait_for_figures(&page, "raft-node", "–;–;–;–");
    }
}

#[test]
fn every_mailbox_is_shown_with_its_current_capacity() {
    for access in Access::each() {
        let [client, peer, dns] = free_addrs();
        let server = Server::of_flags(client, peer, |data_dir| {
            vec![format!("--config-file={}", data_dir.with_file_name("callboard.toml").display())]
        });
        let file = server.data_dir().with_file_name("callboard.toml");
        let options = format!(
            "data-dir = '{}'\nlisten-dns = '{dns}'\nbcrypt-cost = 4\n\
         listen-client-urls = 'http://{client}'\nadvertise-client-urls = 'http://{client}'\n\
         listen-peer-urls = 'http://{peer}'\ninitial-advertise-peer-urls = 'http://{peer}'\n",
            server.data_dir().display()
        );
        fs::write(&file, &options).unwrap();
        let dashboard = Dashboard::of(server.started()).with(access);
        let page = dashboard.open("#/cluster");
        page.wait_text("Actor mailboxes");
        fs::write(&file, options + "[mailbox]\nstore = 77\n").unwrap();
        dashboard.server.signal(Signal::HUP);
        page.wait(".graph[aria-label='store: Depth over time'][aria-valuetext='0 of 77']");
        wait_for_figures(&page, "store", "0 of 77;.*");

        let metrics = dashboard.server.client().get("/metrics").unwrap().text();
        let samples = metrics.split("callboard_mailbox_capacity{mailbox=\"").skip(1);
        let mailboxes: Vec<_> = samples.filter_map(|rest| rest.split('"').next()).collect();
        assert!(mailboxes.contains(&"watch") && mailboxes.contains(&"dns"), "{mailboxes:?}");
        for mailbox in mailboxes {
            page.wait_text(&format!("mailbox-{mailbox}"));
            page.wait(role("meter", &format!("Depth of {mailbox}")));
            page.wait(role("slider", &format!("{mailbox}: Overflows over time")));
            wait_for_figures(&page, mailbox, r"\d+ of [\d,]+;\d+;.*;0");
        }
    }
}

/// Makes the page see its member's metrics as rewritten by `edit`, a JavaScript function.
fn edit_metrics(page: &Page, edit: &str) {
    page.eval(&format!(
        "window.realFetch ??= fetch;
        window.fetch = async (...request) => {{
            const response = await realFetch(...request);
            if (!response.url.endsWith('/metrics')) return response;
            return new Response(({edit})(await response.text()), response);
        }}; true"
    ));
}

#[test]
fn watch_overflows_are_no_overload() {
    for dashboard in Dashboard::each() {
        let page = dashboard.open("#/cluster");
        edit_metrics(
            &page,
            r#"text => text.replace(/(_(depth|overflows_total)\{mailbox="watch"\}) \d+/g,
            `$1 ${Math.round(performance.now())}`)"#,
        );
        page.wait_text("catching up");
        assert!(!page.shows(".mailbox.is-bad, .mailbox.is-warning, .graph-table .bad"));
        page.wait_text("No mailbox is overloaded.");
    }
}

/// Behind a load balancer, `/metrics` and `/cluster` can reach different members.
#[test]
fn load_is_attributed_to_the_member_that_was_scraped() {
    for access in Access::each() {
        let cluster = Cluster::start(2, &["--bcrypt-cost=4"]);
        access.enable(cluster.client(0).addr());
        let page = access.open(&format!("http://{}/ui/#/cluster", cluster.client(0).addr()));
        page.wait_text("Load on n0");
        let other = cluster.client(1).get("/metrics").unwrap().text();
        edit_metrics(&page, &format!("() => {}", serde_json::Value::from(other)));
        page.wait_text("Load on n1");
    }
}
