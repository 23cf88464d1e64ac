//! The system's name servers.

use std::fs;

use hickory_resolver::{
    config::{ResolverConfig, ResolverOpts},
    net::NetError,
    system_conf::parse_resolv_conf,
};

/// Returns the name servers, the search domains and the options.
pub fn resolver_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    parse_config(&fs::read("/etc/resolv.conf").unwrap_or_default())
}

/// Parses resolv.conf. If it lists no name server, the local one is used, as in glibc.
fn parse_config(text: &[u8]) -> Result<(ResolverConfig, ResolverOpts), NetError> {
    parse_resolv_conf(text)
        .or_else(|_| parse_resolv_conf([text, b"\nnameserver 127.0.0.1"].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_name_server_is_the_default() {
        for (text, expected, domains) in [
            ("", "[127.0.0.1]", 0),
            ("# nameserver 10.0.0.1\nsearch corp", "[127.0.0.1]", 1),
            ("nameserver 10.0.0.1\n", "[10.0.0.1]", 0),
        ] {
            let (config, _) = parse_config(text.as_bytes()).unwrap();
            let servers: Vec<_> = config.name_servers.iter().map(|server| server.ip).collect();
            assert_eq!((&*format!("{servers:?}"), config.search.len()), (expected, domains));
        }
    }
}
