//! Validates combinations of options, like etcd's `embed.Config.Validate`, and the `initial-*`
//! options of a member without data, like etcd's bootstrap check.

use super::error::{ConfigError, ValueSource};
use super::feature_gates;
use super::members::compare_addresses;
use super::raw::RawSettings;
use super::tls::{CLIENT_HTTPS, PEER_HTTPS, check_https};
use super::url::Url;
use super::{ClusterState, Config, Dashboard, Discovery, ProxyMode};

/// The longest election timeout, as in etcd. A longer one probably has the wrong unit.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

/// Checks the rules that involve several options. Appends warnings to `notices`.
pub(super) fn validate(
    config: &Config,
    raw: &RawSettings,
    advertise_required: bool,
    notices: &mut Vec<String>,
) -> Result<(), ConfigError> {
    if config.name.is_empty() {
        return Err(raw.expected("name", "a non-empty name"));
    }
    check_listen_urls(raw, "listen-peer-urls", &config.listen_peer_urls)?;
    let peer_tls = &config.peer_tls.port;
    let urls = &config.listen_peer_urls;
    check_https(raw, "listen-peer-urls", urls, peer_tls, PEER_HTTPS, notices)?;
    let is_member = config.proxy == ProxyMode::Off;
    if is_member {
        super::tls::check_no_plain_listener(raw, config)?; // a proxy has no peer port
    }
    let mut client_tls = config.client_tls.clone();
    if !is_member && client_tls.serving.cert_file.is_none() && !client_tls.auto {
        // `trusted-ca-file` then only verifies the proxy's endpoints.
        client_tls.serving.client_cert_auth = raw.value("client-cert-auth");
    }
    for (name, urls) in [
        ("listen-client-urls", &config.listen_client_urls),
        ("listen-client-http-urls", &config.listen_client_http_urls),
        ("listen-metrics-urls", &config.listen_metrics_urls),
    ] {
        check_listen_urls(raw, name, urls)?;
        check_https(raw, name, urls, &client_tls, CLIENT_HTTPS, notices)?;
    }
    let peer_urls = &config.initial_advertise_peer_urls;
    check_advertised_urls(raw, "initial-advertise-peer-urls", peer_urls)?;
    check_advertised_urls(raw, "advertise-client-urls", &config.advertise_client_urls)?;
    for member in &config.initial_cluster {
        check_advertised_urls(raw, "initial-cluster", &member.peer_urls)?;
    }
    if config.listen_peer_urls.iter().any(|url| url.port() == 0 && !url.scheme().is_unix()) {
        notices.push(
            "option listen-peer-urls: port 0 selects a new port at every startup, but other members know only the first one"
                .to_owned(),
        );
    }
    check_raft_timing(config, raw)?;

    // A proxy does not advertise its URLs.
    if is_member
        && raw.get("listen-client-urls").is_some()
        && raw.get("advertise-client-urls").is_none()
    {
        if advertise_required {
            return Err(raw.invalid(
                "listen-client-urls",
                "requires --advertise-client-urls, the URLs at which clients reach this member",
            ));
        }
        notices.push(
            "option advertise-client-urls: not set although listen-client-urls is; this member advertises http://localhost:2379"
                .to_owned(),
        );
    }
    let has_https = |urls: &[Url]| urls.iter().any(|url| url.scheme().is_tls());
    for (name, advertised, listening) in [
        ("advertise-client-urls", &config.advertise_client_urls, &config.listen_client_urls),
        ("initial-advertise-peer-urls", peer_urls, &config.listen_peer_urls),
    ] {
        if has_https(advertised) && !has_https(listening) {
            notices.push(format!(
                "option {name}: has https URLs, but this member listens without TLS; a proxy in front of it must terminate TLS"
            ));
        }
    }
    if peer_tls.is_self_signed() {
        notices.push(
            "option peer-auto-tls: connections between members are encrypted, but certificates are not verified"
                .to_owned(),
        );
    }
    let endpoint_tls = config.client_tls.outgoing();
    if !is_member && endpoint_tls.is_some_and(|tls| tls.insecure_skip_verify) {
        notices.push(
            "option auto-tls: connections to endpoints are encrypted, but certificates are not verified"
                .to_owned(),
        );
    }
    if config.unsafe_no_fsync {
        notices.push(
            "option unsafe-no-fsync: nothing is synced to disk; acknowledged writes may be lost"
                .to_owned(),
        );
    }
    for (ui, name, urls) in [
        (Dashboard::Http, "listen-client-http-urls", &config.listen_client_http_urls),
        (Dashboard::Metrics, "listen-metrics-urls", &config.listen_metrics_urls),
    ] {
        if config.dashboard == ui && urls.is_empty() {
            return Err(raw.invalid("ui-listeners", format!("requires --{name}")));
        }
    }
    if config.max_request_bytes == 0 {
        return Err(raw.expected("max-request-bytes", "a positive integer"));
    }
    feature_gates::report(raw, notices);
    Ok(())
}

fn check_raft_timing(config: &Config, raw: &RawSettings) -> Result<(), ConfigError> {
    let (heartbeat, election) = ("heartbeat-interval", "election-timeout");
    let heartbeat_ms = config.heartbeat_interval.as_millis() as u64;
    let election_ms = config.election_timeout.as_millis() as u64;
    if heartbeat_ms == 0 {
        return Err(raw.expected(heartbeat, "a positive number of milliseconds"));
    }
    let min = heartbeat_ms.saturating_mul(5);
    if (min..=ELECTION_TIMEOUT_MS_MAX).contains(&election_ms) {
        return Ok(());
    }
    // Name the option that the user set.
    if raw.get(election).is_none() && raw.get(heartbeat).is_some() {
        let expected = format!("at most a fifth of election-timeout, which is {election_ms}");
        return Err(raw.expected(heartbeat, expected));
    }
    let expected = format!(
        "at least 5 times heartbeat-interval (5 × {heartbeat_ms} = {min}) and at most {ELECTION_TIMEOUT_MS_MAX} milliseconds"
    );
    Err(raw.expected(election, expected))
}

fn check_listen_urls(
    raw: &RawSettings,
    name: &'static str,
    urls: &[Url],
) -> Result<(), ConfigError> {
    for url in urls {
        if !url.is_bindable() {
            return Err(raw.expected(name,
                "URLs with an IP address or localhost to listen on, such as http://127.0.0.1:2379 or http://0.0.0.0:2379",
            ));
        }
    }
    Ok(())
}

fn check_advertised_urls(
    raw: &RawSettings,
    name: &'static str,
    urls: &[Url],
) -> Result<(), ConfigError> {
    if urls.iter().any(|url| url.host().is_empty()) {
        let expected =
            "URLs with a host and a port that others can reach, such as http://10.0.0.1:2379";
        return Err(raw.expected(name, expected));
    }
    Ok(())
}

/// Fails if `url` names a Unix socket, which this version cannot connect to.
pub(super) fn check_not_unix(
    raw: &RawSettings,
    name: &'static str,
    url: &Url,
) -> Result<(), ConfigError> {
    if !url.scheme().is_unix() {
        return Ok(());
    }
    Err(ConfigError::NotInThisVersion {
        setting: raw.effective(name).source,
        value: url.to_string(),
        feature: "Unix sockets here; use http://host:port".to_owned(),
    })
}

/// Checks the `initial-*` options of a member without data. A member with data ignores them, as in
/// etcd. Blocks on DNS lookups if `initial-cluster` and `initial-advertise-peer-urls` spell the
/// member's peer URLs differently.
pub fn verify_bootstrap(config: &Config) -> Result<(), ConfigError> {
    let cluster_text = || {
        let urls = |m: &super::InitialMember| -> Vec<String> {
            m.peer_urls.iter().map(|url| format!("{}={url}", m.name)).collect()
        };
        config.initial_cluster.iter().flat_map(urls).collect::<Vec<_>>().join(",")
    };
    let rule = |name: &str, value: String, reason: String| ConfigError::Rule {
        setting: ValueSource::Flag(name.to_owned()),
        value,
        reason,
    };
    let joins = config.initial_cluster_state == ClusterState::Existing;
    match &config.discovery {
        Discovery::Off => {}
        Discovery::Url { url: value, .. } | Discovery::Token { token: value, .. } if joins => {
            let name = match config.discovery {
                Discovery::Url { .. } => "discovery",
                _ => "discovery-token",
            };
            let reason = "requires --initial-cluster-state=new; a joining member needs --initial-cluster instead";
            return Err(rule(name, value.clone(), reason.to_owned()));
        }
        _ => return Ok(()), // the members are not known yet
    }
    let Some(member) = config.initial_cluster.iter().find(|m| m.name == config.name) else {
        return Err(rule(
            "initial-cluster",
            cluster_text(),
            format!("expected a list that includes this member's name, {:?}", config.name),
        ));
    };
    // The cluster already has the peer URLs of a joining member, so etcd does not compare them.
    if !joins && !compare_addresses(&member.peer_urls, &config.initial_advertise_peer_urls)? {
        let join = |urls: &[Url]| urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",");
        return Err(rule(
            "initial-advertise-peer-urls",
            join(&config.initial_advertise_peer_urls),
            format!(
                "expected the URLs of {:?} in initial-cluster: {}",
                config.name,
                join(&member.peer_urls)
            ),
        ));
    }
    let mut urls: Vec<&Url> = config.initial_cluster.iter().flat_map(|m| &m.peer_urls).collect();
    urls.sort();
    if urls.windows(2).any(|pair| pair[0] == pair[1]) {
        let reason = "two members have the same URL";
        return Err(rule("initial-cluster", cluster_text(), reason.to_owned()));
    }
    Ok(())
}
