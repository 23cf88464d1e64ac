//! The flag `--endpoints` of the proxy and the gateway.

use callboard_common::dial::{Destination, address_of, lacks_port, split_endpoints};

use crate::config::{ConfigError, ValueSource};

/// Parses endpoints as the client commands do, and removes duplicates. Unlike those of a command, each
/// needs a port, because no user would see the hint that it is missing.
pub(super) fn parse_endpoints(text: &str) -> Result<Vec<Destination>, ConfigError> {
    let setting = || ValueSource::Flag("endpoints".to_owned());
    let invalid = |value: &str| ConfigError::Syntax {
        setting: setting(),
        value: value.to_owned(),
        expected: "comma-separated addresses with a port and without a path, such as \
                   http://10.0.0.1:2379"
            .to_owned(),
    };
    let mut destinations = Vec::new();
    for endpoint in split_endpoints(&[text.to_owned()]) {
        let address = address_of(&endpoint, false).ok_or_else(|| invalid(&endpoint))?;
        let destination = address.into_tcp().ok_or_else(|| ConfigError::NotInThisVersion {
            setting: setting(),
            value: endpoint.clone(),
            feature: "Unix sockets here; use http://host:port".to_owned(),
        })?;
        let authority = endpoint.rsplit("://").next().unwrap_or_default().trim_end_matches('/');
        if lacks_port(&endpoint) || destination.port == 0 || authority.contains(['/', '@']) {
            return Err(invalid(&endpoint));
        }
        if !destinations.contains(&destination) {
            destinations.push(destination);
        }
    }
    if destinations.is_empty() { Err(invalid(text)) } else { Ok(destinations) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_http_or_https() {
        let parse = |text: &str| {
            parse_endpoints(text)
                .map(|endpoints| endpoints.iter().map(Destination::url).collect::<Vec<_>>())
                .map_err(|error| error.to_string())
        };
        for text in ["http://b:2/,a:1", "\"b:2,, a:1,\"\r", "[\"b:2\", \"a:1\"]", "b:2 a:1 b:2"] {
            assert_eq!(parse(text).unwrap(), ["http://b:2", "http://a:1"], "{text}");
        }
        assert_eq!(parse("HTTPS://[fe80::1%eth0]:1").unwrap(), ["https://[fe80::1%25eth0]:1"]);
        assert_eq!(
            parse("unix://a:1").unwrap_err(),
            "unsupported value \"unix://a:1\" for --endpoints: this version does not support Unix sockets here; use http://host:port"
        );
        for text in ["", ",", "a", "http://a:0", "http://a:1/v2", "http://u:p@a:1"] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("for --endpoints: expected"), "{error}");
        }
    }
}
