//! Keeps the endpoints of the saved context in step with a change of membership.
//!
//! Only the contexts that `callboard setup` has written are changed. For others, the user gets the
//! command.

use callboard_client::{
    context::Context,
    rpc::{api::etcdserverpb::Member, tls::is_secure_by_default},
    saved_contexts::{ContextFiles, SavedContexts},
};
use callboard_common::{dial::address_of, quoting::shell_quoted};

use crate::cluster::members::is_replica;

/// The client port of every member from `callboard setup`.
const CLIENT_PORT: u16 = 2379;

/// A change of membership that the cluster has made.
pub struct MemberChange<'a> {
    /// The members before or after the change.
    pub members: &'a [Member],
    pub removed: Option<&'a Member>,
    pub added: Option<&'a Member>,
}

impl MemberChange<'_> {
    /// Updates the command's context. A failure is only reported, because the change has been made.
    pub fn update_context(&self, context: &Context) {
        let Some((files, mut saved, used)) = load(context, self.members) else { return };
        let is_secure = is_secure_by_default(&context.global);
        let Some(directory) = saved.contexts[used].setup_directory().map(ToOwned::to_owned) else {
            let old = &saved.contexts[used].endpoints;
            let new = self.applied_to(old, is_secure);
            if !new.starts_with(old) {
                let (name, endpoints) = (shell_quoted(used), shell_quoted(&new.join(",")));
                context.note(format_args!(
                    "the context {used} still lists the removed member; to update it, run \
                     `callboard context save {name} --endpoints {endpoints}`"
                ));
            }
            return;
        };
        let mut notes = Vec::new();
        for (name, other) in &mut saved.contexts {
            let new = self.applied_to(&other.endpoints, is_secure);
            if other.setup_directory() == Some(&directory) && new != other.endpoints {
                notes.push(format!("the context {name} now has the endpoints {}", new.join(",")));
                other.endpoints = new;
            }
        }
        if !notes.is_empty()
            && let Err(error) = files.store(&saved)
        {
            notes = vec![format!(
                "cannot update the context {used}: {error}; set its endpoints with \
                 `callboard context save`"
            )];
        }
        for note in notes {
            context.note(note);
        }
    }

    /// Returns a context's endpoints after the change. Tunnels and load balancers are kept.
    fn applied_to(&self, endpoints: &[String], is_secure: bool) -> Vec<String> {
        let has = |member: &Member, endpoint: &String| has_endpoint(member, endpoint, is_secure);
        let is_listed = |member: &Member| endpoints.iter().any(|it| has(member, it));
        let remaining =
            || self.members.iter().filter(|it| self.removed.is_none_or(|old| old.id != it.id));
        let mut new = endpoints.to_vec();
        if !self.members.iter().chain(self.removed).any(is_listed) {
            return new;
        }
        if let Some(removed) = self.removed {
            new.retain(|it| !has(removed, it) || remaining().any(|member| has(member, it)));
        }
        if let Some(added) = self.added.filter(|added| !is_listed(added)) {
            new.extend(added.client_ur_ls.iter().cloned());
        }
        // A context without endpoints would select the default one.
        if new.is_empty() {
            let voters = remaining().filter(|member| !is_replica(member));
            new.extend(voters.flat_map(|member| &member.client_ur_ls).cloned());
        }
        new
    }
}

/// Whether the command has reached these members through a context from `callboard setup`.
pub fn is_from_setup(context: &Context, members: &[Member]) -> bool {
    load(context, members)
        .is_some_and(|(_, saved, used)| saved.contexts[used].setup_directory().is_some())
}

/// Returns the command's `--context` flag, without which `setup` could select another cluster.
pub fn context_flag(context: &Context) -> String {
    let name = context.global.context.as_ref().filter(|_| context.global.given.is_flag("context"));
    name.map_or_default(|name| format!(" --context {}", shell_quoted(name)))
}

/// Returns the saved contexts and the name of the command's context, unless flags or variables have
/// directed the command to another cluster.
fn load<'a>(
    context: &'a Context,
    members: &[Member],
) -> Option<(ContextFiles, SavedContexts, &'a str)> {
    let global = &context.global;
    let (name, files) = (global.context.as_deref()?, ContextFiles::find(&context.environment)?);
    let saved = files.load().ok()?;
    let used = saved.contexts.get(name)?;
    let is_secure = is_secure_by_default(global);
    let is_member = |url: &String| members.iter().any(|it| has_endpoint(it, url, is_secure));
    let has_own_endpoints = global.discovery_srv == used.discovery_srv
        && global.endpoints.iter().all(|endpoint| used.endpoints.contains(endpoint));
    let is_same_cluster =
        has_own_endpoints || (global.cacert == used.cacert && used.endpoints.iter().any(is_member));
    is_same_cluster.then_some((files, saved, name))
}

/// Whether an endpoint is one of a member's client URLs. A member that has never started has none,
/// and gets the one that `setup member` would have saved.
fn has_endpoint(member: &Member, endpoint: &str, is_secure: bool) -> bool {
    let is_same = |url: &str| address_of(url, is_secure) == address_of(endpoint, is_secure);
    if member.client_ur_ls.is_empty() {
        let mut hosts = member.peer_ur_ls.iter().filter_map(|url| url.rsplit_once(':'));
        return hosts.any(|(host, _)| is_same(&format!("{host}:{CLIENT_PORT}")));
    }
    member.client_ur_ls.iter().any(|url| is_same(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endpoints_of_the_changed_members_change() {
        let member = |id, host| Member {
            id,
            client_ur_ls: vec![format!("https://{host}:1"), "https://shared:1".to_owned()],
            ..Member::default()
        };
        let members = [member(1, "a"), member(2, "b")];
        let new = Member { client_ur_ls: vec!["https://c:1".to_owned()], ..Member::default() };
        for (before, added, after) in [
            ("a:1 b:1 https://b:1/ shared:1 tunnel:1", None, "a:1 shared:1 tunnel:1"),
            ("b:1", None, "https://a:1 https://shared:1"),
            ("a:1 b:1", Some(&new), "a:1 https://c:1"),
            ("a:1 c:1", Some(&new), "a:1 c:1"),
            ("tunnel:1", Some(&new), "tunnel:1"),
        ] {
            let change = MemberChange { members: &members, removed: Some(&members[1]), added };
            let endpoints: Vec<_> = before.split(' ').map(str::to_owned).collect();
            assert_eq!(change.applied_to(&endpoints, true).join(" "), after, "{before}");
        }
    }
}
