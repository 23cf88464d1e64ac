//! Checks of service discovery: keys that are not instances, a DNS server without permissions, and
//! services that are too large for common resolvers.

use std::fmt::Write as _;

use super::{Problem, Severity, count, names};
use crate::{
    cluster::{ClusterState, MemberState},
    metric_names,
};

/// The maximum number of skipped keys that the problem names.
const KEYS_SHOWN_MAX: usize = 10;

/// The number of A records that fit into a DNS response without EDNS, for a short name.
const ADDRESSES_PER_DATAGRAM: f64 = 29.0;

/// Returns the highest number of skipped keys that a member reports in its metrics.
fn skipped_key_count(state: &ClusterState) -> usize {
    let counts = state
        .members
        .iter()
        .filter_map(|member| member.metrics.value(metric_names::SERVICES_SKIPPED_KEYS));
    counts.fold(0.0, f64::max) as usize
}

/// Keys under the services prefix are not valid instances. This is only advice, because a cluster
/// may use the prefix for something else.
pub fn skipped_keys(state: &ClusterState) -> Vec<Problem> {
    let total = skipped_key_count(state).max(state.skipped_services.len());
    if total == 0 {
        return Vec::new();
    }
    let shown = &state.skipped_services[..state.skipped_services.len().min(KEYS_SHOWN_MAX)];
    let mut explanation = String::new();
    for skipped in shown {
        _ = write!(
            explanation,
            "{:?}: {}. ",
            skipped.key,
            skipped.error.replace(char::is_control, " ")
        );
    }
    if shown.len() < total {
        explanation.push_str("GET /services names the skipped keys that the user may read. ");
    }
    explanation.push_str(
        "Correct or delete each key. If the prefix holds other data, change services-prefix",
    );
    let message = format!(
        "service discovery skips {} under the services prefix",
        count(total, "invalid key")
    );
    let problem = Problem::new(Severity::Advice, "invalid-instances", message).because(explanation);
    // Other keys could not be pasted into a shell safely.
    let is_plain = |key: &str| {
        !key.starts_with('-')
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.:".contains(&byte))
    };
    vec![match shown.iter().find(|skipped| is_plain(&skipped.key)) {
        Some(skipped) => problem.client(format!("get {}", skipped.key)),
        None => problem,
    }]
}

/// Authentication is enabled, and DNS has no user that may read any service.
pub fn dns_user(state: &ClusterState) -> Vec<Problem> {
    let is_refusing = |member: &&MemberState| {
        member.metrics.value(metric_names::DNS_AUTHORIZED).is_some_and(|value| value < 1.0)
    };
    let members: Vec<&MemberState> = state.members.iter().filter(is_refusing).collect();
    if members.is_empty() {
        return Vec::new();
    }
    let message = format!("DNS on {} refuses all queries", names(&members));
    let problem = Problem::new(Severity::Error, "dns-user", message)
        .because("Authentication is enabled, and dns-user is not set, does not exist, or may not read anything under the services prefix. These commands assume the default prefix")
        .client("user add dns --no-password")
        .client("role add dns")
        .client("role grant-permission dns read /services/ --prefix")
        .client("user grant-role dns dns");
    vec![problem.setting(members, "dns-user", "dns")]
}

/// A service has more addresses than some resolvers accept, and DNS returns all of them.
pub fn dns_address_limit(state: &ClusterState) -> Vec<Problem> {
    let largest = |member: &MemberState| {
        member.metrics.value(metric_names::SERVICES_LARGEST_SERVICE_INSTANCES).unwrap_or(0.0)
    };
    let is_unlimited = |member: &&MemberState| {
        largest(member) > ADDRESSES_PER_DATAGRAM
            && member
                .metrics
                .value(metric_names::DNS_ADDRESS_LIMIT)
                .is_some_and(|limit| limit < 1.0)
    };
    let members: Vec<&MemberState> = state.members.iter().filter(is_unlimited).collect();
    let Some(first) = members.first() else { return Vec::new() };
    let (instances, names) = (largest(first), names(&members));
    let message =
        format!("a service has {instances} instances, and DNS on {names} returns all addresses");
    let problem = Problem::new(Severity::Advice, "dns-address-limit", message)
        .because("Behind a forwarder, musl before 1.2.4 cannot resolve a name with 30 or more addresses, and BIND rejects more than 100. With dns-address-limit, each response has a random subset")
        .client("services");
    vec![problem.setting(members, "dns-address-limit", 16)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::Metrics, services::SkippedKey};

    fn cluster(metrics: &str, keys: &[&str]) -> ClusterState {
        let member = MemberState {
            name: "n1".into(),
            metrics: Metrics::parse(metrics),
            ..MemberState::default()
        };
        let skipped =
            keys.iter().map(|&key| SkippedKey { key: key.into(), error: "no port".into() });
        ClusterState {
            members: vec![member],
            skipped_services: skipped.collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn skipped_keys_are_named_as_text() {
        assert_eq!(skipped_keys(&cluster("callboard_services_skipped_keys 0", &[])), []);
        let state = cluster("callboard_services_skipped_keys 3", &["/s/$(a)\u{1b}", "/s/web/1"]);
        let problem = skipped_keys(&state).remove(0);
        assert!(problem.message.contains("3 invalid keys"), "{problem:?}");
        assert!(
            problem
                .explanation
                .starts_with(r#""/s/$(a)\u{1b}": no port. "/s/web/1": no port. GET"#)
        );
        assert_eq!(problem.steps[0].command, "callboard get /s/web/1");
    }

    #[test]
    fn a_large_service_needs_an_address_limit_only_with_dns() {
        for (instances, limit, problems) in [(29, "0", 0), (30, "0", 1), (30, "16", 0), (30, "", 0)]
        {
            let mut metrics = format!("callboard_services_largest_service_instances {instances}\n");
            if !limit.is_empty() {
                metrics = format!("{metrics}callboard_dns_address_limit {limit}\n");
            }
            assert_eq!(dns_address_limit(&cluster(&metrics, &[])).len(), problems, "{metrics}");
        }
    }

    #[test]
    fn dns_without_permissions_is_an_error() {
        assert_eq!(dns_user(&cluster("", &[])), []);
        assert_eq!(dns_user(&cluster("callboard_dns_authorized 1", &[])), []);
        assert_eq!(
            dns_user(&cluster("callboard_dns_authorized 0", &[]))[0].severity,
            Severity::Error
        );
    }
}
