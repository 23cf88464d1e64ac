//! Drains: keys that take an instance, or all instances on a host, out of rotation.
//!
//! A drain is a separate key, so it outlives the registration. It is outside the folder of its
//! service, because other programs expect only instances there.

use std::collections::{BTreeMap, BTreeSet};

use super::{InstanceError, normalize_prefix, parse_host, split_key};

/// The folder of the drains under the services prefix. No service can have this name.
pub const DRAINS_NAME: &str = "_drained";

/// The subject of a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Drain {
    /// `PREFIX/_drained/instances/NAME/ID`.
    Instance {
        /// The name of the service.
        service: String,
        id: String,
    },
    /// `PREFIX/_drained/hosts/HOST`, with the host in the form of [`super::Instance::host`].
    Host(String),
}

impl Drain {
    /// Returns the drain of a host in any spelling.
    pub fn of_host(host: &str) -> Result<Drain, InstanceError> {
        parse_host(host.trim()).map(Drain::Host)
    }

    /// Parses a key without its prefix. Returns `None` if it is outside the folder of the drains.
    pub fn parse(relative_key: &[u8]) -> Option<Result<Drain, InstanceError>> {
        let rest = relative_key.strip_prefix(DRAINS_NAME.as_bytes())?.strip_prefix(b"/")?;
        Some(match split_key(rest) {
            Ok(("hosts", host)) => Drain::of_host(host),
            Ok(("instances", instance)) => split_key(instance.as_bytes())
                .map(|(service, id)| Drain::Instance { service: service.into(), id: id.into() })
                .map_err(|_| InstanceError::InvalidDrain),
            _ => Err(InstanceError::InvalidDrain),
        })
    }

    pub fn key(&self, prefix: &str) -> String {
        let prefix = normalize_prefix(prefix);
        match self {
            Drain::Instance { service, id } => {
                format!("{prefix}{DRAINS_NAME}/instances/{service}/{id}")
            }
            Drain::Host(host) => format!("{prefix}{DRAINS_NAME}/hosts/{host}"),
        }
    }
}

/// The complete keys of one drain. A host has several if they spell it differently.
type Keys = BTreeSet<String>;

/// A set of drains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drains {
    /// By service and ID.
    instances: BTreeMap<String, BTreeMap<String, Keys>>,
    hosts: BTreeMap<String, Keys>,
}

impl Drains {
    /// Records whether the complete `key` of a drain exists. Returns whether that has changed.
    pub fn set(&mut self, drain: Drain, key: &[u8], exists: bool) -> bool {
        let set_in = |drains: &mut BTreeMap<String, Keys>, name: String| {
            let keys = drains.entry(name.clone()).or_default();
            let key = String::from_utf8_lossy(key).into_owned();
            let has_changed = if exists { keys.insert(key) } else { keys.remove(&key) };
            if keys.is_empty() {
                drains.remove(&name);
            }
            has_changed
        };
        match drain {
            Drain::Host(host) => set_in(&mut self.hosts, host),
            Drain::Instance { service, id } => {
                let ids = self.instances.entry(service.clone()).or_default();
                let has_changed = set_in(ids, id);
                if ids.is_empty() {
                    self.instances.remove(&service);
                }
                has_changed
            }
        }
    }

    /// Returns the keys that drain an instance, directly or through its host.
    pub fn keys_for<'a>(
        &'a self,
        service: &str,
        id: &str,
        host: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let own = self.instances.get(service).and_then(|ids| ids.get(id));
        own.into_iter().chain(self.hosts.get(host)).flatten().map(String::as_str)
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        let instances = self.instances.values().flat_map(BTreeMap::values);
        instances.chain(self.hosts.values()).flatten().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_drained_until_all_of_its_spellings_are_deleted() {
        let mut drains = Drains::default();
        let mut set = |key: &str, exists| {
            drains.set(Drain::parse(key.as_bytes()).unwrap().unwrap(), key.as_bytes(), exists);
            drains.keys_for("web", "a/1", "::1").count()
        };
        assert_eq!(set("_drained/hosts/[0::1]", true), 1);
        assert_eq!(set("_drained/hosts/::1", true), 2);
        assert_eq!(set("_drained/instances/web/a/1", true), 3);
        assert_eq!(set("_drained/instances/Web/a/1", false), 3);
        assert_eq!(set("_drained/hosts/::1", false), 2);
        assert_eq!(set("_drained/hosts/[0::1]", false), 1);
        assert_eq!(set("_drained/instances/web/a/1", false), 0);
        assert_eq!(drains, Drains::default());
    }

    #[test]
    fn other_keys_in_the_folder_are_errors() {
        assert_eq!(Drain::parse(b"_drained-2/hosts/a"), None);
        for key in ["_drained/", "_drained/web/a", "_drained/instances/web", "_drained/hosts/a:80"]
        {
            assert!(Drain::parse(key.as_bytes()).unwrap().is_err(), "{key}");
        }
    }
}
