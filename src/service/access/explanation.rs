//! Explains a denial to its user, as in `user web lacks write permission for the key /app/color`.

use std::{fmt, sync::Arc};

use callboard_common::activity::encode_key;

use crate::{
    command::{KeyRange, prefix_range_end},
    storage::v3::MissingPermission,
};

/// Longer keys and names are cut off, so that an explanation fits in a header.
const SHOWN_BYTES_MAX: usize = 256;

/// Why a user with valid credentials was denied access. It is displayed as one line of ASCII, with
/// percent-encoded keys and names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    Lacks {
        user: Arc<str>,
        permission: MissingPermission,
    },
    /// The name in the client's certificate is not that of a user.
    UnknownUser(Arc<str>),
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (user, permission) = match self {
            Denial::Lacks { user, permission } => (shown(user.as_bytes()), permission),
            Denial::UnknownUser(user) => {
                let user = shown(user.as_bytes());
                return write!(f, "user {user}, named by the client certificate, does not exist");
            }
        };
        let (access, keys) = match permission {
            MissingPermission::Read(keys) => ("read", describe(keys)),
            MissingPermission::Write(keys) => ("write", describe(keys)),
            MissingPermission::ReadKeysOfLease => ("read", "a key attached to a lease".into()),
            MissingPermission::WriteKeysOfLease => ("write", "a key attached to the lease".into()),
            MissingPermission::Root => return write!(f, "user {user} lacks the role root"),
        };
        write!(f, "user {user} lacks {access} permission for {keys}")
    }
}

fn describe(keys: &KeyRange) -> String {
    let key = shown(&keys.key);
    match (&keys.key[..], &keys.range_end[..]) {
        (_, []) => format!("the key {key}"),
        ([] | [0], [0]) => "all keys".to_owned(),
        (_, [0]) => format!("the keys from {key} on"),
        (prefix, end) if end == prefix_range_end(prefix) => format!("the prefix {key}"),
        (_, end) => format!("the keys from {key} to {}", shown(end)),
    }
}

fn shown(text: &[u8]) -> String {
    if text.len() > SHOWN_BYTES_MAX {
        format!("{}...", encode_key(&text[..SHOWN_BYTES_MAX]))
    } else {
        encode_key(text)
    }
}
