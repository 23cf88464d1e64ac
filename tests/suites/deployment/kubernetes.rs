//! A real kube-apiserver on top of the members, if `KUBE_APISERVER` names its binary.

use std::{
    env,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use test_support::{
    clock::now,
    http::{Client, Request},
};

use crate::{
    members::{ROOT_TLS, get_json, send},
    sandbox::{CLIENT_IP, Daemon},
    timeline::{ensure, expect, expect_progress, observe, repeat},
};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The names of the objects whose creation was acknowledged.
static CREATED: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn client() -> Client {
    Client::new(SocketAddr::new(CLIENT_IP.parse().unwrap(), 6443)).tls(Arc::clone(&ROOT_TLS))
}

/// Starts the API server, and a client that creates an object every second.
pub fn start() -> Option<Daemon> {
    let script = format!(
        "own=clients/member-kubernetes
        exec {} --etcd-servers=$ETCDCTL_ENDPOINTS --etcd-cafile=$ETCDCTL_CACERT \
            --etcd-certfile=$ETCDCTL_CERT --etcd-keyfile=$ETCDCTL_KEY \
            --advertise-address={CLIENT_IP} --service-cluster-ip-range=10.1.0.0/24 \
            --tls-cert-file=$own.crt --tls-private-key-file=$own.key \
            --client-ca-file=$ETCDCTL_CACERT --service-account-issuer=test \
            --service-account-key-file=$own.crt --service-account-signing-key-file=$own.key",
        env::var("KUBE_APISERVER").ok()?
    );
    let daemon = Daemon::start("kube-apiserver", &script);
    let (mut client, mut count) = (client(), 0);
    repeat(Duration::from_secs(1), move || {
        count += 1;
        let request = Request::new("POST", CONFIG_MAPS)
            .header("Content-Type", "application/json")
            .body(format!(r#"{{"metadata":{{"name":"map{count}"}}}}"#));
        let (sent, result) = (now(), send(&mut client, &request, &[]));
        observe("kubernetes", sent, &result);
        CREATED.lock().unwrap().extend(result.map(|_| format!("map{count}")));
    });
    Some(daemon)
}

/// Checks that the API server writes again, and that its cache, which a watch feeds, is complete.
pub fn check() {
    expect_progress(&["kubernetes"]);
    let created = CREATED.lock().unwrap().clone();
    expect("Kubernetes has every acknowledged object", || {
        let list = get_json(&mut client(), &format!("{CONFIG_MAPS}?resourceVersion=0"))?;
        let items = list["items"].as_array().unwrap().iter();
        let names: Vec<_> = items.map(|it| it["metadata"]["name"].as_str().unwrap()).collect();
        let missing: Vec<_> = created.iter().filter(|name| !names.contains(&&***name)).collect();
        ensure(missing.is_empty(), format!("{missing:?}"))
    });
}
