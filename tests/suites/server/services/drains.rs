//! Drains take instances out of DNS, Traefik and the default lists.

use serde_json::json;
use test_support::{http::Request, server::Server};

use super::{
    command,
    dns::{NOERROR, resolve},
    enable_auth, get, json, register,
    routes::{as_ann, during_poll},
    send, start_with_dns, try_command,
};

fn ids(server: &Server, target: &str) -> String {
    let listed = json(&get(server, target));
    listed["instances"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()).collect()
}

#[test]
fn a_drain_outlives_the_registration_until_it_is_resumed() {
    let (server, dns) = start_with_dns(&[]);
    for (instance, address) in
        [("web/a", "10.0.0.1:80"), ("web/b", "10.0.0.2:80"), ("db/a", "10.0.0.2:1")]
    {
        register(&server, instance, address);
    }
    command(&server, "services drain web a");
    command(&server, "del /services/web/a");
    register(&server, "web/a?ttl=600", "10.0.0.1:80");
    assert_eq!((&*ids(&server, "/services/web"), resolve(dns)), ("b", (NOERROR, 1)));
    assert_eq!(try_command(&server, "services web").1, "b\t10.0.0.2:80\t1\t\t\n");
    let all = json(&get(&server, "/services/web?all"));
    assert_eq!(all["instances"][0]["drained_by"], json!(["/services/_drained/instances/web/a"]));
    let groups = json(&get(&server, "/services/web?format=prometheus"));
    let labels = [0, 1].map(|at| groups[at]["labels"]["__meta_callboard_drained"].clone());
    assert_eq!(labels, [json!("true"), json!(null)]);

    register(&server, "_drained/hosts/10.0.0.2", "");
    assert_eq!(json(&get(&server, "/services"))["services"], json!([]));
    let traefik = json(&get(&server, "/services?format=traefik"));
    assert_eq!(traefik["http"]["services"]["web"]["loadBalancer"]["servers"], json!([]));
    for (target, arguments) in
        [("/services?all", "services"), ("/services/web?all", "services web")]
    {
        let listed = try_command(&server, &format!("{arguments} --all -w=json")).1;
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&listed).unwrap(),
            json(&get(&server, target))
        );
    }
    for (arguments, error) in [
        ("services resume web b", "still drained through its host"),
        ("services drain web typo", "no registered instance matches web/typo"),
        ("services drain --host 10.0.0.9", "no registered instance"),
        ("services drain", "NAME ID or --host HOST"),
        ("services drain web", "NAME ID or --host HOST"),
    ] {
        let (is_success, output) = try_command(&server, arguments);
        assert!(!is_success && output.contains(error), "{arguments}: {output}");
    }
    command(&server, "services resume --host ::ffff:10.0.0.2");
    command(&server, "services resume web a");
    assert_eq!((&*ids(&server, "/services/web"), resolve(dns)), ("ab", (NOERROR, 2)));
    command(&server, "services drain --host 10.0.0.9 --force");
    register(&server, "web/c", "10.0.0.9:80");
    assert_eq!(ids(&server, "/services/web"), "ab");
}

#[test]
fn drains_apply_to_users_who_may_not_read_them() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    register(&server, "web/a", "10.0.0.1:80");
    enable_auth(&server);
    let drain = || command(&server, "--user=root:root services drain --host 10.0.0.1");
    let drained = during_poll(&server, &as_ann("/services/web?wait"), drain);
    assert_eq!(json(&drained)["instances"], json!([]));
    assert_eq!(send(&server, &as_ann("/services/web?wait&since=2")).body, drained.body);
    let (is_success, output) = try_command(&server, "--user=ann:ann services web");
    assert!(!is_success && output.contains("permission on /services/_drained/"), "{output}");
    assert!(!try_command(&server, "--user=ann:ann services resume --host 10.0.0.1").0);
    assert_eq!(send(&server, &Request::new("PUT", "/kv/services/_drained/hosts/h")).status(), 401);
}
