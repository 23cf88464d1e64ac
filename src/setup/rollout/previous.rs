//! Derives the files with which a host goes back. No withdrawn credential is among them.

use std::path::Path;

use crate::{
    setup::{
        member_files::{CONFIG, ENVIRONMENT, MemberFiles, Port, is_generated},
        options::{self, OptionsFile, differences, is_for_bootstrap},
        protocol::Plan,
    },
    tls::{
        name_revocation::is_revoked,
        summary::{CertificateSummary, parse_revocations},
    },
};

/// The options that follow the member's data and its entry in the cluster. With a former
/// `data-dir`, a member could vote from an outdated copy.
const IRREVERSIBLE: [&str; 3] = ["data-dir", "wal-dir", "initial-advertise-peer-urls"];

/// Returns the `new` files with the host's previous options. `None` if those are unknown.
pub(super) fn files_for_going_back(new: &MemberFiles, plan: &Plan) -> Option<MemberFiles> {
    let (previous, mut files) = (plan.previous.as_ref()?, new.clone());
    let parse = |text: &str| OptionsFile::parse(Path::new(CONFIG), text).ok();
    let (file, old) = (parse(&new.config)?, parse(&previous.config)?.options);
    let trust: Vec<_> = Port::ALL.iter().flat_map(|it| [it.files().ca, it.files().crl]).collect();
    let mut options = file.options.clone();
    for name in differences(&file.options, &old) {
        let value = file.options.get(name).and_then(toml::Value::as_str);
        let stays = is_for_bootstrap(name)
            || IRREVERSIBLE.contains(&name)
            || value.is_some_and(|file| trust.contains(&file))
            // The host keeps its own edits by itself.
            || plan.local_options.contains(name);
        if !stays {
            options::copy(name, &old, &mut options);
        }
    }
    files.config = file.text_with(&options);

    for (name, text) in previous.files.iter().filter(|(name, _)| !is_generated(name)) {
        match text {
            Some(text) => _ = files.others.insert(name.clone(), text.clone()),
            None if name == ENVIRONMENT => _ = files.others.remove(name),
            None => {}
        }
    }
    for port in Port::ALL {
        let pair = [port.files().certificate, port.files().key];
        let [certificate, key] = pair.map(|name| previous.files.get(name).cloned().flatten());
        if let Some((certificate, key)) = certificate.zip(key)
            && is_still_valid(&certificate, port, new)
        {
            files.others.extend(pair.map(str::to_owned).into_iter().zip([certificate, key]));
        }
    }
    // Another copy of the directory is then as current as it was before.
    if plan.changed_tls_files.is_empty() {
        files.versions.extend(previous.version.clone());
    }
    Some(files)
}

/// Returns whether a certificate is from a CA that the `new` files trust, and is not revoked by
/// them.
fn is_still_valid(text: &str, port: Port, new: &MemberFiles) -> bool {
    let file = |name| new.others.get(name).map_or("", String::as_str);
    let trusted = CertificateSummary::parse_all(file(port.files().ca)).unwrap_or_default();
    let revoked = parse_revocations(file(port.files().crl)).unwrap_or_default();
    CertificateSummary::parse(text).is_some_and(|certificate| {
        !is_revoked(&certificate, &revoked) && trusted.iter().any(|ca| certificate.is_signed_by(ca))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{setup::protocol::Previous, tls::ca};

    fn go_back(new: (&str, &[(&str, &str)]), old: (&str, &[(&str, Option<&str>)])) -> MemberFiles {
        let others =
            new.1.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        let files = old
            .1
            .iter()
            .map(|(name, text)| ((*name).to_owned(), text.map(str::to_owned)))
            .collect();
        let plan = Plan {
            previous: Some(Previous { config: old.0.to_owned(), files, version: None }),
            local_options: ["ui".to_owned()].into(),
            ..Plan::default()
        };
        let new = MemberFiles { config: new.0.to_owned(), others, ..MemberFiles::default() };
        files_for_going_back(&new, &plan).unwrap()
    }

    #[test]
    fn options_go_back_unless_they_hold_trust_or_data() {
        for (new, old, goes_back) in [
            ("max-txn-ops = 1\n", "max-txn-ops = 2\n", true),
            ("max-txn-ops = 1\n", "", true),
            ("", "max-txn-ops = 2\n", true),
            ("trusted-ca-file = \"/wrong\"\n", "trusted-ca-file = \"/right\"\n", true),
            ("trusted-ca-file = \"client-ca.crt\"\n", "trusted-ca-file = \"/retired\"\n", false),
            ("client-crl-file = \"client.crl\"\n", "", false),
            ("data-dir = \"/new\"\n", "", false),
            ("", "initial-root-password-file = \"root-password-hash\"\n", false),
            ("", "ui = false\n", false),
        ] {
            assert_eq!(go_back((new, &[]), (old, &[])).config, if goes_back { old } else { new });
        }
    }

    #[test]
    fn only_files_that_are_not_withdrawn_go_back() {
        let validity = ca::Validity { now: 0, days: 10 };
        let [current, retired] = [(); 2].map(|()| ca::create(validity).unwrap());
        let issue = |ca| ca::issue_member(ca, "n1", &[], validity).unwrap().certificate;
        let [valid, revoked, untrusted] = [&current, &current, &retired].map(issue);
        let serial = CertificateSummary::parse(&revoked).unwrap().serial;
        let crl = ca::revocation_list(&current, &BTreeMap::from([(serial, 0)]), 0).unwrap();
        let new = [
            ("peer-ca.crt", current.certificate.as_str()),
            ("peer.crl", &crl),
            ("peer.crt", "new"),
            ("peer.key", "new"),
            ("backup.key", "new"),
            (ENVIRONMENT, "new"),
        ];
        for (certificate, goes_back) in [(&valid, true), (&revoked, false), (&untrusted, false)] {
            let old = [
                ("peer-ca.crt", Some("old")),
                ("peer.crl", Some("old")),
                ("peer.crt", Some(certificate.as_str())),
                ("peer.key", Some("old")),
                ("backup.key", Some("old")),
                ("root-password-hash", Some("old")),
                (ENVIRONMENT, None),
            ];
            let files = go_back(("", &new), ("", &old)).others;
            let restored: Vec<_> = files.keys().filter(|name| files[*name] == "old").collect();
            assert_eq!(restored, ["backup.key", "peer.key"][..=usize::from(goes_back)].to_vec());
            assert_eq!(files["peer.crt"] == *certificate, goes_back);
            assert!(!files.contains_key(ENVIRONMENT));
        }
    }
}
