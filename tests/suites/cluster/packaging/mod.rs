//! Tests the files in `packaging/`: the `StatefulSet`'s pods form a cluster with TLS and export
//! every metric that the dashboard and the alerting rules use.

mod authentication;
mod lost_volume;
mod pods;
mod queries;

use std::{fs, path::Path};

use serde_json::Value;
use test_support::{certs, http::Client};

const MONITORING: &str = "packaging/monitoring";

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn yaml(path: &str) -> Value {
    serde_saphyr::from_str(&read(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or_default(Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a string, found {value}"))
}

/// Returns the alerting rules.
fn rules() -> Vec<Value> {
    let file = yaml(&format!("{MONITORING}/alerts.yaml"));
    let rules = list(&file["groups"]).iter().flat_map(|group| list(&group["rules"]));
    rules.cloned().collect()
}

#[test]
fn pods_form_a_cluster_that_can_be_monitored() {
    let pods = pods::Pods::start();
    let client = pods.tls_client();
    let send = |pod, method, target, form| {
        certs::send_request(&client, pods.clients(pod), method, target, form).unwrap()
    };
    assert_eq!(send(0, "PUT", "/v2/keys/a", "value=1").0, 201);
    let (status, body) = send(2, "GET", "/v2/keys/a?quorum=true", "");
    assert!(status == 200 && body.contains(r#""value":"1""#), "{status} {body}");

    let mut page = Client::new(pods.metrics(0)).get("/metrics").unwrap().text();
    // Only clusters with read replicas have these. The tests of replicas read them.
    page.push_str("callboard_replica_data_age_seconds 0\n");
    page.push_str("callboard_replica_lag_seconds{Remote=\"1\",name=\"r\"} 0\n");
    // This one exists only while a certificate is due.
    page.push_str("callboard_tls_client_certificate_not_after_seconds{user=\"\"} 0\n");
    let metrics = queries::Metrics::parse(&page);
    let mut queries: Vec<String> = rules().iter().map(|rule| text(&rule["expr"]).into()).collect();
    let dashboard: Value =
        serde_json::from_str(&read(&format!("{MONITORING}/dashboard.json"))).unwrap();
    for variable in
        list(&dashboard["templating"]["list"]).iter().filter_map(|v| v["query"].get("query"))
    {
        // label_values(METRIC, LABEL)
        let (metric, _) = text(variable).rsplit_once(',').unwrap();
        queries.push(metric.trim_start_matches("label_values(").into());
    }
    let targets = list(&dashboard["panels"]).iter().flat_map(|panel| list(&panel["targets"]));
    queries.extend(targets.map(|target| text(&target["expr"]).into()));
    assert!(queries.len() > 80, "queries were not found");
    let missing: Vec<String> = queries.iter().flat_map(|query| metrics.missing(query)).collect();
    assert!(missing.is_empty(), "members do not export\n{}", missing.join("\n"));
}

/// A new cluster starts only once all founding members have reached each other.
#[test]
fn pods_start_and_resolve_before_any_is_ready() {
    let stateful_set = yaml("packaging/kubernetes/statefulset.yaml");
    assert_eq!(stateful_set["spec"]["podManagementPolicy"], "Parallel");
    let services: Vec<Value> =
        serde_saphyr::from_multiple(&read("packaging/kubernetes/services.yaml")).unwrap();
    let name = &stateful_set["spec"]["serviceName"];
    let headless = services.iter().find(|service| service["metadata"]["name"] == *name).unwrap();
    assert_eq!(headless["spec"]["publishNotReadyAddresses"], true);
}

/// No test enforces the policy, but a wrong label or port name would cut the members off or do nothing.
#[test]
fn the_network_policy_matches_the_pods() {
    let pod = &yaml("packaging/kubernetes/statefulset.yaml")["spec"]["template"];
    let policy = &yaml("packaging/kubernetes/network-policy.yaml")["spec"];
    let labels = &pod["metadata"]["labels"];
    assert_eq!(policy["podSelector"]["matchLabels"], *labels);
    for port in list(&pod["spec"]["containers"][0]["ports"]) {
        let is_open =
            |rule: &&Value| list(&rule["ports"]).iter().any(|open| open["port"] == port["name"]);
        let sources =
            list(&policy["ingress"]).iter().filter(is_open).flat_map(|rule| list(&rule["from"]));
        let are_members: Vec<bool> =
            sources.map(|source| source["podSelector"]["matchLabels"] == *labels).collect();
        let expected: &[bool] = match text(&port["name"]) {
            "members" => &[true],
            "clients" => &[true, false],
            _ => &[false],
        };
        assert_eq!(are_members, expected, "{port}");
    }
}

#[test]
fn a_restore_creates_the_volume_of_the_stateful_set() {
    let restore: Vec<Value> =
        serde_saphyr::from_multiple(&read("packaging/kubernetes/restore.yaml")).unwrap();
    let stateful_set = yaml("packaging/kubernetes/statefulset.yaml");
    assert_eq!(restore[0]["spec"], stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]);
}

#[test]
fn manifests_allow_no_foreign_origin() {
    assert!(read("packaging/default").lines().any(|line| line == "ETCD_CORS=none"));
    for path in [
        "config/callboard.service",
        "packaging/Containerfile",
        "packaging/compose.yaml",
        "packaging/kubernetes/statefulset.yaml",
    ] {
        assert!(!read(path).to_lowercase().contains("cors"), "{path}");
    }
}

/// The members advertise their services' names to their peers, so they check no names by default.
#[test]
fn the_compose_file_accepts_only_the_names_of_its_members() {
    let compose = yaml("packaging/compose.yaml");
    let services = compose["services"].as_object().unwrap();
    let names = services.keys().map(String::as_str);
    let expected: Vec<&str> = ["localhost", "127.0.0.1"].into_iter().chain(names).collect();
    for service in services.values() {
        assert_eq!(text(&service["environment"]["ETCD_HOST_WHITELIST"]), expected.join(","));
    }
}
