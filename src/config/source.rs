//! Where the options of a member come from. `doctor` needs that to suggest changes that take
//! effect.

use super::{env::Variables, flags::Flags};

/// The sources of the options, each as its kind and its name: the `file` and its path, or else
/// each `flag` and `variable`. A member without any has the single source `default`.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources(pub Vec<(&'static str, String)>);

impl ConfigSources {
    /// Adds the source `unit` if systemd runs this process as `etcd.service`, so that `doctor` names
    /// that unit and its environment file.
    #[must_use]
    pub fn with_unit(mut self) -> ConfigSources {
        let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        if groups.lines().any(|group| group.ends_with("/etcd.service")) {
            self.0.push(("unit", "etcd".to_owned()));
        }
        self
    }

    /// Lists the sources that [`super::read`] uses.
    pub fn of(flags: &Flags, variables: &Variables) -> ConfigSources {
        if let Some(path) = flags.config_file.clone().or_else(|| variables.config_file()) {
            let absolute = std::path::absolute(&path).map(|path| path.display().to_string());
            return ConfigSources(vec![("file", absolute.unwrap_or(path))]);
        }
        let flags = flags.raw.by_name().map(|(name, _)| ("flag", name.to_owned()));
        let variables = variables.option_variables().map(|name| ("variable", name.clone()));
        let mut places: Vec<_> = flags.chain(variables).collect();
        if places.is_empty() {
            places.push(("default", String::new()));
        }
        ConfigSources(places)
    }
}
