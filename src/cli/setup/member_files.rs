//! The contents of a member's directory: its configuration, and the names of the other files.

use super::names::MemberAddress;

pub(super) const CONFIG: &str = "callboard.toml";
/// The ID of the member's cluster, by which `setup host` recognizes its data.
pub(super) const CLUSTER_ID: &str = "cluster-id";
/// The hash of root's first password. Only founders have it.
pub(super) const ROOT_HASH: &str = "root-password-hash";
pub(super) const CLIENT_CA: &str = "client-ca.crt";
pub(super) const PEER_CA: &str = "peer-ca.crt";
/// The stem of the certificate and key for the client port.
pub(super) const SERVER: &str = "server";
/// The stem of the certificate and key for the connections between members.
pub(super) const PEER: &str = "peer";

/// All files except the configuration. A key precedes its certificate.
pub(super) const OTHERS: [&str; 8] =
    [CLIENT_CA, PEER_CA, "server.key", "server.crt", "peer.key", "peer.crt", ROOT_HASH, CLUSTER_ID];

/// How a member gets into its cluster.
pub(super) enum Entry<'a> {
    Founder { token: &'a str },
    Added,
}

/// Returns a member's configuration. `initial_cluster` has the names and peer URLs of the members.
pub(super) fn config(
    member: &MemberAddress,
    initial_cluster: &[(String, String)],
    entry: &Entry<'_>,
) -> String {
    let quoted = |text: &str| toml::Value::from(text).to_string();
    let name = quoted(&member.name);
    let [listen_client, listen_peer] = member.listen_urls().map(|url| quoted(&url));
    let [client, peer] = [member.client_url(), member.peer_url()].map(|url| quoted(&url));
    let members = initial_cluster.iter().map(|(name, url)| format!("{name}={url}"));
    let members = quoted(&members.collect::<Vec<_>>().join(","));
    let entry = match entry {
        Entry::Founder { token } => format!(
            "initial-cluster-token = {}\ninitial-root-password-file = \"{ROOT_HASH}\"",
            quoted(token)
        ),
        Entry::Added => "initial-cluster-state = \"existing\"".to_owned(),
    };
    format!(
        r#"# Written by `callboard setup`, and yours to edit. `callboard help serve` lists all options.

# Flags and variables set the other options, such as data-dir. Paths start at this file's directory.
merge-with-flags = true
config-relative-paths = true

name = {name}
listen-client-urls = {listen_client}
advertise-client-urls = {client}
listen-peer-urls = {listen_peer}
initial-advertise-peer-urls = {peer}

# These apply only while the member has no data.
initial-cluster = {members}
{entry}

# An added member gets its vote once it has caught up.
promote-learners = true

# Clients log in with a certificate or a password. Web pages of other origins are rejected.
cert-file = "{SERVER}.crt"
key-file = "{SERVER}.key"
trusted-ca-file = "{CLIENT_CA}"
client-cert-auth = true
client-cert-optional = true
cors = "none"

# Only members have certificates from this CA. They may connect from any of their addresses.
peer-cert-file = "{PEER}.crt"
peer-key-file = "{PEER}.key"
peer-trusted-ca-file = "{PEER_CA}"
peer-client-cert-auth = true
peer-skip-client-san-verification = true

# Mailbox sizes, which `systemctl reload callboard` applies. This table must come last.
#[mailbox]
#raft-node = 8192
"#
    )
}
