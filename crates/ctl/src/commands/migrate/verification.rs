//! Compares everything that a client would notice, and names what cannot be compared. The engine
//! compares keys, leases and room; this adds etcd's v2 store, users, roles and authentication.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Serialize;
use tonic::Code;

use super::{
    accounts::{Accounts, ROOT},
    cluster::Cluster,
    engine::{
        comparison::{Clusters, Comparison},
        contract::Error,
        pairs::{Pair, key_after},
    },
    host::SystemHost,
    remote::Remote,
    v2_cluster::{self, MARKER, V2Error},
    v2_tree::{NodeDifference, Tree},
};
use crate::{
    context::Context,
    error::CommandError,
    output::{Report, Text, to_json},
    progress::Progress,
    rpc::{
        RpcError,
        api::etcdserverpb::{AuthStatusRequest, AuthenticateRequest, RangeRequest},
        server_error::ServerErrorKind,
    },
};

/// The number of key names that are listed per request.
const PAGE_KEYS: i64 = 10_000;

/// The two clusters, and what is known about their differences in advance.
pub struct Verification<'a> {
    /// The old cluster. Only its settings can be used unless `has_v3` is set.
    pub old: &'a Cluster<'a>,
    pub new: &'a Cluster<'a>,
    /// Whether the old cluster serves the v3 API.
    pub has_v3: bool,
    /// The hidden nodes that the user has named, if the migration uses the v2 API.
    pub v2_hidden: Option<&'a [String]>,
    /// Whether clients can do without the keys of the v2 store.
    pub leaves_v2_keys: bool,
    /// Whether the cutover enables authentication.
    pub enables_auth: bool,
}

impl Verification<'_> {
    /// Compares the clusters, prints the result, and fails unless they are equal.
    pub async fn run(&self, context: &Context) -> Result<(), CommandError> {
        let progress = Progress::waiting(context, "comparing the clusters");
        let comparison = loop {
            match Box::pin(self.compare_all(context)).await {
                Err(Error::Compacted) => {
                    context.note("the revision being compared was compacted; starting over");
                }
                result => break result?,
            }
        };
        drop(progress);
        context.print(&Verdict { is_equal: comparison.different == 0, comparison: &comparison })?;
        match comparison.different {
            0 => Ok(()),
            count => Err(CommandError::failure(format!("{count} differences"))),
        }
    }

    async fn compare_all(&self, context: &Context) -> Result<Comparison, Error> {
        let (old, new, host) =
            (Remote::new(self.old), Remote::new(self.new), SystemHost::new(context));
        let mut clusters = Clusters { source: &old, target: &new, is_reverse: false };
        let mut comparison = Comparison::default();
        let store = self.read_v2_store().await?;
        if self.compares_v3_keys() {
            clusters = Clusters::of_latest_run(&old, &new).await?;
            // Callboard has one keyspace, so etcd's v2 keys also appear among its v3 keys.
            let is_v2_key = async |pair: &Pair| {
                let at_old = if clusters.is_reverse { &pair.target } else { &pair.source };
                let path = str::from_utf8(&pair.key).unwrap_or_default();
                let is_v2 = |(tree, _): &(Tree, _)| path == MARKER || tree.nodes.contains_key(path);
                Ok(at_old.is_none() && store.as_ref().is_ok_and(is_v2))
            };
            let revisions = clusters.current_revisions(&host).await?;
            comparison = clusters.compare_keys(revisions, is_v2_key).await?;
            clusters.compare_leases(&host, &mut comparison).await?;
        } else {
            comparison.not_compared.push("v3 leases, and v3 keys outside the v2 tree".to_owned());
        }
        if let Err(Error::Failed(text)) = clusters.compare_room(&mut comparison).await {
            let reason = text.lines().next().unwrap_or_default();
            comparison.not_compared.push(format!("alarms and the quota: {reason}"));
        }
        self.compare_v2_store(store, &mut comparison).await?;
        self.compare_accounts(clusters.is_reverse, &mut comparison).await?;
        if comparison.users > 0 {
            comparison.not_compared.push("passwords, which --switch compares".to_owned());
        }
        Ok(comparison)
    }

    /// Adds everything to a comparison of keys, leases and room.
    pub async fn complete(
        &self,
        is_reverse: bool,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        self.compare_v2_store(self.read_v2_store().await?, comparison).await?;
        self.compare_accounts(is_reverse, comparison).await
    }

    /// Whether the v3 keys are compared. In Callboard, they are the same as the v2 keys.
    fn compares_v3_keys(&self) -> bool {
        self.has_v3 && !(self.old.is_callboard && self.v2_hidden.is_some())
    }

    /// Returns the old cluster's v2 tree and the hidden paths in it, or else what is not compared.
    async fn read_v2_store(&self) -> Result<Result<(Tree, Vec<String>), String>, Error> {
        if self.old.is_callboard && self.v2_hidden.is_none() {
            return Ok(Err("empty v2 directories, and the TTLs of directories".to_owned()));
        }
        let client = v2_client(self.old)?;
        match client.check_health().await {
            Err(error) if self.v2_hidden.is_some() => return Err(CommandError::from(error).into()),
            Err(V2Error::Rejected { message, .. } | V2Error::NoResponse(message)) => {
                return Ok(Err(format!("etcd's v2 store, which cannot be read: {message}")));
            }
            Ok(()) => {}
        }
        let hidden = hidden_paths(self.new, self.v2_hidden.unwrap_or_default()).await;
        let tree = Tree::read(&client, &hidden).await.map_err(CommandError::from)?;
        Ok(Ok((tree, hidden)))
    }

    async fn compare_v2_store(
        &self,
        store: Result<(Tree, Vec<String>), String>,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let (old, hidden) = match store {
            Ok(store) => store,
            Err(what) => {
                comparison.not_compared.push(what);
                return Ok(());
            }
        };
        let what = "hidden v2 keys that the new cluster lacks; name them with migrate-v2 --hidden";
        comparison.not_compared.push(what.to_owned());
        if old.nodes.is_empty() && self.compares_v3_keys() {
            return Ok(());
        }
        if self.v2_hidden.is_none() {
            let what = "later writes to etcd's v2 store, which --switch does not block, \
                        and new v2 keys that a rollback needs there; use migrate-v2 for both";
            comparison.not_compared.push(what.to_owned());
        }
        let new = Tree::read(&v2_client(self.new)?, &hidden).await.map_err(CommandError::from)?;
        if !self.compares_v3_keys() {
            (comparison.old_revision, comparison.new_revision) =
                (old.index as i64, new.index as i64);
            comparison.keys = old.nodes.values().filter(|node| node.value.is_some()).count() as u64;
        }
        let losses = comparison.losses;
        for (path, difference) in old.differences(&new) {
            let difference = match difference {
                NodeDifference::Extra if self.compares_v3_keys() => continue,
                NodeDifference::Extra => "only in the new cluster",
                NodeDifference::Missing => "only in the old cluster",
                NodeDifference::Content => "different value",
                NodeDifference::Expiration => "different expiration time",
            };
            comparison.add_loss(format!("v2 store: {path}: {difference}"));
        }
        if self.leaves_v2_keys {
            comparison.losses = losses;
        } else if comparison.losses > losses && self.v2_hidden.is_none() {
            let hint =
                "`callboard migrate-v2` copies the v2 store; --leave-v2-keys switches without it";
            comparison.hint = Some(hint);
        }
        Ok(())
    }

    async fn compare_accounts(
        &self,
        is_reverse: bool,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let new = Accounts::read(self.new).await?;
        let old =
            if self.has_v3 { Accounts::read(self.old).await? } else { Some(Accounts::default()) };
        let mut is_enabled = self.has_v3 && is_auth_enabled(self.old).await?;
        let mut v2_names = BTreeSet::new();
        if !self.old.is_callboard {
            let client = v2_client(self.old)?;
            is_enabled |= client.is_auth_enabled().await;
            match client.account_names().await {
                Some(names) if names.is_empty() => {}
                Some(names) => {
                    comparison.not_compared.push("the permissions of v2 users".to_owned());
                    v2_names = names;
                }
                None => comparison.not_compared.push("v2 users and roles".to_owned()),
            }
        }
        if is_enabled != is_auth_enabled(self.new).await? && !self.enables_auth {
            let name = if is_enabled { "old" } else { "new" };
            comparison.add(format!("authentication: enabled only in the {name} cluster"));
        }
        let (Some(old), Some(mut new)) = (old, new) else {
            comparison.not_compared.push("users and roles, which only root can read".to_owned());
            return Ok(());
        };
        (comparison.users, comparison.roles) = (old.users.len(), old.roles.len());
        for (kind, name) in v2_names {
            let is_known = match kind {
                "user" => old.users.contains_key(&name) || new.users.remove(&name).is_some(),
                _ => old.roles.contains_key(&name) || new.roles.remove(&name).is_some(),
            };
            if !is_known && name != ROOT {
                comparison.add(format!("v2 {kind} {name}: only in the old cluster"));
            }
        }
        compare_names("user", &old.users, &new.users, is_reverse, comparison);
        // This role has all permissions, however a release lists them.
        let roles = [old.roles, new.roles].map(|mut roles| {
            roles.entry(ROOT.to_owned()).or_default().clear();
            roles
        });
        compare_names("role", &roles[0], &roles[1], is_reverse, comparison);
        Ok(())
    }
}

/// Compares users or roles. Those that only the destination has do not prevent a cutover.
fn compare_names<T: PartialEq>(
    kind: &str,
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
    is_reverse: bool,
    comparison: &mut Comparison,
) {
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let (difference, is_loss) = match (old.get(name), new.get(name)) {
            (old, new) if old == new => continue,
            (_, None) => ("only in the old cluster", !is_reverse),
            (None, _) => ("only in the new cluster", is_reverse),
            _ => ("different permissions", true),
        };
        comparison.losses += u64::from(is_loss);
        comparison.add(format!("{kind} {name}: {difference}"));
    }
}

async fn is_auth_enabled(cluster: &Cluster<'_>) -> Result<bool, RpcError> {
    let error = match cluster.call(AuthStatusRequest {}).await {
        Ok(status) => return Ok(status.enabled),
        // Before etcd 3.5, only a login reveals it.
        Err(error) if error.code() == Some(Code::Unimplemented) => {
            cluster.call(AuthenticateRequest::default()).await.err()
        }
        Err(error) => Some(error),
    };
    Ok(!error.is_some_and(|error| error.is(ServerErrorKind::AuthNotEnabled)))
}

fn v2_client(cluster: &Cluster<'_>) -> Result<v2_cluster::Cluster, CommandError> {
    let mut settings = cluster.settings().clone();
    settings.endpoints = cluster.client().endpoints().to_vec();
    v2_cluster::Cluster::new(&settings, cluster.client().credentials().cloned())
}

/// Returns `named` and the paths of the hidden v2 nodes in a Callboard cluster, whose v3 API lists
/// them. Without permission for that, the messages about hidden keys still hold.
pub async fn hidden_paths(cluster: &Cluster<'_>, named: &[String]) -> Vec<String> {
    let mut paths: BTreeSet<String> = named.iter().cloned().collect();
    let (mut key, range_end) = (Bytes::from_static(b"/"), Bytes::from_static(b"0"));
    let request =
        RangeRequest { range_end, keys_only: true, limit: PAGE_KEYS, ..Default::default() };
    while let Ok(page) = cluster.call(RangeRequest { key, ..request.clone() }).await {
        for name in page.kvs.iter().filter_map(|key| str::from_utf8(&key.key).ok()) {
            let end = |at: usize| name[at + 1..].find('/').map_or(name.len(), |len| at + 1 + len);
            paths.extend(name.match_indices("/_").map(|(at, _)| name[..end(at)].to_owned()));
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        key = key_after(&last.key);
    }
    paths.remove(MARKER);
    paths.into_iter().collect()
}

/// The printed result of a comparison.
#[derive(Serialize)]
struct Verdict<'a> {
    is_equal: bool,
    #[serde(flatten)]
    comparison: &'a Comparison,
}

impl Report for Verdict<'_> {
    fn simple(&self, text: &mut Text) {
        let Comparison {
            keys, leases, users, roles, different, old_revision, new_revision, ..
        } = self.comparison;
        let result = if self.is_equal { "equal" } else { "different" };
        text.line(&format!(
            "{result}: {keys} keys, {leases} leases, {users} users, {roles} roles, {different} \
             differences, at revision {old_revision} of the old cluster and {new_revision} of the new one"
        ));
        for line in self.comparison.details() {
            text.label(format!("{line}\n"));
        }
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}
