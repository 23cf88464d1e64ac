//! Finds the endpoints of a cluster by DNS records.

use callboard_common::dns::{lookup_srv, srv_targets, system_resolver};

/// Returns the URLs that the DNS records of `domain` name, those with TLS first. `name` is a suffix of the service name.
/// The error is the cause.
pub async fn client_endpoints(
    domain: &str,
    name: Option<&str>,
    with_insecure: bool,
) -> Result<Vec<String>, String> {
    let suffix = name.filter(|name| !name.is_empty()).map(|name| format!("-{name}"));
    let suffix = suffix.unwrap_or_default();
    let resolver = system_resolver().map_err(|error| error.to_string())?;
    let (mut endpoints, mut cause) = (Vec::new(), "no records".to_owned());
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        if scheme == "http" && !with_insecure {
            continue;
        }
        match lookup_srv(&resolver, &format!("_{service}{suffix}._tcp.{domain}")).await {
            Ok(lookup) => endpoints.extend(srv_targets(lookup.answers()).map(|target| {
                format!("{scheme}://{}:{}", target.host.trim_end_matches('.'), target.port)
            })),
            Err(error) => cause = error.to_string(),
        }
    }
    if endpoints.is_empty() { Err(cause) } else { Ok(endpoints) }
}
