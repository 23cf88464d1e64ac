//! `cluster.toml`: the user's description of the cluster, from which the members' files follow.

use std::{collections::BTreeMap, path::Path};

use callboard_client::error::CommandError;
use serde::Deserialize;
use toml::{Table, Value};
use toml_edit::{Array, DocumentMut, TableLike};

use crate::{
    setup::{
        console::explained,
        names::{MemberAddress, normalized_host},
        options::{self, Options, OptionsFile, set_value, subtable},
    },
    tls::ca::DAYS_MAX,
};

pub const FILE: &str = "cluster.toml";

pub const TEMPLATE: &str = r#"# Describes the cluster. After a change, run `callboard setup apply`.

# Further names in every member's certificate, such as "kv.example.com" for a load balancer.
names = []

# Options for all members, such as backup-to = "/mnt/backup". `callboard help serve` lists them.
[options]

# Mailbox sizes for all members, such as raft-node = 16384.
[options.mailbox]

# A member can also have `names`, `options`, and a destination such as ssh = "admin@10.0.0.1".
[members]
"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields {
    names: Vec<String>,
    days: Option<u32>,
    options: Table,
    members: BTreeMap<String, MemberFields>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberFields {
    host: String,
    ssh: Option<String>,
    #[serde(default)]
    names: Vec<String>,
    #[serde(default)]
    options: Table,
}

/// The parsed file. Methods that take `Option<&str>` apply to that member, or else to all members.
pub struct Description {
    document: DocumentMut,
    fields: Fields,
}

impl Description {
    /// Parses and checks `text`. Errors name `path`.
    pub fn parse(path: &Path, text: &str) -> Result<Description, CommandError> {
        let invalid = |reason: String| {
            CommandError::input(format!("{}: {}", path.display(), reason.trim_end()))
        };
        let document = text.parse::<DocumentMut>().map_err(|it| invalid(it.to_string()))?;
        let fields: Fields = toml::from_str(text).map_err(|error| {
            invalid(error.to_string())
                .with_hint("options belong in [options], and mailbox sizes in [options.mailbox]")
        })?;
        if fields.days.is_some_and(|days| !(1..=DAYS_MAX).contains(&days)) {
            return Err(invalid(format!("days must be from 1 to {DAYS_MAX}")));
        }
        for (name, member) in &fields.members {
            let address = MemberAddress::parse(&format!("{name}={}", member.host));
            if address.map_err(|error| invalid(explained(error)))?.name != *name {
                return Err(invalid(format!("invalid name {name:?}")));
            }
        }
        for table in fields.members.values().map(|it| &it.options).chain([&fields.options]) {
            let file = OptionsFile::parse(path, &table.to_string())?;
            if let Some(name) = file.options.keys().find(|name| !can_describe(name)) {
                return Err(invalid(format!("{name} applies only to a single startup; remove it")));
            }
        }
        Ok(Description { document, fields })
    }

    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the validity period of new certificates, unless it is the default.
    pub fn days(&self) -> Option<u32> {
        self.fields.days
    }

    pub fn members(&self) -> Vec<MemberAddress> {
        self.fields.members.keys().filter_map(|name| self.member(name)).collect()
    }

    pub fn member(&self, name: &str) -> Option<MemberAddress> {
        MemberAddress::parse(&format!("{name}={}", self.fields.members.get(name)?.host)).ok()
    }

    /// Returns the destination at which `ssh` reaches a member's host.
    pub fn ssh_destination(&self, member: &MemberAddress) -> String {
        let ssh = self.fields.members.get(&member.name).and_then(|it| it.ssh.as_deref());
        ssh.map(str::trim).filter(|it| !it.is_empty()).unwrap_or(&member.host).to_owned()
    }

    pub fn names(&self, member: Option<&str>) -> Vec<String> {
        let names = member.map_or(&self.fields.names, |name| &self.fields.members[name].names);
        let names = names.iter().flat_map(|text| text.split(',')).map(normalized_host);
        names.filter(|name| !name.is_empty()).collect()
    }

    pub fn options(&self, member: Option<&str>) -> Options {
        let members = &self.fields.members;
        options::flatten(member.map_or(&self.fields.options, |name| &members[name].options))
    }

    pub fn set_days(&mut self, days: u32) {
        self.edit(None, |table| set_value(table, "days", i64::from(days).into()));
    }

    /// Adds a member or changes its host. A destination for `ssh` keeps only its user.
    pub fn set_host(&mut self, member: &MemberAddress) {
        let old = self.member(&member.name).filter(|old| old != member);
        let destination = old.map(|old| self.ssh_destination(&old));
        self.edit(Some(&member.name), |table| {
            set_value(table, "host", member.host.as_str().into());
            let Some(destination) = destination else { return };
            match destination.trim_start_matches("ssh://").rsplit_once('@') {
                Some((user, _)) => {
                    set_value(table, "ssh", format!("{user}@{}", member.host).into());
                }
                None => _ = table.remove("ssh"),
            }
        });
    }

    pub fn remove_member(&mut self, name: &str) {
        self.edit(None, |table| _ = subtable(table, "members").remove(name));
    }

    pub fn add_name(&mut self, member: Option<&str>, name: &str) {
        let names: Array = self.names(member).iter().map(String::as_str).chain([name]).collect();
        self.edit(member, |table| set_value(table, "names", names.into()));
    }

    pub fn set_option(&mut self, member: Option<&str>, name: &str, value: Option<&Value>) {
        if self.options(member).get(name) != value {
            self.edit(member, |table| options::set(subtable(table, "options"), name, value));
        }
    }

    fn edit(&mut self, member: Option<&str>, change: impl FnOnce(&mut dyn TableLike)) {
        let top = self.document.as_table_mut();
        change(match member {
            Some(name) => subtable(subtable(top, "members"), name),
            None => top,
        });
        self.fields = toml::from_str(&self.text()).expect("an edit keeps the file's structure");
    }
}

/// Returns whether an option can be part of the description, which holds for every startup.
pub fn can_describe(option: &str) -> bool {
    !options::is_for_bootstrap(option)
        && !["force-new-cluster", "unsafe-quorum-bootstrap"].contains(&option)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Description, String> {
        Description::parse(Path::new(FILE), text).map_err(explained)
    }

    #[test]
    fn any_layout_can_be_edited() {
        for text in [
            "[members.'a.b']\r\nhost = ' OLD. '\r\nssh = 'me@old'\r\n",
            "members = { 'a.b' = { host = 'old', ssh = 'me@alias' } }",
            "members.'a.b'.host = 'old'\nmembers.'a.b'.ssh = 'ssh://me@old'",
        ] {
            let mut description = parse(text).unwrap();
            let members = ["a.b=new", "c=other"].map(|it| MemberAddress::parse(it).unwrap());
            for member in &members {
                description.set_host(member);
                description.set_option(Some(&member.name), "mailbox-store", Some(&7.into()));
            }
            let description = parse(&description.text()).unwrap();
            assert_eq!(description.members(), members);
            assert_eq!(description.ssh_destination(&members[0]), "me@new");
            assert_eq!(description.options(Some("a.b"))["mailbox-store"], 7.into());
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, reason) in [
            ("[mailbox]\nstore = 1", "[options.mailbox]"),
            ("[options.mailbox]\nraft_node = 1", "mailbox.raft-node"),
            ("[options.mailbox]\nbackup-to = '/b'", "outside of mailbox"),
            ("[options]\nforce-new-cluster = true", "single startup"),
            ("[members.'../a']\nhost = 'a'", "invalid name"),
            ("[members.a]\nhost = '-oX'", "a host name"),
            ("days = 0", "days must be"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
