//! Decides which cluster the proxy serves. Performs no I/O; the caller supplies the time.

use std::{cmp::Reverse, collections::BTreeSet, fmt, time::Duration};

use tokio::time::Instant;

/// How long another cluster must qualify before it is taken. The current one may be restarting.
const CHANGE_DELAY: Duration = Duration::from_secs(3);

/// The cluster to which a server says that it belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cluster {
    /// The server names none, like etcd without the v2 API.
    Unnamed,
    Id(u64),
}

impl Cluster {
    /// The response header with the ID.
    pub const HEADER: &str = "x-etcd-cluster-id";

    pub fn from_header(value: Option<&[u8]>) -> Cluster {
        let parse = |value| u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok();
        value.and_then(parse).map_or(Cluster::Unnamed, Cluster::Id)
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cluster::Unnamed => f.write_str("unknown"),
            Cluster::Id(id) => write!(f, "{id:x}"),
        }
    }
}

/// An address that responds.
#[derive(Clone, Copy, Debug)]
pub struct Sighting {
    pub cluster: Cluster,
    pub is_ready: bool,
    /// Whether the options name the address, as opposed to a member list.
    pub is_configured: bool,
}

/// Returns the cluster at the most configured addresses, and their number. The first wins a tie.
pub fn most_configured<'a>(
    sightings: impl Iterator<Item = &'a Sighting> + Clone,
) -> Option<(Cluster, usize)> {
    let clusters = sightings.filter(|it| it.is_configured).map(|it| it.cluster);
    let counted = clusters.clone().map(|a| (a, clusters.clone().filter(|&b| a == b).count()));
    counted.min_by_key(|&(_, count)| Reverse(count))
}

/// The cluster that the proxy serves.
#[derive(Debug, Default)]
pub struct ClusterChoice {
    pub current: Option<Cluster>,
    /// Whether it has ever responded at most of the configured addresses.
    had_majority: bool,
    /// The clusters that have responded while it was ready, and so are not its restored copies.
    strangers: BTreeSet<Cluster>,
    /// The cluster that qualifies to replace it, and since when.
    successor: Option<(Cluster, Instant)>,
}

impl ClusterChoice {
    /// Considers all addresses that respond now. `configured` is the number of addresses in the options.
    /// Returns whether the choice has changed.
    pub fn review(&mut self, sightings: &[Sighting], configured: usize, now: Instant) -> bool {
        let chosen = match self.current {
            None => most_configured(sightings.iter()).map(|(cluster, _)| cluster),
            Some(current) => {
                let found = self.find_successor(current, sightings, configured);
                let continued = self.successor.filter(|&(cluster, _)| Some(cluster) == found);
                self.successor = continued.or(found.map(|cluster| (cluster, now)));
                self.successor.filter(|&(_, since)| now - since >= CHANGE_DELAY).map(|it| it.0)
            }
        };
        if chosen.is_some() {
            *self = ClusterChoice { current: chosen, ..ClusterChoice::default() };
        }
        chosen.is_some()
    }

    fn find_successor(
        &mut self,
        current: Cluster,
        sightings: &[Sighting],
        configured: usize,
    ) -> Option<Cluster> {
        let own = sightings.iter().filter(|it| it.cluster == current);
        let others = sightings.iter().filter(|it| it.cluster != current && it.is_configured);
        let is_ready = own.clone().any(|it| it.is_ready);
        self.had_majority |= 2 * own.clone().filter(|it| it.is_configured).count() > configured;
        if is_ready {
            self.strangers.extend(others.clone().map(|it| it.cluster));
        }
        if own.count() == 0 {
            let (other, count) = most_configured(others)?;
            return (2 * count >= configured || !self.strangers.contains(&other)).then_some(other);
        }
        // A member that has outlived a restore still responds. So does a stray cluster that was the
        // only one to run when the proxy started.
        let (other, count) = most_configured(others.filter(|it| it.is_ready))?;
        (2 * count > configured && !(is_ready && self.had_majority)).then_some(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cluster after each of `steps`, which are two seconds apart. A step has a character for
    /// each configured address: the letter of its cluster, in upper case if it is ready.
    fn choices(steps: &str) -> String {
        let (start, mut choice) = (Instant::now(), ClusterChoice::default());
        let sighting = |letter: u8| Sighting {
            cluster: Cluster::Id(letter.to_ascii_lowercase().into()),
            is_ready: letter.is_ascii_uppercase(),
            is_configured: true,
        };
        let step = |(number, step): (u64, &str)| {
            let sightings: Vec<_> = step.bytes().filter(|it| *it != b'.').map(sighting).collect();
            let (before, now) = (choice.current, start + Duration::from_secs(2 * number));
            assert_eq!(choice.review(&sightings, step.len(), now), choice.current != before);
            if let Some(Cluster::Id(id)) = choice.current { id as u8 as char } else { '.' }
        };
        (0..).zip(steps.split(' ')).map(step).collect()
    }

    #[test]
    fn another_cluster_is_taken_only_in_place_of_one_that_is_gone() {
        for (name, steps, expected) in [
            ("startup", "... BAA", ".a"),
            ("a tie", "BA BA BA BA", "bbbb"),
            ("a restore", "AAA AAA ... B.. B.. B..", "aaaaab"),
            ("a restart", "AB AB .B .B AB .B .B", "aaaaaaa"),
            ("a network failure", "AB AB .B .. .B .B AB", "aaaaaaa"),
            ("a move", "A. AB .B .B .B", "aaaab"),
            ("a stray cluster", "AAB AAB ..B ..B ..B ..B AAB", "aaaaaaa"),
            ("one that ran first", "..B ..B AAB AAB AAB", "bbbba"),
            ("a survivor", "AAA AAA a.. aBB aBB aBB", "aaaaab"),
            ("one that stops later", "AAA AAA aB. aB. aB. .B. .B. .B.", "aaaaaaab"),
            ("reused hosts", "AAA AAA ABB ABB ABB ABB", "aaaaaa"),
        ] {
            assert_eq!(choices(steps), expected, "{name}");
        }
    }
}
