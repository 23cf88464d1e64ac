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

fn applicant(size: u64, is_new: bool) -> Eligibility {
    let initial = (1..=size).map(member).collect();
    Eligibility::new(Applicant {
        own: member(1),
        initial,
        is_new,
        policy: EligibilityPolicy::FoundingQuorum,
    })
}

/// Returns the view of a founder that has entries, but has heard from no peer.
fn view(eligibility: &Eligibility, reporter: u64) -> ClusterView {
    ClusterView {
        cluster: eligibility.new_cluster_id(),
        reporter: Some(MemberId(reporter)),
        applied: Some(Index(2)),
        members: eligibility.applicant.initial.clone(),
        ..ClusterView::default()
    }
}

fn report(eligibility: &mut Eligibility, from: u64, change: impl FnOnce(&mut ClusterView)) {
    let mut view = view(eligibility, from);
    change(&mut view);
    eligibility.record(&url(from), PeerReport::Running(view));
}

fn report_empty(eligibility: &mut Eligibility, from: u64) {
    eligibility.record(&url(from), eligibility.own_report());
}

fn decide(eligibility: &mut Eligibility) -> Result<Decision, EligibilityError> {
    decide_at(eligibility, 0)
}

fn decide_at(eligibility: &mut Eligibility, seconds: u64) -> Result<Decision, EligibilityError> {
    eligibility.decide(Duration::from_secs(seconds), &|a, b| a == b)
}

#[track_caller]
fn assert_waits_for(eligibility: &mut Eligibility, ids: &[u64]) {
    assert_eq!(decide(eligibility), Ok(Decision::Wait(Awaited::Confirmation, members(ids))));
}

fn wait(awaited: Awaited, ids: &[u64]) -> Decision {
    Decision::Wait(awaited, members(ids))
}

#[track_caller]
fn assert_has_lost_data(eligibility: &mut Eligibility) {
    let (id, name) = (MemberId(1), "m1".to_owned());
    assert_eq!(decide(eligibility), Err(EligibilityError::AlreadyBootstrapped { id, name }));
}

#[test]
fn single_member_needs_no_report() {
    assert_eq!(decide(&mut applicant(1, true)), Ok(Decision::Found));
    assert_eq!(decide(&mut applicant(1, false)), Err(EligibilityError::NoOtherMember));
}

#[test]
fn all_founders_start_immediately_and_a_quorum_after_a_delay() {
    for policy in [EligibilityPolicy::FoundingQuorum, EligibilityPolicy::AllFounders] {
        let is_quorum = policy == EligibilityPolicy::FoundingQuorum;
        let awaited = if is_quorum { Awaited::Quorum } else { Awaited::AllFounders };
        let mut eligibility = applicant(3, true);
        eligibility.applicant.policy = policy;
        assert_eq!(decide(&mut eligibility), Ok(wait(awaited, &[2, 3])));
        report_empty(&mut eligibility, 2);
        eligibility.record(&url(3), PeerReport::Empty { cluster: Some(ClusterId(5)) });
        assert_eq!(decide_at(&mut eligibility, 10), Ok(wait(awaited, &[3])));
        assert_eq!(decide_at(&mut eligibility, 12), Ok(wait(awaited, &[3])));
        // The other founder may be the first to decide.
        report(&mut eligibility, 2, |view| view.applied = Some(Index(1)));
        assert_eq!(decide_at(&mut eligibility, 13) == Ok(Decision::Found), is_quorum);
        report_empty(&mut eligibility, 3);
        assert_eq!(decide(&mut eligibility), Ok(Decision::Found));
    }
}

#[test]
fn any_sign_of_data_forbids_founding() {
    type Sign = fn(&mut Eligibility);
    let signs: [Sign; 5] = [
        |eligibility| eligibility.record_busy(&url(4)),
        |eligibility| report(eligibility, 4, |_| {}),
        |eligibility| report(eligibility, 4, |view| view.members.clear()),
        |eligibility| report(eligibility, 4, |it| (it.applied, it.cluster) = (None, ClusterId(5))),
        |eligibility| {
            let connected = [2, 5].map(MemberId).into();
            report(eligibility, 4, |view| {
                (view.applied, view.connected) = (Some(Index(1)), connected);
            });
        },
    ];
    for (number, sign) in signs.into_iter().enumerate() {
        let mut eligibility = applicant(5, true);
        (2..=3).for_each(|id| report_empty(&mut eligibility, id));
        _ = decide(&mut eligibility);
        sign(&mut eligibility);
        assert!(matches!(decide_at(&mut eligibility, 60), Ok(Decision::Wait(..))), "sign {number}");
        report_empty(&mut eligibility, 4);
        assert_eq!(decide_at(&mut eligibility, 61), Ok(wait(Awaited::Quorum, &[5])));
        assert_eq!(decide_at(&mut eligibility, 64), Ok(Decision::Found));
    }
}

#[test]
fn members_that_expect_a_cluster_are_no_founding_quorum() {
    let mut eligibility = applicant(3, true);
    eligibility.record(&url(2), PeerReport::Empty { cluster: None });
    for seconds in [0, 60] {
        assert_eq!(decide_at(&mut eligibility, seconds), Ok(wait(Awaited::Quorum, &[3])));
    }
    let mut joiner = applicant(3, false);
    (2..=3).for_each(|id| report_empty(&mut joiner, id));
    assert_eq!(decide(&mut joiner), Ok(wait(Awaited::Cluster, &[2, 3])));
}

#[test]
fn half_of_the_voters_admit_a_member_that_has_never_started() {
    for (size, needed) in [(2, 1), (3, 2), (4, 2), (5, 3), (6, 3)] {
        let mut eligibility = applicant(size, true);
        for id in 2..=needed + 1 {
            assert!(matches!(decide(&mut eligibility), Ok(Decision::Wait(..))), "{id} of {size}");
            report(&mut eligibility, id, |view| view.is_settled = true);
        }
        assert_eq!(decide(&mut eligibility), Ok(Decision::Found), "{size}");
    }
}

#[test]
fn a_cluster_that_was_restored_under_the_same_ids_is_joined() {
    let mut eligibility = applicant(3, true);
    report(&mut eligibility, 2, |view| view.roster = "0=100000003".parse().unwrap());
    report_empty(&mut eligibility, 3);
    let cluster = eligibility.new_cluster_id();
    assert_eq!(decide(&mut eligibility), Ok(Decision::Join { own: MemberId(1), cluster }));
}

#[test]
fn a_cluster_with_another_token_is_waited_out() {
    let mut eligibility = applicant(3, true);
    for id in 2..=3 {
        report(&mut eligibility, id, |view| {
            (view.cluster, view.members[0].client_urls) = (ClusterId(5), vec![url(1)]);
        });
    }
    for id in 2..=3 {
        let error = decide(&mut eligibility).unwrap_err();
        assert!(eligibility.may_pass(&error), "{error}");
        report_empty(&mut eligibility, id);
    }
    assert_eq!(decide(&mut eligibility), Ok(Decision::Found));
}

#[test]
fn a_founder_with_another_token_stays_out_but_an_added_member_joins() {
    let (own, cluster) = (MemberId(11), ClusterId(5));
    // With one changed ID, the token is the same, and the member's URL was updated.
    for (is_new, name, changed_ids, roster, may_join) in [
        (true, "m1", 3, Roster::founded(), false),
        (true, "", 3, Roster::founded(), true),
        (false, "m1", 3, Roster::founded(), true),
        (true, "m1", 1, Roster::founded(), true),
        (true, "m1", 3, "0=100000005".parse().unwrap(), true), // restored
    ] {
        let mut eligibility = applicant(3, is_new);
        for id in 2..=3 {
            report(&mut eligibility, id, |view| {
                for member in &mut view.members[..changed_ids] {
                    member.id.0 += 10;
                }
                view.reporter = Some(view.members[id as usize - 1].id);
                (view.cluster, view.roster) = (cluster, roster.clone());
                view.members[0].name = name.to_owned();
            });
        }
        match decide(&mut eligibility) {
            Ok(decision) => assert!(may_join && decision == Decision::Join { own, cluster }),
            Err(error) => assert!(!may_join && eligibility.may_pass(&error), "{error}"),
        }
    }
}

#[test]
fn the_history_with_a_quorum_decides() {
    let mut eligibility = applicant(5, false);
    report(&mut eligibility, 2, |view| {
        (view.applied, view.roster) = (Some(Index(99)), "3=7".parse().unwrap());
        view.members[0].client_urls = vec![url(1)];
    });
    report(&mut eligibility, 3, |view| {
        (view.is_linearizable, view.roster) = (true, "3=8".parse().unwrap());
        (view.members[0].id, view.members[0].learner) = (MemberId(7), true);
    });
    assert!(matches!(decide(&mut eligibility), Ok(Decision::Join { own: MemberId(7), .. })));
}

/// The leader is down, and the other voters may have a stale member list.
#[test]
fn stale_voters_do_not_admit_a_wiped_member() {
    for is_new in [true, false] {
        let mut eligibility = applicant(5, is_new);
        for stale in [2, 3, 4] {
            report(&mut eligibility, stale, |view| view.is_linearizable = true);
        }
        assert_waits_for(&mut eligibility, &[5]);
        report(&mut eligibility, 5, |view| _ = view.connected.insert(MemberId(1)));
        assert_has_lost_data(&mut eligibility);
    }
}

#[test]
fn published_member_is_rejected_by_one_report() {
    for is_new in [true, false] {
        let mut eligibility = applicant(3, is_new);
        report(&mut eligibility, 2, |view| view.members[0].client_urls = vec![url(1)]);
        assert_has_lost_data(&mut eligibility);
        eligibility.record_busy(&url(2));
        let error = decide(&mut eligibility).unwrap_err();
        assert!(!eligibility.may_pass(&error));
    }
}

#[test]
fn wiped_or_replaced_voter_is_no_witness() {
    let mut eligibility = applicant(3, true);
    report(&mut eligibility, 2, |view| _ = view.connected.insert(MemberId(3)));
    report_empty(&mut eligibility, 3);
    assert_waits_for(&mut eligibility, &[3]);
    report(&mut eligibility, 3, |view| (view.reporter, view.members) = (Some(MemberId(9)), vec![]));
    assert_waits_for(&mut eligibility, &[3]);
}

#[test]
fn voters_added_since_the_configuration_are_asked() {
    let mut eligibility = applicant(3, true);
    report(&mut eligibility, 2, |_| {});
    report(&mut eligibility, 3, |view| {
        view.applied = Some(Index(9));
        view.members.push(member(4));
    });
    assert_waits_for(&mut eligibility, &[4]);
    assert_eq!(eligibility.peer_urls(), [2, 3, 4].map(url).into());
}

#[test]
fn no_cluster_is_founded_next_to_a_restored_one() {
    let mut eligibility = applicant(3, true);
    let cluster = ClusterId(5);
    report(&mut eligibility, 2, |view| (view.cluster, view.members) = (cluster, members(&[2])));
    report_empty(&mut eligibility, 3);
    assert_eq!(
        decide(&mut eligibility),
        Err(EligibilityError::NotAMember { url: url(2), cluster })
    );
}

#[test]
fn replaced_member_joins_with_unchanged_configuration() {
    for is_new in [true, false] {
        let mut eligibility = applicant(3, is_new);
        report(&mut eligibility, 2, |view| view.members[0].client_urls = vec![url(1)]);
        report(&mut eligibility, 3, |view| {
            (view.applied, view.members[0].id) = (Some(Index(9)), MemberId(7));
        });
        let cluster = eligibility.new_cluster_id();
        assert_eq!(decide(&mut eligibility), Ok(Decision::Join { own: MemberId(7), cluster }));
    }
}

#[test]
fn learner_joins_after_one_linearizable_report() {
    let mut eligibility = applicant(3, false);
    report(&mut eligibility, 2, |view| view.members[0].learner = true);
    assert_waits_for(&mut eligibility, &[3]); // it may have been promoted since
    report(&mut eligibility, 2, |view| {
        (view.members[0].learner, view.is_linearizable) = (true, true);
    });
    assert!(matches!(decide(&mut eligibility), Ok(Decision::Join { own: MemberId(1), .. })));
}

#[test]
fn mismatch_is_an_error_only_in_a_current_view() {
    let mut eligibility = applicant(3, false);
    report(&mut eligibility, 2, |view| view.members = members(&[2, 3]));
    assert_waits_for(&mut eligibility, &[3]);
    report(&mut eligibility, 3, |view| view.members = members(&[2, 3]));
    assert_eq!(
        decide(&mut eligibility),
        Err(EligibilityError::MemberCount { configured: 3, actual: 2 })
    );
}

#[test]
fn a_joiner_must_list_every_member() {
    let mut eligibility = applicant(3, false);
    for id in 2..=4 {
        report(&mut eligibility, id, |view| view.members.push(member(4)));
    }
    assert_eq!(
        decide(&mut eligibility),
        Err(EligibilityError::MemberCount { configured: 3, actual: 4 })
    );
}

#[test]
fn quorum_is_enough_on_request() {
    let mut eligibility = applicant(3, true);
    eligibility.applicant.policy = EligibilityPolicy::AnyQuorum;
    assert_eq!(decide(&mut eligibility), Ok(wait(Awaited::Quorum, &[2, 3])));
    report_empty(&mut eligibility, 2);
    assert_eq!(decide(&mut eligibility), Ok(Decision::Found));
    report(&mut eligibility, 2, |view| _ = view.connected.insert(MemberId(1)));
    assert_has_lost_data(&mut eligibility);
}

#[test]
fn only_a_recent_founder_without_other_voters_yields_to_another_history() {
    let (own, alone) = (MemberId(1), Membership::new(members(&[1])));
    let cluster = cluster_id(&[own]);
    let founded = RosterRecord { is_provisional: true, ..RosterRecord::default() };
    assert!(is_lone_founder(&founded, cluster, own, &alone));

    let restored = RosterRecord::default();
    assert!(!is_lone_founder(&restored, cluster, own, &alone));
    let forced = RosterRecord { stage: HistoryStage::Forced, ..founded.clone() };
    assert!(!is_lone_founder(&forced, cluster, own, &alone));
    assert!(!is_lone_founder(&founded, cluster_id(&[own, MemberId(2)]), own, &alone));
    assert!(!is_lone_founder(&founded, cluster, own, &Membership::new(members(&[1, 2]))));
}
