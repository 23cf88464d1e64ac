//! Describes what raising the cluster version changes, for `doctor` and `setup apply`.

/// The minor number of each cluster version that an operator raises a cluster to, and its effect.
const EFFECTS: [(u16, &str); 2] = [
    (10, "enables `--revert-on-failure`"),
    (
        11,
        "keeps a plain write from canceling the revert of a deployment's other keys, makes the \
         continuous backup record its history, and makes a job that copies \
         `member/snap/db` fail instead of saving no data",
    ),
];

/// A raise of the cluster version that every member supports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionRaise {
    /// The current cluster version, such as `0.5`.
    pub from: String,
    /// The latest version that the members support.
    pub to: String,
}

impl VersionRaise {
    /// Returns a sentence for each version that the raise reaches or passes, each followed by a space.
    pub fn effects(&self) -> String {
        let minor = |version: &str| version.strip_prefix("0.")?.parse::<u16>().ok();
        let (Some(from), Some(to)) = (minor(&self.from), minor(&self.to)) else {
            return String::new();
        };
        let gained = EFFECTS.iter().filter(|(version, _)| from < *version && *version <= to);
        let sentences = gained.map(|(version, effect)| format!("Version 0.{version} {effect}. "));
        sentences.collect::<Vec<_>>().concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raise_names_only_what_the_cluster_gains() {
        for (from, to, expected) in [
            ("0.5", "0.10", [true, false]),
            ("0.5", "0.11", [true, true]),
            ("0.10", "0.11", [false, true]),
            ("0.11", "0.12", [false, false]),
        ] {
            let effects = VersionRaise { from: from.to_owned(), to: to.to_owned() }.effects();
            let named = ["--revert-on-failure", "backup"].map(|text| effects.contains(text));
            assert_eq!(named, expected, "from {from} to {to}: {effects}");
        }
    }
}
