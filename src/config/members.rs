//! The member list of `initial-cluster`: parsing it, and comparing a member's peer URLs.

use std::net::ToSocketAddrs;

use super::{error::ConfigError, url::Url};

/// One member of `initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    pub name: String,
    /// Its peer URLs, sorted and deduplicated. The member ID depends on their order.
    pub peer_urls: Vec<Url>,
}

impl InitialMember {
    /// Returns the name, and the peer URLs as text.
    pub fn into_texts(self) -> (String, Vec<String>) {
        (self.name, self.peer_urls.iter().map(Url::to_string).collect())
    }
}

/// An entry of a member list that is not a valid `name=url` pair.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid entry {0:?}: expected name=url, such as n1=http://10.0.0.1:2380")]
pub struct InvalidMember(pub String);

/// Parses `n1=url,n2=url`. Members are returned in the order in which their names first appear.
/// `member add` prints an empty name for a member that has not started.
pub fn parse_members(text: &str) -> Result<Vec<InitialMember>, InvalidMember> {
    let mut members: Vec<InitialMember> = Vec::new();
    for pair in text.split(',') {
        let invalid = || InvalidMember(pair.to_owned());
        let (name, url) = pair.split_once('=').ok_or_else(invalid)?;
        let name = name.trim();
        let url = Url::parse(url).map_err(|_| invalid())?;
        match members.iter_mut().find(|m| m.name == name) {
            Some(member) => member.peer_urls.push(url),
            None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![url] }),
        }
    }
    for member in &mut members {
        member.peer_urls.sort();
        member.peer_urls.dedup();
    }
    Ok(members)
}

/// Returns whether two sorted URL lists are equal or resolve to the same addresses, as a host name
/// and its IP address do. Blocks on DNS lookups unless the lists are equal.
pub fn have_same_addresses(left: &[Url], right: &[Url]) -> bool {
    compare_addresses(left, right).unwrap_or(false)
}

/// Like [`have_same_addresses`], but fails if the result depends on a name that does not resolve.
pub(super) fn compare_addresses(left: &[Url], right: &[Url]) -> Result<bool, ConfigError> {
    Ok(left == right || (left.len() == right.len() && addresses(left)? == addresses(right)?))
}

/// Resolves each URL to one address, preferring IPv4 as Go does, and sorts the result. A Unix
/// socket resolves to its path.
fn addresses(urls: &[Url]) -> Result<Vec<String>, ConfigError> {
    let mut addresses = Vec::new();
    for url in urls {
        if url.scheme().is_unix() {
            addresses.push(url.host().to_owned());
            continue;
        }
        let unresolved = |reason| ConfigError::Unresolved { url: url.to_string(), reason };
        let resolved = url.address().to_socket_addrs().map_err(|it| unresolved(it.to_string()))?;
        let address = resolved.min().ok_or_else(|| unresolved("no addresses".to_owned()))?;
        addresses.push(address.to_string());
    }
    addresses.sort();
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_matches_its_address() {
        let urls = |text| Url::parse_list(text).unwrap();
        for (right, is_same) in [
            ("http://localhost:1", true),
            ("http://127.0.0.1:1", true),
            ("http://127.0.0.1:2", false),
            ("http://127.0.0.2:1", false),
            ("http://127.0.0.1:1,http://127.0.0.1:2", false),
        ] {
            assert_eq!(have_same_addresses(&urls("http://localhost:1"), &urls(right)), is_same);
        }
    }

    #[test]
    fn an_empty_entry_is_reported_with_a_reason() {
        for text in ["", "n1=http://a:1,"] {
            let error = parse_members(text).unwrap_err().to_string();
            assert!(error.starts_with("invalid entry \"\": expected name=url"), "{error}");
        }
    }
}
