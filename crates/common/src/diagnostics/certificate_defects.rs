//! Reports members whose certificates the other side of a connection will reject.

use super::{Problem, Severity};
use crate::{
    cluster::{ClusterState, MemberState, Role},
    metric_names,
    tls::{CertificateDefect, Holder},
};

/// Open connections hide a bad renewal, and a restart ends them.
pub fn check(state: &ClusterState) -> Vec<Problem> {
    let problems = state.members.iter().flat_map(|member| {
        let mut found = harmful_defects(state, member);
        // A member often has one certificate for several uses. Its peers' view comes first.
        found.sort_by_key(|(of, _)| *of == "client");
        found.dedup_by_key(|(_, defect)| *defect);
        // The check of the expiry reports that.
        found.retain(|(_, defect)| *defect != CertificateDefect::Expired);
        found.into_iter().map(move |(of, defect)| problem(member, of, defect))
    });
    problems.collect()
}

/// Whether a member's certificate explains why it lacks connections to its peers.
pub fn explains_isolation(state: &ClusterState, member: &MemberState) -> bool {
    harmful_defects(state, member).iter().any(|(of, _)| *of != "client")
}

/// Returns the uses of a member's certificates that have a defect. The other side may have other
/// CAs, so a defect counts only if it is new, or if the member lacks a connection.
fn harmful_defects<'a>(
    state: &ClusterState,
    member: &'a MemberState,
) -> Vec<(&'a str, CertificateDefect)> {
    let metrics = &member.metrics;
    let uses = metrics.by_labels(metric_names::TLS_CERTIFICATE_UNTRUSTED, ["of"]);
    let defects = uses.filter_map(|([of], untrusted)| {
        let mut reasons = metrics.by_labels(metric_names::TLS_CERTIFICATE_DEFECT, ["of", "reason"]);
        let reason = reasons.find(|([other, _], _)| *other == of);
        let defect = reason.map(|([_, reason], _)| CertificateDefect::from_name(reason));
        if untrusted > 0.0 {
            return Some((of, defect.unwrap_or(CertificateDefect::Invalid)));
        }
        Some((of, defect.filter(|_| of != "client" && lacks_connection(state, member))?))
    });
    defects.collect()
}

/// Whether a member with peer TLS has no leader, or lacks a direct connection to a running peer.
fn lacks_connection(state: &ClusterState, member: &MemberState) -> bool {
    let is_cut =
        |from: &MemberState, to| from.is_connected_to(to) == Some(false) || from.is_reversed_to(to);
    let mut others = state.members.iter().filter(|other| other.id != member.id && other.is_up());
    member.peer_urls.iter().any(|url| url.starts_with("https://"))
        && ((member.role == Role::NoLeader && state.votes().0 > state.votes().1 / 2)
            || others.any(|other| is_cut(member, other) || is_cut(other, member)))
}

fn problem(member: &MemberState, of: &str, defect: CertificateDefect) -> Problem {
    use CertificateDefect::{
        Algorithm, Expired, Invalid, KeyUsage, NotYetValid, Signature, UnknownIssuer,
    };
    let (fault, remedy) = match defect {
        KeyUsage if of == "client" => {
            ("lacks the extended key usage serverAuth", "Issue one with that usage")
        }
        KeyUsage => (
            if of == "peer" {
                "lacks the extended key usage serverAuth"
            } else {
                "lacks the extended key usage clientAuth"
            },
            "Issue one with both serverAuth and clientAuth",
        ),
        UnknownIssuer => (
            "is from a CA that the member does not trust",
            "Replace it, or trust its CA everywhere",
        ),
        Signature => (
            "is from another CA with the name of a trusted one",
            "Replace it, or trust its CA everywhere",
        ),
        Algorithm => (
            "has an unsupported signature algorithm",
            "Issue one that is signed with SHA-256 or stronger",
        ),
        NotYetValid => ("is not valid yet", "Check the clocks of the member and of the CA"),
        Expired | Invalid => ("is not valid", "The log has the reason. Replace it"),
    };
    // Only on the client port can the two sides have separate CAs.
    let restart = if of == "client" && matches!(defect, UnknownIssuer | Signature) {
        "If the clients' certificates have a separate CA on purpose, restart the member instead"
    } else {
        "The member reloads its files by itself, and a restart does not help"
    };
    let kind = if of == "client" { "server" } else { "peer" };
    let message = format!("the {kind} certificate of {} {fault}", member.label());
    let (renewal, _) = Holder::Member.renewal(member.is_from_setup());
    let problem = Problem::new(Severity::Warning, "untrusted-certificate", message)
        .because(format!("New connections may fail. {remedy}. {restart}"))
        .log([member], "--grep certificate -n 5");
    if defect == NotYetValid {
        problem.on([member], "timedatectl")
    } else {
        problem.on([], renewal)
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        cluster::Role,
        diagnostics::{find, tests::cluster},
    };

    /// Returns the problems of a cluster in which n2 has a defect.
    fn problems(of: &str, reason: &str, is_new: bool, has_leader: bool) -> String {
        let mut state = cluster(&[
            &format!("callboard_tls_certificate_untrusted{{of=\"{of}\"}} {}", u8::from(is_new)),
            &format!("callboard_tls_certificate_defect{{of=\"{of}\",reason=\"{reason}\"}} 1"),
        ]);
        for member in &mut state.members {
            member.peer_urls[0] = member.peer_urls[0].replace("http:", "https:");
            member.role = if has_leader { member.role } else { Role::NoLeader };
        }
        format!("{:?}", find(&state))
    }

    #[test]
    fn the_defect_is_named_and_a_restart_is_offered_only_for_a_separate_client_ca() {
        for (of, reason, fault, helps) in [
            ("peer-calls", "key_usage", "usage clientAuth", false),
            ("peer", "key_usage", "usage serverAuth", false),
            ("client", "key_usage", "usage serverAuth", false),
            ("peer", "unknown_issuer", "does not trust", false),
            ("client", "unknown_issuer", "does not trust", true),
            ("client", "not_yet_valid", "not valid yet", false),
            ("peer", "later", "is not valid", false),
        ] {
            let text = problems(of, reason, true, true);
            assert!(text.contains(fault), "{text}");
            assert_eq!(text.contains("restart the member"), helps, "{text}");
        }
    }

    #[test]
    fn a_defect_from_before_the_start_counts_only_without_connections() {
        assert_eq!(problems("peer-calls", "key_usage", false, true), "[]");
        let text = problems("peer-calls", "key_usage", false, false);
        assert!(text.contains("clientAuth") && !text.contains("curl"), "{text}");
        assert!(!problems("client", "unknown_issuer", false, false).contains("certificate of"));
    }
}
