//! Security checks: certificates, authentication and TLS.

use std::{collections::BTreeMap, net::IpAddr};

use super::{Problem, Severity, count, launcher::Launcher, names, uptime};
use crate::{
    cluster::{Certificate, ClusterState, MemberState, format_time, host_of},
    metric_names,
    tls::Holder,
};

/// How many days before its expiry a member's certificate or a CA makes the cluster unhealthy.
/// Warnings begin earlier, when a scheduled renewal may still be ahead.
const HEALTHY_DAYS_MIN: f64 = 14.0;

/// Certificates must be renewed before they expire.
pub fn certificates(state: &ClusterState) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    for certificate in state.certificates.iter().filter(|it| state.time > it.warn_after) {
        let is_from_setup = certificate.is_from_setup.unwrap_or_else(|| state.is_from_setup());
        let problem = expiring(state, certificate, is_from_setup);
        // One `setup` command renews many certificates, so it is shown for the earliest.
        if !is_from_setup || problems.iter().all(|other| other.steps != problem.steps) {
            problems.push(problem);
        }
    }
    problems
}

fn expiring(state: &ClusterState, certificate: &Certificate, is_from_setup: bool) -> Problem {
    let Certificate { place, member, not_after, holder, .. } = certificate;
    let (days, time) = (certificate.days_left(state.time), format_time(*not_after));
    let (severity, message) = if days <= 0.0 {
        // An application's open connection still works, and its next may have a new certificate.
        let is_application = member.is_none() && !place.starts_with("--");
        let severity = if is_application { Severity::Warning } else { Severity::Error };
        (severity, format!("a certificate has expired: {place}, on {time}"))
    } else {
        let left = if days < 2.0 {
            count((days * 24.0) as usize, "hour")
        } else {
            count(days as usize, "day")
        };
        (Severity::Warning, format!("a certificate expires in {left}: {place}, on {time}"))
    };
    let (mut command, instructions) = holder.renewal(is_from_setup);
    if let Some(name) = member {
        let member = state.members.iter().find(|member| member.label() == *name);
        let host = member.and_then(|member| host_of(member.endpoint())).unwrap_or("ADDRESS");
        command = command.replace("NAME --host ADDRESS", &format!("{name} --host {host}"));
    }
    let remark = match holder {
        Holder::ClientCa | Holder::PeerCa => ". The CA expires, so a renewal does not help",
        Holder::Client(_) => ". Members report a certificate for 15 minutes after its last use",
        Holder::Member if is_from_setup || certificate.is_from_setup.is_some() => "",
        Holder::Member => {
            ". If that is the CA's date, see renew-certificates.md. For a cluster from `callboard \
             setup`, run `callboard setup apply` instead"
        }
    };
    // A client's certificate concerns only that client, even if it is the one running this check.
    let affects_health = !matches!(holder, Holder::Client(_)) && days < HEALTHY_DAYS_MIN;
    Problem { affects_health, ..Problem::new(severity, "certificate", message) }
        .because(format!("{instructions}{remark}"))
        .on([], command)
}

/// Members keep using their old certificates if the new files are invalid.
pub fn rejected_certificates(state: &ClusterState) -> Vec<Problem> {
    let failed = state.members.iter().filter_map(|member| {
        let has_failed = member.metrics.value(metric_names::TLS_LAST_RELOAD_FAILED)? > 0.0;
        (has_failed && uptime(state, member).is_some()).then(|| {
            let name = member.label();
            let message =
                format!("{name} rejected the new certificate files and still uses the old ones");
            Problem::new(Severity::Warning, "refused-certificate", message)
                .because("See its log for the reason")
                .log([member], "--grep certificate -n 5")
        })
    });
    failed.collect()
}

/// Members must accept each other's tokens. Clients that stay with one member are not affected.
pub fn token_keys(state: &ClusterState) -> Vec<Problem> {
    let mut groups: BTreeMap<&str, Vec<&MemberState>> = BTreeMap::new();
    for member in &state.members {
        if let Some(id) = member.metrics.info(metric_names::AUTH_TOKEN_KEY_INFO, "id") {
            groups.entry(id).or_default().push(member);
        }
    }
    if groups.len() < 2 {
        return Vec::new();
    }
    let described = groups.iter().map(|(id, members)| match *id {
        "none" => format!("no key on {}", names(members)),
        id => format!("{id} on {}", names(members)),
    });
    let described = described.collect::<Vec<_>>().join("; ");
    let message = format!("members have different JWT keys: {described}");
    let problem = Problem::new(Severity::Warning, "token-keys", message).because(
        "A token from one member is invalid on the others. Give all members the same sign-method \
         and key files in auth-token. A member reads them only at startup",
    );
    let problem = if state.is_from_setup() {
        problem.on([], "callboard setup restart  # on the workstation")
    } else {
        problem.on_each(groups.into_values().flatten(), |it| Launcher::of([it]).restart())
    };
    vec![Problem { affects_health: false, ..problem }]
}

/// Reports what clients can reach without credentials, or beyond what was granted.
pub fn authentication(state: &ClusterState) -> Vec<Problem> {
    let anonymous = public_without_authentication(state).into_iter().chain(guest_access(state));
    anonymous.chain(empty_key_permissions(state)).collect()
}

/// Data that a release before 0.4.0 has converted can have etcd's permissions with an empty key,
/// which grant nothing there.
fn empty_key_permissions(state: &ClusterState) -> impl Iterator<Item = Problem> {
    state.empty_key_permissions.iter().map(|(role, repair)| {
        let message = format!("the role {role} has a permission with an empty key");
        let problem = Problem::new(Severity::Error, "empty-key-permission", message).because(
            "It granted nothing in etcd, but covers all keys up to its range end here. Grant the \
             role the keys that it needs, and revoke this permission",
        );
        problem.client(repair)
    })
}

/// The `guest` role opens keys although authentication is enabled. This is only advice, because v2
/// applications may rely on it.
fn guest_access(state: &ClusterState) -> Option<Problem> {
    let is_allowed = |access: &&str| {
        let ranges = |member: &MemberState| {
            member.metrics.labelled(metric_names::AUTH_ANONYMOUS_RANGES, "access", access)
        };
        state.members.iter().any(|member| ranges(member) > Some(0.0))
    };
    let access: Vec<&str> = ["read", "write"].into_iter().filter(is_allowed).collect();
    if access.is_empty() {
        return None;
    }
    let mut message =
        format!("clients without credentials can {} keys through /v2/keys", access.join(" and "));
    if !state.guest_ranges.is_empty() {
        message = format!("{message}: {}", state.guest_ranges.join(", "));
    }
    let problem = Problem::new(Severity::Advice, "guest", message).because(
        "They have the permissions of the role guest. Unless that is intended, delete the role or \
         set enable-v2=false",
    );
    Some(problem.client("role get guest").client("role delete guest"))
}

/// On a public address, clients should have to authenticate as a user or with a certificate.
fn public_without_authentication(state: &ClusterState) -> Option<Problem> {
    let public = public_members(state);
    if public.is_empty() || state.is_auth_enabled != Some(false) || state.has_client_certificate {
        return None;
    }
    let address = public[0].endpoint();
    let message = format!("anyone who can reach {address} can read and change all keys");
    let problem = Problem::new(Severity::Warning, "authentication", message)
        .because("The address is public, and authentication is off")
        .client("user add root")
        .client("user grant-role root root");
    Some(problem.client("auth enable"))
}

/// On a public address, connections should use TLS.
pub fn plain_text(state: &ClusterState) -> Vec<Problem> {
    let public = public_members(state);
    let plain = |member: &&MemberState| !has_tls(state, member);
    let Some(member) =
        public.into_iter().find(plain).filter(|_| state.is_auth_enabled == Some(true))
    else {
        return Vec::new();
    };
    let message = format!("passwords are sent to {} without encryption", member.endpoint());
    let problem = Problem::new(Severity::Warning, "plain-text", message)
        .because("See \"Client TLS\" in security.md");
    vec![problem.on([], "callboard cert ca --dir clients")]
}

/// Without authentication, members should not accept cross-origin requests from every website.
///
/// This is only advice, because `*` is the default.
pub fn any_origin(state: &ClusterState) -> Vec<Problem> {
    let allows_any =
        |member: &&MemberState| member.metrics.value(metric_names::CORS_ANY_ORIGIN) == Some(1.0);
    let members: Vec<&MemberState> = state.members.iter().filter(allows_any).collect();
    if members.is_empty() || state.is_auth_enabled != Some(false) {
        return Vec::new();
    }
    let message = format!(
        "any website can read and change all keys through a browser that can reach {}",
        names(&members)
    );
    let problem = Problem::new(Severity::Advice, "cors", message).because(
        "The option cors is * and authentication is off. Set cors to none or to the origins that \
         need access, or enable authentication",
    );
    vec![problem.setting(members, "cors", "none")]
}

fn has_tls(state: &ClusterState, member: &MemberState) -> bool {
    let name = Some(member.label());
    member.endpoint().starts_with("https://")
        || state.certificates.iter().any(|certificate| certificate.member == name)
}

/// Returns the members with publicly routable addresses.
fn public_members(state: &ClusterState) -> Vec<&MemberState> {
    let is_public = |member: &&MemberState| member.ip.is_some_and(is_public_address);
    state.members.iter().filter(|member| member.is_up()).filter(is_public).collect()
}

fn is_public_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            let is_shared = first == 100 && (64..128).contains(&second);
            !(address.is_private()
                || address.is_loopback()
                || address.is_link_local()
                || address.is_unspecified()
                || is_shared)
        }
        IpAddr::V6(address) => {
            !(address.is_loopback()
                || address.is_unique_local()
                || address.is_unicast_link_local()
                || address.is_unspecified())
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::diagnostics::{
        Severity, find,
        tests::{changed, cluster, described, recorded},
    };

    #[test]
    fn a_permission_with_an_empty_key_is_an_error() {
        let mut state = cluster(&[""]);
        let repair = "role revoke-permission old '' --from-key";
        state.empty_key_permissions = vec![("old".to_owned(), repair.to_owned())];
        let expected =
            format!("error: the role old has a permission with an empty key; callboard {repair}");
        assert_eq!(described(&state), [expected]);
    }

    #[test]
    fn different_token_keys_are_named() {
        let key = |id| format!("callboard_auth_token_key_info{{id=\"{id}\"}} 1");
        for (ids, expected) in [
            (["a", "a", "a"], ""),
            (["a", "b", "a"], "a on n1 and n3; b on n2"),
            (["a", "none", "none"], "a on n1; no key on n2 and n3"),
        ] {
            let mut state = cluster(&[]);
            for (index, member) in state.members.iter_mut().enumerate() {
                member.metrics = changed(&recorded(index), &[&key(ids[index])]);
            }
            let problems = find(&state);
            let found = problems.first().and_then(|it| it.message.split_once(": "));
            assert_eq!(found.map_or("", |(_, keys)| keys), expected);
            assert!(
                problems.iter().all(|it| it.severity == Severity::Warning && !it.affects_health)
            );
        }
    }

    #[test]
    fn the_ranges_of_the_guest_role_are_named() {
        let mut state = cluster(&[r#"callboard_auth_anonymous_ranges{access="read"} 1"#]);
        state.guest_ranges = vec!["/app/* (read)".to_owned()];
        assert_eq!(
            described(&state),
            ["advice: clients without credentials can read keys through /v2/keys: /app/* (read); \
              callboard role get guest; callboard role delete guest"]
        );
    }
}
