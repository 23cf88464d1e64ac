//! Turns a name with several addresses, such as that of a headless service, into one endpoint for each.
//!
//! A frozen member still accepts connections, so trying the addresses in order would never get past it.

use std::{net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use callboard_common::dial;
use tokio::{task::JoinHandle, time::sleep};

use super::{Gateway, check::GatewayCheck};
use crate::{
    proxy::{check::monitor, endpoint::Endpoint, health::Health},
    tls::{Destination, Dialer},
};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// Checks `named`, or the endpoints that replace it in the gateway's list. Never returns.
pub async fn follow(gateway: Rc<Gateway>, named: Arc<Endpoint>, dialer: Arc<Dialer>) {
    let start = |endpoint: Arc<Endpoint>| -> (Arc<Endpoint>, JoinHandle<()>) {
        let (gateway, checked) = (Rc::clone(&gateway), Arc::clone(&endpoint));
        let memory = Arc::clone(&gateway.memory);
        let mut check = GatewayCheck::new(Arc::clone(&endpoint), Arc::clone(&dialer), memory);
        let task = actix::spawn(async move {
            monitor(&gateway.endpoints, &checked, async || check.run().await).await;
        });
        (endpoint, task)
    };
    let mut checks = vec![start(Arc::clone(&named))];
    loop {
        if let Ok(resolution) = dial::resolve(&named.destination.host).await {
            let wanted = destinations(&named.destination, &resolution.addresses);
            let mut list = gateway.endpoints.all().to_vec();
            let is_wanted = |endpoint: &Endpoint| wanted.contains(&endpoint.destination);
            list.retain(|it| is_wanted(it) || !checks.iter().any(|(own, _)| Arc::ptr_eq(own, it)));
            // The clients of an address that is gone stay, for as long as it passes its checks.
            for (_, task) in
                checks.extract_if(.., |(it, _)| !is_wanted(it) && !it.has_connections())
            {
                task.abort();
            }
            for destination in &wanted {
                if !checks.iter().any(|(it, _)| it.destination == *destination) {
                    let (name, priority) = (destination.authority(), named.priority);
                    let mut new = Endpoint::new(name, destination.clone(), priority, Health::Ready);
                    new.host.clone_from(&named.host);
                    checks.push(start(Arc::new(new)));
                }
            }
            for (endpoint, _) in checks.iter().filter(|(it, _)| is_wanted(it)) {
                if !list.iter().any(|it| Arc::ptr_eq(it, endpoint)) {
                    list.push(Arc::clone(endpoint));
                }
            }
            gateway.endpoints.replace(list);
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}

/// Returns the servers behind a name. One address of each family, as for `localhost`, is one server.
fn destinations(named: &Destination, addresses: &[SocketAddr]) -> Vec<Destination> {
    let ipv4_count = addresses.iter().filter(|it| it.is_ipv4()).count();
    if ipv4_count <= 1 && addresses.len() - ipv4_count <= 1 {
        return vec![named.clone()];
    }
    let host = |address: &SocketAddr| match address {
        SocketAddr::V6(v6) if v6.scope_id() != 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
        _ => address.ip().to_string(),
    };
    addresses.iter().map(|address| Destination { host: host(address), ..*named }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_several_servers_if_it_has_several_addresses_of_one_family() {
        let named = Destination { is_secure: false, host: "db".to_owned(), port: 1 };
        for (addresses, expected) in [
            ("10.0.0.1:0", "db"),
            ("10.0.0.1:0 [::1]:0", "db"),
            ("10.0.0.1:0 10.0.0.2:0 [::1]:0", "10.0.0.1 10.0.0.2 ::1"),
            ("[fe80::1%2]:0 [fe80::2%2]:0", "fe80::1%2 fe80::2%2"),
        ] {
            let addresses: Vec<_> = addresses.split(' ').map(|it| it.parse().unwrap()).collect();
            let hosts = destinations(&named, &addresses).into_iter().map(|it| it.host);
            assert_eq!(hosts.collect::<Vec<_>>().join(" "), expected);
        }
    }
}
