//! Selects what `backup restore --only` restores.

use bytes::Bytes;
use callboard_ctl::{
    backup::{PrefixContents, RestoredKey},
    keys::lifetime::Lifetimes,
};

use crate::storage::mvcc::{State, auth::KeySpan};

/// Returns the keys and empty v2 directories under a prefix that ends with a slash. Those with a
/// lease or a TTL are set apart, because they would become permanent.
pub(super) fn contents(state: &State, prefix: &[u8]) -> PrefixContents {
    let expiring_dirs = state.dirs.iter().filter(|dir| dir.lease.0 != 0);
    let lifetimes = Lifetimes {
        directories: expiring_dirs.map(|dir| dir.path.clone()).collect(),
        ..Lifetimes::default()
    };
    let is_permanent = |key: &[u8], lease: i64| !lifetimes.of(key, lease).expires();

    let mut contents =
        PrefixContents { prefix: prefix.to_vec().into(), ..PrefixContents::default() };
    for record in state.keys_in(&KeySpan::of_prefix(prefix)) {
        let key = Bytes::copy_from_slice(record.key());
        if is_permanent(&key, record.lease.0) {
            contents.keys.push(RestoredKey { key, value: Bytes::copy_from_slice(record.value()) });
        } else {
            contents.leased.push(key);
        }
    }
    for dir in &state.dirs {
        let children = [&dir.path[..], b"/"].concat();
        // A directory that contains a restored key exists implicitly.
        let next_key = contents.keys.partition_point(|restored| restored.key[..] < children[..]);
        let has_key =
            contents.keys.get(next_key).is_some_and(|next| next.key.starts_with(&children));
        if children.starts_with(prefix) && !has_key && is_permanent(&dir.path, dir.lease.0) {
            contents.directories.push(dir.path.clone());
        }
    }
    contents
}
