//! Finds the initial members of a cluster: in the configuration, under a token on a v2 or v3
//! server, or in DNS.

use callboard_common::dns::Resolver;
use callboard_common::http1::HttpClient;

use super::{
    dns::{from_dns, system_resolver},
    error::BootstrapError,
    v2_discovery, v3_discovery,
};
use crate::config::{ClusterState, Config, Discovery, DiscoveryFallback, InitialMember, Url};
use crate::identity::{member_id, secured_founder_id};
use crate::startup::eligibility::{Applicant, EligibilityPolicy};
use crate::storage::mvcc::Member;
use crate::tls::{Dialer, TlsConfig};
use crate::types::MemberId;

/// How this process takes part in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// Apply to become a member.
    Member(Applicant),
    /// Run as a v2 proxy, because the discovery token's cluster is already full.
    Proxy {
        /// The members of the cluster.
        members: Vec<Member>,
    },
}

/// Determines the members of the cluster. Discovery waits until all of them have registered.
///
/// Call this only for a member without data, after [`crate::config::verify_bootstrap`] succeeds.
pub async fn resolve(config: &Config) -> Result<Bootstrap, BootstrapError> {
    resolve_with(config, system_resolver).await
}

/// Like [`resolve`], but with a custom DNS resolver, which is only created if DNS is needed.
pub async fn resolve_with(
    config: &Config,
    resolver: impl FnOnce() -> Result<Resolver, BootstrapError>,
) -> Result<Bootstrap, BootstrapError> {
    let own_urls: Vec<String> =
        config.initial_advertise_peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
    let members = match &config.discovery {
        Discovery::Off => {
            assign_member_ids(config, &config.initial_cluster, &config.initial_cluster_token)
        }
        Discovery::Srv { domain, service_name } => {
            let members = from_dns(
                &resolver()?,
                domain,
                service_name,
                &config.name,
                &config.initial_advertise_peer_urls,
            )
            .await?;
            assign_member_ids(config, &members, &config.initial_cluster_token)
        }
        Discovery::Url { url, proxy, fallback } => {
            let own = member_id(&own_urls, url);
            let token = v2_discovery::Token::new(url, proxy.clone());
            match token.join(own, &entry(&config.name, &own_urls), config.auto_rejoin).await {
                Ok(entries) => assign_member_ids(config, &entries_to_members(&entries, url)?, url),
                Err(BootstrapError::Full { entries, .. })
                    if *fallback == DiscoveryFallback::Proxy =>
                {
                    tracing::info!(
                        "the discovery token's cluster is already full; running as a proxy"
                    );
                    let members =
                        assign_member_ids(config, &entries_to_members(&entries, url)?, url);
                    return Ok(Bootstrap::Proxy { members });
                }
                Err(error) => return Err(error),
            }
        }
        Discovery::Token { token, endpoints, tls, dial_timeout, request_timeout } => {
            let own = member_id(&own_urls, token);
            let dialer = Dialer::new(TlsConfig::clone(tls), None)?;
            let client = HttpClient::new(dialer, *dial_timeout);
            let entries = v3_discovery::Token::new(client, *request_timeout, endpoints, token)
                .join(own, &entry(&config.name, &own_urls))
                .await?;
            assign_member_ids(config, &entries_to_members(&entries, token)?, token)
        }
    };
    let Some(own) = members.iter().find(|member| member.name == config.name) else {
        return Err(BootstrapError::OwnNameMissing { name: config.name.clone() });
    };
    Ok(Bootstrap::Member(Applicant {
        own: own.clone(),
        initial: members,
        is_new: config.initial_cluster_state == ClusterState::New,
        policy: if config.unsafe_quorum_bootstrap {
            EligibilityPolicy::AnyQuorum
        } else if config.wait_for_all_founders || config.auto_rejoin {
            EligibilityPolicy::AllFounders
        } else {
            EligibilityPolicy::FoundingQuorum
        },
    }))
}

/// Returns the peer URLs of the cluster's members, for a proxy. It does not register.
pub async fn peer_urls(config: &Config) -> Result<Vec<Url>, BootstrapError> {
    let members = match &config.discovery {
        Discovery::Off => config.initial_cluster.clone(),
        Discovery::Srv { domain, service_name } => {
            from_dns(&system_resolver()?, domain, service_name, &config.name, &[]).await?
        }
        Discovery::Url { url, proxy, .. } => {
            let token = v2_discovery::Token::new(url, proxy.clone());
            entries_to_members(&token.wait_until_complete(None).await?, url)?
        }
        Discovery::Token { token: name, endpoints, tls, dial_timeout, request_timeout } => {
            let client = HttpClient::new(Dialer::new(TlsConfig::clone(tls), None)?, *dial_timeout);
            let token = v3_discovery::Token::new(client, *request_timeout, endpoints, name);
            entries_to_members(&token.wait_until_complete(token.size().await?, None).await?, name)?
        }
    };
    Ok(members.into_iter().flat_map(|member| member.peer_urls).collect())
}

/// Returns this member as its name, peer URLs and cluster token describe it.
pub fn configured_member(config: &Config) -> Member {
    let urls = config.initial_advertise_peer_urls.iter();
    let mut peer_urls: Vec<String> = urls.map(|url| url.as_str().to_owned()).collect();
    peer_urls.sort();
    let id = founder_id(config, &peer_urls, &config.initial_cluster_token);
    Member { id, name: config.name.clone(), peer_urls, ..Member::default() }
}

/// Returns the applicant for a member whose files are unusable. Its configuration need not list the
/// other members, so those that it last knew (`known`) are queried too.
pub async fn former_member(
    config: &Config,
    known: Vec<Member>,
) -> Result<Applicant, BootstrapError> {
    let own = configured_member(config);
    let mut initial =
        assign_member_ids(config, &config.initial_cluster, &config.initial_cluster_token);
    if known.is_empty()
        && !matches!(config.discovery, Discovery::Off)
        && let Bootstrap::Member(discovered) = resolve(config).await?
    {
        initial = discovered.initial;
    }
    Ok(Applicant::former(own, initial, known))
}

fn founder_id(config: &Config, peer_urls: &[String], token: &str) -> MemberId {
    let id = member_id(peer_urls, token);
    if config.initial_root_password_file.is_some() { secured_founder_id(id) } else { id }
}

/// Returns the members with IDs derived from their peer URLs and the cluster token.
pub fn assign_member_ids(config: &Config, initial: &[InitialMember], token: &str) -> Vec<Member> {
    let member = |initial: &InitialMember| {
        let peer_urls: Vec<String> =
            initial.peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
        Member {
            id: founder_id(config, &peer_urls, token),
            name: initial.name.clone(),
            peer_urls,
            client_urls: Vec::new(),
            learner: false,
        }
    };
    initial.iter().map(member).collect()
}

/// Returns the value that a member stores under a discovery token: `name=url,name=url`.
fn entry(name: &str, urls: &[String]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// Parses the values that the members stored under a discovery token. Names must be unique.
pub(super) fn entries_to_members(
    entries: &[String],
    token: &str,
) -> Result<Vec<InitialMember>, BootstrapError> {
    let invalid = |entry: &str, reason: &'static str| BootstrapError::Entry {
        token: token.to_owned(),
        entry: entry.to_owned(),
        reason,
    };
    let mut members: Vec<InitialMember> = Vec::new();
    for entry in entries {
        let mut member: Option<InitialMember> = None;
        for pair in entry.split(',') {
            let pair =
                pair.split_once('=').and_then(|(name, url)| Some((name, Url::parse(url).ok()?)));
            let Some((name, url)) = pair.filter(|(name, _)| !name.is_empty()) else {
                return Err(invalid(entry, "is not name=url"));
            };
            match &mut member {
                Some(member) if member.name == name => member.peer_urls.push(url),
                Some(_) => return Err(invalid(entry, "has several names")),
                None => {
                    member = Some(InitialMember { name: name.to_owned(), peer_urls: vec![url] });
                }
            }
        }
        let Some(mut member) = member else { continue };
        member.peer_urls.sort();
        member.peer_urls.dedup();
        if members.iter().any(|other| other.name == member.name) {
            return Err(invalid(entry, "has the name of another member"));
        }
        members.push(member);
    }
    Ok(members)
}
