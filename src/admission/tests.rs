//! Tests of the bootstrap decision. Member 1 is the one without data.

use super::*;

fn member(id: u64) -> Member {
    let (name, peer_urls) = (format!("m{id}"), vec![url(id)]);
    Member { id: MemberId(id), name, peer_urls, ..Member::default() }
}

fn members(ids: &[u64]) -> Vec<Member> {
    ids.iter().copied().map(member).collect()
}

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

fn applicant(size: u64, is_new: bool) -> Admission {
    let initial = (1..=size).map(member).collect();
    Admission::new(Applicant { own: member(1), initial, is_new, accepts_quorum: false })
}

/// Returns the view of a founder that has heard from no peer.
fn view(admission: &Admission, reporter: u64) -> ClusterView {
    ClusterView {
        cluster: admission.new_cluster_id(),
        reporter: Some(MemberId(reporter)),
        applied: Some(Index(1)),
        members: admission.applicant.initial.clone(),
        ..ClusterView::default()
    }
}

fn report(admission: &mut Admission, from: u64, change: impl FnOnce(&mut ClusterView)) {
    let mut view = view(admission, from);
    change(&mut view);
    admission.record(&url(from), PeerReport::Running(view));
}

fn report_empty(admission: &mut Admission, from: u64) {
    admission.record(&url(from), admission.own_report());
}

fn decide(admission: &Admission) -> Result<Decision, AdmissionError> {
    admission.decide(&|a, b| a == b)
}

#[track_caller]
fn assert_waits_for(admission: &Admission, ids: &[u64]) {
    assert_eq!(decide(admission), Ok(Decision::Wait(members(ids))));
}

#[track_caller]
fn assert_has_lost_data(admission: &Admission) {
    let (id, name) = (MemberId(1), "m1".to_owned());
    assert_eq!(decide(admission), Err(AdmissionError::AlreadyBootstrapped { id, name }));
}

#[test]
fn single_member_needs_no_report() {
    assert_eq!(decide(&applicant(1, true)), Ok(Decision::Found));
    assert_eq!(decide(&applicant(1, false)), Err(AdmissionError::NoOtherMember));
}

#[test]
fn new_cluster_needs_all_founders() {
    let mut admission = applicant(3, true);
    assert_waits_for(&admission, &[2, 3]);
    report_empty(&mut admission, 2);
    assert_waits_for(&admission, &[3]);
    admission.record(&url(3), PeerReport::Empty { cluster: Some(ClusterId(5)) });
    assert_waits_for(&admission, &[3]);
    report(&mut admission, 3, |_| {});
    assert_eq!(decide(&admission), Ok(Decision::Found));
}

/// The leader is down, and the other voters have not applied the entry that publishes member 1.
#[test]
fn stale_voters_do_not_admit_a_wiped_member() {
    for is_new in [true, false] {
        let mut admission = applicant(5, is_new);
        for stale in [2, 3, 4] {
            report(&mut admission, stale, |view| view.is_linearizable = true);
        }
        assert_waits_for(&admission, &[5]);
        report(&mut admission, 5, |view| _ = view.connected.insert(MemberId(1)));
        assert_has_lost_data(&admission);
    }
}

#[test]
fn published_member_is_rejected_by_one_report() {
    for is_new in [true, false] {
        let mut admission = applicant(3, is_new);
        report(&mut admission, 2, |view| view.members[0].client_urls = vec![url(1)]);
        assert_has_lost_data(&admission);
        report_empty(&mut admission, 2);
        assert_has_lost_data(&admission);
    }
}

#[test]
fn wiped_or_replaced_voter_is_no_witness() {
    let mut admission = applicant(3, true);
    report(&mut admission, 2, |view| _ = view.connected.insert(MemberId(3)));
    report_empty(&mut admission, 3);
    assert_waits_for(&admission, &[3]);
    report(&mut admission, 3, |view| (view.reporter, view.members) = (Some(MemberId(9)), vec![]));
    assert_waits_for(&admission, &[3]);
}

#[test]
fn voters_added_since_the_configuration_are_asked() {
    let mut admission = applicant(3, true);
    report(&mut admission, 2, |_| {});
    report(&mut admission, 3, |view| {
        view.applied = Some(Index(9));
        view.members.push(member(4));
    });
    assert_waits_for(&admission, &[4]);
    assert_eq!(admission.peer_urls(), [2, 3, 4].map(url).into());
}

#[test]
fn no_cluster_is_founded_next_to_a_restored_one() {
    let mut admission = applicant(3, true);
    let cluster = ClusterId(5);
    report(&mut admission, 2, |view| (view.cluster, view.members) = (cluster, members(&[2])));
    report_empty(&mut admission, 3);
    assert_eq!(decide(&admission), Err(AdmissionError::NotAMember { url: url(2), cluster }));
}

#[test]
fn replaced_member_joins_with_unchanged_configuration() {
    for is_new in [true, false] {
        let mut admission = applicant(3, is_new);
        report(&mut admission, 2, |view| view.members[0].client_urls = vec![url(1)]);
        report(&mut admission, 3, |view| {
            (view.applied, view.members[0].id) = (Some(Index(9)), MemberId(7));
        });
        let cluster = admission.new_cluster_id();
        assert_eq!(decide(&admission), Ok(Decision::Join { own: MemberId(7), cluster }));
    }
}

#[test]
fn learner_joins_after_one_linearizable_report() {
    let mut admission = applicant(3, false);
    report(&mut admission, 2, |view| view.members[0].learner = true);
    assert_waits_for(&admission, &[3]); // it may have been promoted since
    report(&mut admission, 2, |view| {
        (view.members[0].learner, view.is_linearizable) = (true, true);
    });
    assert!(matches!(decide(&admission), Ok(Decision::Join { own: MemberId(1), .. })));
}

#[test]
fn mismatch_is_an_error_only_in_a_current_view() {
    let mut admission = applicant(3, false);
    report(&mut admission, 2, |view| view.members = members(&[2, 3]));
    assert_waits_for(&admission, &[3]);
    report(&mut admission, 3, |view| view.members = members(&[2, 3]));
    assert_eq!(decide(&admission), Err(AdmissionError::MemberCount { configured: 3, actual: 2 }));
}

#[test]
fn quorum_is_enough_on_request() {
    let mut admission = applicant(3, true);
    admission.applicant.accepts_quorum = true;
    assert_waits_for(&admission, &[2, 3]);
    report_empty(&mut admission, 2);
    assert_eq!(decide(&admission), Ok(Decision::Found));
    report(&mut admission, 2, |view| _ = view.connected.insert(MemberId(1)));
    assert_has_lost_data(&admission);
}

#[test]
fn tls_failure_excuses_a_founder_only_while_a_quorum_has_no_log() {
    let mut admission = applicant(3, true);
    admission.record_tls_failure(&url(3));
    assert_waits_for(&admission, &[2, 3]);
    report_empty(&mut admission, 2);
    assert_eq!(decide(&admission), Ok(Decision::Found));
    report(&mut admission, 2, |view| view.applied = Some(Index(2)));
    assert_waits_for(&admission, &[3]);

    let mut rejected = applicant(3, true);
    rejected.record_tls_failure(&url(2));
    rejected.record_tls_failure(&url(3));
    assert_waits_for(&rejected, &[2, 3]);
}
