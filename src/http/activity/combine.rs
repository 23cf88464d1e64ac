//! Combines the members' parts into the responses of `/clients` and `/watchers`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use callboard_common::{
    activity::{ClientLoad, ClientName, ClientsReport, Unavailable, WatchersReport},
    named_watchers::NamedWatchers,
};

use super::{
    members::Parts,
    names::MissingNames,
    query::{ClientsQuery, encode_position},
};
use crate::{
    service::watchers::{
        absence::Absence, distinct, member_report::MemberWatchers, named, shared_identity::Polls,
        table::RETENTION,
    },
    storage::mvcc::Member,
};

const INCOMPLETE: &str = "it has had too many different long polls to remember them all";
const SHARED_IDENTITY: &str = "long-poll clients with the same user, address, agent and keys move \
    between members, so one can hide another; make the proxy set X-Forwarded-For, or give each \
    program its own User-Agent";
const SHARED_POLLS: &str = "`callboard proxy` has sent it one poll for several clients, which it \
    cannot tell apart; give each client a name with the parameter watcher, or connect them through \
    `callboard gateway`";

/// Adds up each client's load on all members, and returns one page.
pub fn clients(parts: Parts<Vec<ClientLoad>>, query: &ClientsQuery) -> ClientsReport {
    let mut by_name = BTreeMap::<ClientName, ClientLoad>::new();
    for (member, loads) in parts.responses {
        for load in loads {
            let empty = || ClientLoad { client: load.client.clone(), ..ClientLoad::default() };
            let sum = by_name.entry(load.client.clone()).or_insert_with(empty);
            sum.add(ClientLoad { members: vec![member.name.clone()], ..load });
        }
    }
    let mut clients: Vec<ClientLoad> = by_name.into_values().collect();
    query.order.sort(&mut clients);
    let (total, end) = (clients.len(), query.offset + query.limit);
    ClientsReport {
        clients: clients.into_iter().take(end).skip(query.offset).collect(),
        total,
        next: (end < total).then(|| end.to_string()),
        unavailable: parts.unavailable,
    }
}

/// Merges the members' pages into one of at most `limit` watchers. With `needs_certainty`, a member
/// counts as unavailable if a watcher of it may be missing. `wait` is the time for which the client
/// has been waiting for a change.
pub fn watchers(
    parts: Parts<MemberWatchers>,
    missing: MissingNames,
    limit: usize,
    needs_certainty: bool,
    wait: Duration,
) -> WatchersReport {
    let Parts { mut responses, unavailable } = parts;
    let named = named_watchers(&mut responses, missing, limit, wait);
    let mut report = WatchersReport { named, unavailable, ..WatchersReport::default() };
    let mut replaced = BTreeSet::new();
    // For each identity hash, its polls and the names of the members that have any.
    let mut polls = BTreeMap::<u64, (Polls, Vec<&str>)>::new();
    for (member, part) in &responses {
        report.total += part.total;
        report.behind += part.behind;
        // Behind a load balancer, a client that has left one member arrives at another. On the
        // same member, the next poll has already taken over the entry of the previous one.
        let has_returned = |absence: &&Absence| {
            let others =
                responses.iter().filter(|it| it.0.id != member.id || !absence.is_long_poll);
            let mut arrivals = others.filter_map(|it| it.1.arrivals.get(&absence.identity_hash));
            arrivals.any(|arrival| absence.is_continued_by(arrival))
        };
        for (identity_hash, of_member) in &part.polls {
            let (sum, members) = polls.entry(*identity_hash).or_default();
            sum.add(*of_member);
            members.push(&member.name);
        }
        for absence in part.absent.iter().filter(has_returned) {
            polls.entry(absence.identity_hash).or_default().0.has_gap = true;
            replaced.insert((member.id.0, absence.id));
            report.total -= 1;
            report.behind -= usize::from(absence.is_behind);
        }
        if part.is_incomplete {
            let (member, error) = (member.name.clone(), INCOMPLETE.to_owned());
            report.unavailable.push(Unavailable::new(member, error));
        }
        if needs_certainty && part.has_shared_polls {
            let (member, error) = (member.name.clone(), SHARED_POLLS.to_owned());
            report.unavailable.push(Unavailable::new(member, error));
        }
        if needs_certainty && part.restart_seconds_left > 0 {
            let (member, seconds_left) = (member.name.clone(), part.restart_seconds_left);
            report.unavailable.push(Unavailable::after_restart(member, seconds_left));
        }
    }
    report.distinct = count_distinct(&responses, &replaced);
    let can_hide = |(sum, members): &&(Polls, Vec<&str>)| {
        needs_certainty && members.len() > 1 && sum.has_gap && sum.are_of_several_clients()
    };
    if let Some((_, members)) = polls.values().find(can_hide) {
        let (member, error) = (members[0].to_owned(), SHARED_IDENTITY.to_owned());
        report.unavailable.push(Unavailable::new(member, error));
    }
    let mut all = BTreeMap::new();
    for (member, part) in responses {
        for mut watcher in part.page {
            watcher.member.clone_from(&member.name);
            all.insert((!watcher.behind, member.id.0, watcher.id), watcher);
        }
    }
    let last = all.keys().nth(limit - 1).filter(|_| report.total > limit || all.len() > limit);
    report.next = last.copied().map(encode_position);
    let page = all.into_iter().take(limit);
    let page = page.filter(|((_, member, id), _)| !replaced.contains(&(*member, *id)));
    report.watchers = page.map(|(_, watcher)| watcher).collect();
    report
}

/// Returns the number of programs that are known to differ. `replaced` has the member's and the
/// watcher's ID of each entry whose client has continued elsewhere.
fn count_distinct(
    responses: &[(Member, MemberWatchers)],
    replaced: &BTreeSet<(u64, u64)>,
) -> usize {
    let parts = || responses.iter().map(|(_, part)| part);
    let lookalikes = parts().flat_map(|part| part.lookalikes.iter().flatten());
    let mut count = distinct::count(lookalikes, parts().flat_map(|part| &part.processes));
    // A member of 0.10.0 does not say which of its watchers look alike.
    for (member, part) in responses.iter().filter(|(_, part)| part.lookalikes.is_none()) {
        let continued = replaced.iter().filter(|(id, _)| *id == member.id.0).count();
        count += part.total.saturating_sub(part.processes.len() + continued);
    }
    count
}

/// Takes the requests of named watchers out of the members' parts, and combines them.
fn named_watchers(
    responses: &mut [(Member, MemberWatchers)],
    missing: MissingNames,
    limit: usize,
    wait: Duration,
) -> NamedWatchers {
    let MissingNames { mut requests, unknown_members } = missing;
    for (member, part) in &mut *responses {
        for mut request in part.named.drain(..) {
            request.watcher.member.clone_from(&member.name);
            requests.push(request);
        }
    }
    let seconds_left = responses.iter().map(|(_, part)| part.restart_seconds_left).max();
    let uptime = |left: u64| RETENTION.as_secs().saturating_sub(left) as f64;
    NamedWatchers {
        unknown_members,
        restarted_seconds: seconds_left.filter(|left| *left > 0).map(uptime),
        ..named::combine(requests, limit, wait)
    }
}
