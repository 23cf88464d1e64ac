//! Compares everything that a client would notice, and names what cannot be compared. The engine
//! compares keys, leases and room; this adds etcd's v2 store, users, roles and authentication.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::{
    context::Context,
    error::CommandError,
    output::{Report, Text, to_json},
    progress::Progress,
    rpc::{
        RpcError,
        api::etcdserverpb::{AuthStatusRequest, AuthenticateRequest},
        server_error::ServerErrorKind,
    },
};
use serde::Serialize;
use tonic::Code;

use crate::{
    accounts::{Accounts, GUEST, ROOT},
    cluster::V3Cluster,
    engine::{
        comparison::{Clusters, Comparison},
        contract::Error,
        pairs::Pair,
    },
    host::SystemHost,
    passwords::{HashOrigin, hashes},
    remote::Remote,
    v2_cluster,
    v2_store::{Scope, V2Store},
};

/// The two clusters, and what is known about their differences in advance.
pub struct Verification<'a> {
    /// The old cluster. Only its settings can be used unless `has_v3` is set.
    pub old: &'a V3Cluster<'a>,
    pub new: &'a V3Cluster<'a>,
    /// Whether the old cluster serves the v3 API.
    pub has_v3: bool,
    pub v2_store: V2Store<'a>,
    /// Whether clients can do without the keys of the v2 store.
    pub leaves_v2_keys: bool,
    /// Whether the operator has checked the passwords of v2 users, which etcd does not expose.
    pub ignores_v2_passwords: bool,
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
        if self.compares_v3_keys() {
            clusters = Clusters::of_latest_run(&old, &new).await?;
            // Callboard has one keyspace, so etcd's v2 keys also appear among its v3 keys.
            let is_v2_key = async |pair: &Pair| {
                let at_old = if clusters.is_reverse { &pair.target } else { &pair.source };
                Ok(at_old.is_none() && self.v2_store.had(&pair.key).await?)
            };
            let revisions = clusters.current_revisions(&host).await?;
            comparison = clusters.compare_keys(revisions, true, is_v2_key).await?;
            clusters.compare_leases(&host, &mut comparison).await?;
        } else if self.has_v3 {
            comparison.not_compared.push("v3 leases, and v3 keys outside the v2 tree".to_owned());
        }
        if let Err(Error::Failed(text)) = clusters.compare_room(&mut comparison).await {
            let reason = text.lines().next().unwrap_or_default();
            comparison.add_uncompared(&format!("alarms and the quota: {reason}"));
        }
        self.complete(clusters.is_reverse, &mut comparison).await?;
        if comparison.users > 0 {
            self.compare_passwords(context, &mut comparison).await?;
        }
        Ok(comparison)
    }

    /// Compares password hashes. Those of etcd 3.4 differ between members, so any one may match.
    async fn compare_passwords(
        &self,
        context: &Context,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let mut different = hashes(context, self.new, None).await?.by_user;
        let others = self.old.client().endpoints().iter().map(|endpoint| Some(&endpoint[..]));
        for endpoint in [None].into_iter().chain(others) {
            match hashes(context, self.old, endpoint).await {
                Ok(old) => different
                    .retain(|name, hash| old.by_user.get(name).is_some_and(|old| old != hash)),
                Err(error) if endpoint.is_none() => return Err(error.into()),
                Err(_) => {}
            }
            if different.values().all(|hash| {
                hash.as_deref().is_some_and(|it| HashOrigin::of(it) == HashOrigin::Local)
            }) {
                break;
            }
        }
        for (name, hash) in different {
            if hash.is_some_and(|hash| HashOrigin::of(&hash) == HashOrigin::Local) {
                let what = format!("the password of {name}, which was set in the new cluster");
                comparison.not_compared.push(what);
            } else {
                comparison.add(format!("user {name}: different password; `migrate` copies it"));
            }
        }
        Ok(())
    }

    /// Adds everything to a comparison of keys, leases and room.
    pub async fn complete(
        &self,
        is_reverse: bool,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        self.compare_v2_store(self.scope(is_reverse), comparison).await?;
        self.compare_accounts(is_reverse, comparison).await
    }

    /// Returns the scope of a comparison of the v2 trees before a cutover.
    pub fn scope(&self, is_reverse: bool) -> Scope {
        match (self.compares_v3_keys(), is_reverse) {
            (false, _) => Scope::WholeTree,
            (true, false) => Scope::OldNodes,
            (true, true) => Scope::Rollback,
        }
    }

    /// Returns the writes to the inactive cluster that the active one lacks, although clients may
    /// have changed that one too.
    pub async fn uncopied_writes(&self, is_new_active: bool) -> Result<Comparison, Error> {
        let (old, new) = (Remote::new(self.old), Remote::new(self.new));
        let (source, target) = if is_new_active { (&old, &new) } else { (&new, &old) };
        let clusters = Clusters { source, target, is_reverse: !is_new_active };
        let is_v2_key = async |pair: &Pair| self.v2_store.had(&pair.key).await;
        let mut comparison = clusters.compare_uncopied(is_v2_key).await?;
        if is_new_active {
            self.compare_v2_store(Scope::AfterCutover, &mut comparison).await?;
        }
        Ok(comparison)
    }

    /// Whether the v3 keys are compared. In Callboard, they are the same as the v2 keys.
    fn compares_v3_keys(&self) -> bool {
        self.has_v3 && !(self.old.is_callboard && self.v2_store.named.is_some())
    }

    async fn compare_v2_store(
        &self,
        scope: Scope,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        if !self.leaves_v2_keys {
            return self.v2_store.compare(scope, comparison).await;
        }
        let mut left = Comparison::default();
        self.v2_store.compare(scope, &mut left).await?;
        comparison.add_excluded(&left);
        Ok(())
    }

    async fn compare_accounts(
        &self,
        is_reverse: bool,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let (old, new) = match (self.has_v3, is_reverse) {
            (false, _) => (Some(Accounts::default()), Accounts::read(self.new).await?),
            (_, false) => {
                (Accounts::read_for(self.old, self.new).await?, Accounts::read(self.new).await?)
            }
            (_, true) => {
                (Accounts::read(self.old).await?, Accounts::read_for(self.new, self.old).await?)
            }
        };
        let mut is_enabled = self.has_v3 && is_auth_enabled(self.old).await?;
        let mut v2_names = BTreeSet::new();
        if !self.old.is_callboard {
            let client = v2_cluster::V2Cluster::new(self.old)?;
            let v2_status = client.auth_status().await;
            if is_enabled && v2_status == Some(false) && !is_reverse {
                self.report_anonymous_v2_clients(new.as_ref(), comparison).await?;
            }
            is_enabled |= v2_status == Some(true);
            // The comparison of the keys reports a v2 API that does not respond at all.
            let is_required = !self.leaves_v2_keys && client.check_health().await.is_ok();
            if v2_status.is_none() && is_required {
                comparison.add_uncompared("v2 authentication, because /v2/auth/enable failed");
            }
            match client.account_names().await {
                Some(names) => v2_names = names,
                None if is_required || (!self.leaves_v2_keys && v2_status == Some(true)) => {
                    comparison.add_uncompared(
                        "v2 users and roles; pass --from-user=root with its v2 password",
                    );
                }
                None => {}
            }
        }
        if is_enabled != is_auth_enabled(self.new).await? && !self.enables_auth {
            let name = if is_enabled { "old" } else { "new" };
            comparison.add(format!("authentication: enabled only in the {name} cluster"));
            if is_enabled != is_reverse {
                comparison.losses += 1;
                comparison.hint.get_or_insert(
                    "run `callboard auth enable` in the destination, or pass --enable-auth",
                );
            }
        }
        let (Some(old), Some(mut new)) = (old, new) else {
            comparison
                .add_uncompared("users and roles; log in as root with --user and --from-user");
            return Ok(());
        };
        (comparison.users, comparison.roles) = (old.users.len(), old.roles.len());
        self.report_v2_passwords(&v2_names, comparison);
        for (kind, name) in v2_names {
            let is_known = match kind {
                "user" => old.users.contains_key(&name) || new.users.remove(&name).is_some(),
                _ => old.roles.contains_key(&name) || new.roles.remove(&name).is_some(),
            };
            if !is_known && name != ROOT {
                comparison.add(format!("v2 {kind} {name}: only in the old cluster"));
            } else if name != ROOT {
                let grants = async |cluster| {
                    Ok::<_, Error>(v2_cluster::V2Cluster::new(cluster)?.grants(kind, &name).await)
                };
                let at_old = grants(self.old).await?;
                if at_old.is_none() || at_old != grants(self.new).await? {
                    comparison.add(format!("v2 {kind} {name}: different permissions"));
                }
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

    /// Reports that v2 clients need no login in etcd, although v3 clients do. In the new cluster, one
    /// setting applies to both.
    async fn report_anonymous_v2_clients(
        &self,
        new: Option<&Accounts>,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let is_accepted = self.ignores_v2_passwords || self.leaves_v2_keys;
        let has_guest = new.is_some_and(|accounts| accounts.roles.contains_key(GUEST));
        if !is_accepted && !has_guest && self.v2_store.is_used().await? {
            comparison.add_uncompared(
                "the access of v2 clients, which need no login in etcd, but will need one; give them \
                 a user, and pass --ignore-v2-passwords",
            );
        }
        Ok(())
    }

    /// Reports that the v2 users among `names` may have other passwords in the new cluster.
    fn report_v2_passwords(&self, names: &BTreeSet<(&str, String)>, comparison: &mut Comparison) {
        let users: Vec<_> = names.iter().filter(|it| it.0 == "user").map(|it| &it.1[..]).collect();
        if users.is_empty() {
            return;
        }
        let what = format!("the passwords of the v2 users {}", users.join(", "));
        if self.ignores_v2_passwords || self.leaves_v2_keys {
            comparison.not_compared.push(format!("as requested, {what}"));
        } else {
            comparison.add_uncompared(&format!(
                "{what}; check that they work in both clusters, and pass --ignore-v2-passwords"
            ));
        }
    }
}

/// Compares users or roles. One that only the destination has may have been deleted in the source,
/// except for root, without which the destination could not use authentication.
fn compare_names<T: PartialEq>(
    kind: &str,
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
    is_reverse: bool,
    comparison: &mut Comparison,
) {
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let (cluster, is_at_destination) = match (old.get(name), new.get(name)) {
            (old, new) if old == new => continue,
            (_, None) => ("old", is_reverse),
            (None, _) => ("new", !is_reverse),
            _ => {
                comparison.add_loss(format!("{kind} {name}: different permissions"));
                continue;
            }
        };
        let difference = format!("{kind} {name}: only in the {cluster} cluster");
        if !is_at_destination {
            comparison.add_loss(difference);
        } else if name == ROOT && !is_reverse {
            comparison.add(difference);
        } else {
            comparison.add_extra(difference);
        }
    }
}

pub async fn is_auth_enabled(cluster: &V3Cluster<'_>) -> Result<bool, RpcError> {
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
