//! Tests what the dashboard shows when something is wrong: who causes the load, who has missed a
//! change, and what remains without a quorum.

use serde_json::Value;
use test_support::{cluster::Cluster, http::Request};

use super::{
    access::{ANN, Access, ROOT, enable_authentication, sign_in},
    dashboard::Dashboard,
    locator::{button, link, role, text},
    network::Network,
};

const AGENT: &str = "<img src=x onerror=alert(1)>";

#[test]
fn watchers_and_clients_are_shown_as_text() {
    for dashboard in Dashboard::each() {
        dashboard.put("/app/mode", "slow");
        let page = dashboard.open("#/keys/app/mode");
        page.wait_text("Not watched");
        let empty_line_shift = "(() => {
        const line = document.querySelector('.watchers'), empty = line.cloneNode();
        const top = () => document.querySelector('.tabs').offsetTop, before = top();
        line.replaceWith(empty);
        const shift = before - top();
        empty.replaceWith(line);
        return shift;
    })()";
        assert_eq!(
            page.eval(empty_line_shift),
            0,
            "the line moves the buttons when its text arrives"
        );
        let poll = Request::new("GET", "/kv/app/mode?wait&since=1").header("User-Agent", AGENT);
        dashboard.send(poll);
        page.wait_text("Watched by 1, all current");
        dashboard.put("/app/mode", "fast");
        page.wait_text("Watched by 1, 1 behind (127.0.0.1:");
        page.screenshot("key-watchers");
        let markup = AGENT.replace(' ', "+").replace('<', "%3C").replace('>', "%3E");
        let target =
            format!("/kv/app/mode?wait&timeout=1&since=3&watcher={markup}&rejected={markup}!");
        dashboard.send(Request::new("GET", &target));
        page.wait_text(&format!("1 rejected ({AGENT}: {AGENT}!)"));
        assert!(!page.shows("main img"));
        assert!(!page.text_of(".watchers").contains("all current"));
        let folder = dashboard.open("#/keys/app/");
        folder.wait_text(&format!("1 rejected ({AGENT}: {AGENT}!)"));
        assert!(!folder.shows("main img"));
        drop(folder);

        page.click(link("Cluster"));
        page.wait(link("/app/mode"));
        page.wait_text("Last good backup");
        assert!(page.text_of("[aria-labelledby=clients-title]").contains(AGENT));
        let watcher = page.text_of("[aria-labelledby=watchers-title] tbody tr");
        assert!(watcher.contains(AGENT) && watcher.contains("behind, between polls"), "{watcher}");
        let named = page.text_of("[aria-labelledby=named-title] tbody tr");
        assert!(named.contains("rejected") && named.contains(&format!("{AGENT}!")), "{named}");
        assert!(!page.shows("main img"));
        page.set_size(1280, 2400);
        page.screenshot("cluster-activity");
    }
}

#[test]
fn local_data_is_shown_read_only_without_a_quorum() {
    for access in Access::each() {
        let backup = tempfile::tempdir().unwrap();
        let backup_to = format!("--backup-to={}", backup.path().display());
        let mut cluster =
            Cluster::start(3, &[&backup_to, "--backup-interval=1s", "--bcrypt-cost=4"]);
        // The survivor is a follower, because the leader knows the age of the backup by itself.
        let leader = cluster.leader();
        let (survivor, other) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.put(0, "/app/mode", "fast");
        cluster.put(0, "/services/web/a", "10.0.0.1:80");
        let address = cluster.client(survivor).addr();
        access.enable(address);
        cluster.member(other).kill();
        let url = |route: &str| format!("http://{address}/ui/#/{route}");
        let status = access.open(&url("cluster"));
        status.allow_problem("status of 503");
        status.wait_until("/Last good backup\\s+\\d.* ago/i.test(document.body.innerText)");
        let watch = access.open(&url("watch/app/"));
        watch.allow_problem("status of 503");
        watch.wait_text("Live");
        let page = access.open(&url("keys/app/mode"));
        page.allow_problem("status of 503");
        page.wait_text(&format!("Cluster problem: n{other} is not responding"));
        page.screenshot("cluster-problem");

        cluster.member(leader).kill();
        watch.wait_text("Stale:");
        status.wait_until("/Last good backup\\s+at most \\d.* ago/i.test(document.body.innerText)");
        status.screenshot("cluster-without-quorum");
        status.go(&url("watch/app/?since=all"));
        watch.wait_text("Last known to be current at");
        watch.go(&url("watch/services/"));
        page.wait_text("possibly stale");
        page.reload();
        access.enter(&page);
        page.wait_text("possibly stale. Last known to be current at");
        page.wait_text("fast");
        page.wait(role("treeitem", "mode"));
        page.wait("button[title='Changes need a quorum.']:disabled");
        page.screenshot("keys-without-quorum");
        page.click(link("Services"));
        page.wait_text("10.0.0.1:80");
        page.wait("[aria-label='Drain web/a']:disabled");
        page.screenshot("services-without-quorum");
        watch.wait_text("Stale:");
        watch.screenshot("watch-without-quorum");
        status.wait_text("Waiting for a quorum");

        cluster.member(leader).restart();
        watch.wait_text("Live");
        status.wait_text("fast");
        page.wait_gone(text("possibly stale"));
        page.click(button("Drain web/a"));
        page.click(button("Drain"));
        page.wait_text("1 drained");
        watch.wait_text("1 change");
    }
}

#[test]
fn the_status_is_withdrawn_while_the_member_is_down() {
    for mut dashboard in Dashboard::each() {
        let page = dashboard.open("#/cluster");
        page.allow_problem("net::ERR_");
        page.wait_text("The cluster is healthy.");
        dashboard.server.kill();
        page.wait_text("Failed to load the cluster status");
        assert!(!page.text().contains("is healthy") && !page.text().contains("1 member"));
        dashboard.server.restart();
        page.wait_text("The cluster is healthy.");
    }
}

/// With `metrics-auth`, only root may read the status, and other users get the list of members.
#[test]
fn the_page_of_a_dead_member_links_to_the_others() {
    let mut cluster = Cluster::start(3, &["--bcrypt-cost=4", "--metrics-auth"]);
    let own = (cluster.leader() + 1) % 3;
    cluster.put(own, "/app/mode", "fast");
    let addresses = [0, 1, 2].map(|member| cluster.client(member).addr());
    let url = |member: usize| format!("http://{}/ui/#/keys/app/mode", addresses[member]);
    enable_authentication(addresses[own], &[("READ", "/app/")]);
    let pages = [(ROOT, "/cluster"), (ANN, "/readyz/linearizable_read")].map(|(user, route)| {
        let page = Network::open(&url(own));
        page.allow_problem("net::ERR_");
        page.allow_problem("status of 403");
        sign_in(&page, user);
        page.wait_text("fast");
        // This is the last request of the page's first health check.
        Network(&page).wait_for_success(route);
        page
    });
    cluster.member(own).kill();
    let others: Value = (0..3).filter(|&member| member != own).map(url).collect();
    for page in &pages {
        page.wait_text("has been unreachable since");
        let links = "[...document.querySelectorAll('#connection a')]\
            .sort((first, second) => first.text.localeCompare(second.text)).map(link => link.href)";
        assert_eq!(page.eval(links), others);
    }
    pages[0].screenshot("other-members");
}

#[test]
fn services_show_what_is_missing_or_mistyped() {
    for dashboard in Dashboard::each() {
        let register = Request::new("PUT", "/kv/services/web/a?ttl=500").body("10.0.0.1:80");
        dashboard.send(register);
        dashboard.put_all([("/services/web /b", "10.0.0.2:80"), ("/services/db/bad", "no port")]);
        let page = dashboard.open("#/services/web");
        page.wait_text("web␣");
        page.wait_until("/\\d+ min/.test(document.querySelector('tbody')?.innerText)");
        assert!(!page.text().contains("invalid registration"));
        dashboard.delete("/services/web/a");
        page.wait(link("web, empty"));
        page.screenshot("services-emptied");
        page.click(link("db, empty"));
        page.wait(link("/services/db/bad"));
        page.click(link("Keys"));
        page.click(link("Services"));
        page.wait(link("web, empty"));
    }
}

#[test]
fn a_replica_is_shown_with_its_lag_in_time() {
    for access in Access::each() {
        let mut cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
        let replica = cluster.start_replica(0, &[]);
        access.enable(cluster.client(0).addr());
        let page = access.open(&format!("http://{}/ui/#/cluster", cluster.client(0).addr()));
        page.wait_until("/replica\\s+\\d\\.\\d s/.test(document.body.innerText)");
        cluster.isolate(replica);
        page.wait_text("replica, no leader");
        page.wait_text("the replica n1 is cut off; its lag is");
        page.screenshot("cluster-replica");
    }
}
