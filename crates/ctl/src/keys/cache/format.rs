//! The contents of a `--cache` file: a line with the version, a SHA-256 digest, and the Protobuf
//! message that the digest covers. See docs/internals/on-disk-format.md.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::rpc::api::mvccpb::KeyValue;
use prost::Message;
use sha2::{Digest as _, Sha256};

/// The beginning of a file of any version.
pub const MAGIC: &[u8] = b"callboard-cache ";
const VERSION: &[u8] = b"1\n";
const DIGEST_BYTES: usize = 32;

/// The keys that a command has read at one revision.
#[derive(Clone, PartialEq, Message)]
pub struct CachedKeys {
    #[prost(message, required, tag = "1")]
    pub origin: CacheOrigin,
    /// When the read began.
    #[prost(message, required, tag = "2")]
    pub read_at: HostTime,
    /// The age of the member's copy; 0 if the member was current.
    #[prost(uint64, tag = "3")]
    pub stale_seconds: u64,
    #[prost(uint64, tag = "4")]
    pub cluster_id: u64,
    /// 0 until a range has been read.
    #[prost(int64, tag = "5")]
    pub revision: i64,
    #[prost(message, repeated, tag = "6")]
    pub ranges: Vec<CachedRange>,
}

/// Identifies the cluster and the user, as far as that is possible without a member.
#[derive(Clone, PartialEq, Message)]
pub struct CacheOrigin {
    /// The sorted endpoints, or the domain and the name for DNS discovery.
    #[prost(string, repeated, tag = "1")]
    pub endpoints: Vec<String>,
    // Tag 2 is reserved, because existing files have it.
    #[prost(string, tag = "3")]
    pub user: String,
    /// The common name in `--cert`, which a renewal keeps.
    #[prost(string, optional, tag = "4")]
    pub common_name: Option<String>,
}

/// A point in time on both of the host's clocks.
#[derive(Clone, PartialEq, Message)]
pub struct HostTime {
    #[prost(uint64, tag = "1")]
    pub unix_millis: u64,
    /// Empty if the boot or the uptime is unknown.
    #[prost(string, tag = "2")]
    pub boot_id: String,
    #[prost(uint64, tag = "3")]
    pub uptime_millis: u64,
}

/// The result of reading one key or one prefix.
#[derive(Clone, PartialEq, Message)]
pub struct CachedRange {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    #[prost(message, repeated, tag = "3")]
    pub keys: Vec<KeyValue>,
    /// Whether the user may not read the range, and the command has continued without it.
    #[prost(bool, tag = "4")]
    pub is_denied: bool,
}

impl CachedKeys {
    pub fn to_file(&self) -> Vec<u8> {
        let message = self.encode_to_vec();
        [MAGIC, VERSION, &Sha256::digest(&message)[..], &message[..]].concat()
    }

    /// Returns `None` if the file is corrupt or has another version.
    pub fn from_file(bytes: &[u8]) -> Option<CachedKeys> {
        let rest = bytes.strip_prefix(MAGIC)?.strip_prefix(VERSION)?;
        let (digest, message) = rest.split_at_checked(DIGEST_BYTES)?;
        (Sha256::digest(message)[..] == *digest).then(|| CachedKeys::decode(message).ok())?
    }

    /// Returns the time since the keys were current, rounded up, by the clock that shows more.
    /// Returns `None` if no clock can tell.
    pub fn age(&self, now: &HostTime) -> Option<Duration> {
        let then = &self.read_at;
        let by_date = now.unix_millis.checked_sub(then.unix_millis);
        let millis = if !now.boot_id.is_empty() && now.boot_id == then.boot_id {
            by_date.max(now.uptime_millis.checked_sub(then.uptime_millis))?
        } else {
            by_date?.max(now.uptime_millis)
        };
        Some(Duration::from_secs(self.stale_seconds.saturating_add(millis / 1000 + 1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(unix_seconds: u64, boot_id: &str, uptime_seconds: u64) -> HostTime {
        let (unix_millis, uptime_millis) = (unix_seconds * 1000, uptime_seconds * 1000);
        HostTime { unix_millis, boot_id: boot_id.to_owned(), uptime_millis }
    }

    fn sample() -> CachedKeys {
        let keys = vec![KeyValue { key: "/a/k".into(), value: "v".into(), ..KeyValue::default() }];
        CachedKeys {
            origin: CacheOrigin {
                endpoints: vec!["n1:2379".to_owned()],
                user: "web".to_owned(),
                common_name: Some("host".to_owned()),
            },
            read_at: time(1000, "first", 50),
            stale_seconds: 4,
            cluster_id: 9,
            revision: 42,
            ranges: vec![
                CachedRange { key: "/a/".into(), range_end: "/a0".into(), keys, is_denied: false },
                CachedRange { key: "/b".into(), is_denied: true, ..CachedRange::default() },
            ],
        }
    }

    #[test]
    fn version_1_is_read_and_any_corruption_is_detected() {
        let golden = include_bytes!("version-1.cache");
        assert_eq!(CachedKeys::from_file(golden), Some(sample()));
        // The golden file also has the reserved field.
        assert_eq!(CachedKeys::from_file(&sample().to_file()), Some(sample()));
        for bit in 0..golden.len() * 8 {
            let mut flipped = golden.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(CachedKeys::from_file(&flipped), None);
            assert_eq!(CachedKeys::from_file(&golden[..bit / 8]), None);
        }
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_lower_the_age() {
        for (now, seconds) in [
            (time(1010, "first", 60), Some(15)),
            (time(1001, "first", 150), Some(105)),
            (time(900, "first", 150), Some(105)),
            (time(1500, "first", 60), Some(505)),
            (time(1500, "second", 20), Some(505)),
            (time(1001, "second", 20), Some(25)),
            (time(900, "second", 200), None),
        ] {
            assert_eq!(sample().age(&now), seconds.map(Duration::from_secs), "{now:?}");
        }
    }
}
