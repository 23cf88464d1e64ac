//! Parses the names and addresses on the command line.

use std::net::IpAddr;

use callboard_client::error::CommandError;
use rustls::pki_types::ServerName;

/// The names that a member cannot have, because the cluster's directory uses them.
const RESERVED: [&str; 7] =
    ["admin", "client-ca", "peer-ca", "users", "cluster.toml", "state.toml", "environment"];
/// With a prefix, a name must fit the 64 characters of a certificate's common name.
const NAME_BYTES_MAX: usize = 56;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// A member's name, and the address at which clients and other members reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberAddress {
    pub name: String,
    /// An IP address without brackets, or a host name in lowercase.
    pub host: String,
}

impl MemberAddress {
    /// Parses `NAME=HOST`.
    pub fn parse(text: &str) -> Result<MemberAddress, CommandError> {
        let invalid = |reason: &str| CommandError::input(format!("{text:?}: {reason}"));
        let (name, host) =
            text.split_once('=').ok_or_else(|| invalid("expected NAME=HOST, as in n1=10.0.0.1"))?;
        let name = parse_name(name)?;
        if RESERVED.contains(&name.to_ascii_lowercase().as_str()) {
            return Err(invalid("this name is reserved for another part of the directory"));
        }
        let host = host.trim();
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        let host = match bare.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() || address.is_multicast() => {
                return Err(invalid("expected the address at which others reach this host"));
            }
            Ok(address) => address.to_canonical().to_string(),
            Err(_) if matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_))) => {
                host.trim_end_matches('.').to_ascii_lowercase()
            }
            Err(_) => {
                return Err(invalid(&format!(
                    "expected an IP address or a host name, without a scheme or a port; members \
                     use the ports {CLIENT_PORT} and {PEER_PORT}"
                )));
            }
        };
        Ok(MemberAddress { name, host })
    }

    /// Parses the founders of a cluster. An argument may list several, separated by commas.
    pub fn parse_founders(args: &[String]) -> Result<Vec<MemberAddress>, CommandError> {
        let mut founders: Vec<MemberAddress> = Vec::new();
        for text in args.iter().flat_map(|arg| arg.split(',')).filter(|it| !it.trim().is_empty()) {
            let new = MemberAddress::parse(text)?;
            for other in &founders {
                let reason = if other.name.eq_ignore_ascii_case(&new.name) {
                    "have the same name"
                } else if other.host == new.host {
                    "have the same address; on one machine, use 127.0.0.1, 127.0.0.2 and so on"
                } else if other.is_loopback() != new.is_loopback() {
                    "cannot reach each other, because only one has a loopback address"
                } else {
                    continue;
                };
                let (one, other) = (&other.name, &new.name);
                return Err(CommandError::input(format!("{one} and {other} {reason}")));
            }
            founders.push(new);
        }
        if founders.is_empty() {
            return Err(CommandError::input("expected at least one member, as in n1=10.0.0.1"));
        }
        Ok(founders)
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
    }

    pub fn client_url(&self) -> String {
        url(&self.host, CLIENT_PORT)
    }

    pub fn peer_url(&self) -> String {
        url(&self.host, PEER_PORT)
    }

    /// Returns the URLs on which the member listens for clients and for peers. A listener cannot
    /// have a host name, so it then takes all addresses.
    pub fn listen_urls(&self) -> [String; 2] {
        let is_bindable = self.is_loopback() || self.host.parse::<IpAddr>().is_ok();
        let host = if is_bindable { &self.host } else { "0.0.0.0" };
        [url(host, CLIENT_PORT), url(host, PEER_PORT)]
    }
}

fn url(host: &str, port: u16) -> String {
    format!("https://{}:{port}", bracketed(host))
}

/// Normalizes an IP address or a host name for a certificate.
pub(super) fn normalized_host(text: &str) -> String {
    let text = text.trim().trim_start_matches('[').trim_end_matches([']', '.']);
    text.parse::<IpAddr>().map_or_else(|_| text.to_ascii_lowercase(), |it| it.to_string())
}

/// Puts an IPv6 address in brackets.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Parses the name of a member or a user. It becomes the name of a directory.
pub(super) fn parse_name(text: &str) -> Result<String, CommandError> {
    let name = text.trim();
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
    if is_valid {
        return Ok(name.to_owned());
    }
    Err(CommandError::input(format!(
        "invalid name {name:?}: expected 1 to {NAME_BYTES_MAX} letters, digits or the characters \
         . _ - @, beginning with a letter or digit"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<MemberAddress>, CommandError> {
        MemberAddress::parse_founders(&text.split('|').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn addresses_are_normalized() {
        for (text, advertised, listening) in [
            (" n1 = 10.0.0.1\r\n", "10.0.0.1", "10.0.0.1"),
            ("n1=FD00:0::1,", "[fd00::1]", "[fd00::1]"),
            ("n1=[fd00::1]|", "[fd00::1]", "[fd00::1]"),
            ("n1=DB1.Example.com.", "db1.example.com", "0.0.0.0"),
            ("n1=LocalHost", "localhost", "localhost"),
        ] {
            let [member] = &parse(text).unwrap()[..] else { panic!("{text}") };
            assert_eq!(member.name, "n1");
            assert_eq!(member.peer_url(), format!("https://{advertised}:2380"));
            assert_eq!(member.listen_urls()[0], format!("https://{listening}:2379"));
        }
        assert_eq!(parse("a=a,b=b|c=c").unwrap().len(), 3);
    }

    #[test]
    fn mistakes_are_named() {
        for (text, reason) in [
            (",", "at least one member"),
            ("10.0.0.1", "NAME=HOST"),
            ("../n1=a", "invalid name"),
            ("=a", "invalid name"),
            ("Users=a", "reserved"),
            ("n1=", "an IP address or a host name"),
            ("n1=10.0.0.256", "an IP address or a host name"),
            ("n1=a\"b", "an IP address or a host name"),
            ("n1=10.0.0.1:2380", "without a scheme or a port"),
            ("n1=https://a", "without a scheme or a port"),
            ("n1=0.0.0.0", "at which others reach"),
            ("n1=a|N1=b", "same name"),
            ("n1=a|n2=A", "same address"),
            ("n1=127.0.0.1|n2=10.0.0.2", "loopback"),
        ] {
            let error = parse(text).unwrap_err().message;
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
