//! Describes a request for the audit log. The description is created before the request is handled,
//! so it holds truncated copies of keys and names.

/// The maximum number of writes listed for a transaction that has not succeeded. Anyone can send one.
pub const FAILED_WRITES_MAX: usize = 128;
/// The maximum number of bytes logged for a key or name.
pub const TEXT_BYTES_MAX: usize = 1024;

/// Marks the response to a write that has only renewed a TTL, which is not recorded.
pub struct KeepAlive;

/// An operation, with the keys and names that it affects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditedOperation {
    /// The name of the operation: `put`, `lease-grant`, …
    pub op: &'static str,
    /// Whether the operation is always logged. Otherwise it is logged only when rejected.
    pub is_logged: bool,
    /// The key range, if any.
    pub keys: Option<AuditedKeys>,
    /// The users, roles, leases and members affected, each with its JSON field name.
    pub detail: Vec<(&'static str, String)>,
    /// The writes in a transaction's success branch.
    pub success_writes: Vec<AuditedKeys>,
    /// The writes in a transaction's failure branch.
    pub failure_writes: Vec<AuditedKeys>,
}

/// A key range and the operation on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedKeys {
    /// `put` or `delete`. Empty if [`AuditedOperation::op`] already names the operation.
    pub op: &'static str,
    /// The first [`TEXT_BYTES_MAX`] bytes of the key.
    pub key: Vec<u8>,
    /// The length of the key before truncation.
    pub key_bytes: usize,
    /// The first [`TEXT_BYTES_MAX`] bytes of the range end. Empty for a single key.
    pub range_end: Vec<u8>,
}

impl AuditedKeys {
    /// Creates a range, truncating long keys.
    pub fn new(op: &'static str, key: &[u8], range_end: &[u8]) -> AuditedKeys {
        let cut = |bytes: &[u8]| bytes[..bytes.len().min(TEXT_BYTES_MAX)].to_vec();
        AuditedKeys { op, key: cut(key), key_bytes: key.len(), range_end: cut(range_end) }
    }
}

impl AuditedOperation {
    /// Creates an operation that is always logged.
    pub fn of(op: &'static str) -> AuditedOperation {
        AuditedOperation { op, is_logged: true, ..AuditedOperation::default() }
    }

    /// Creates an operation that is logged only when rejected.
    pub fn rejections_only(op: &'static str) -> AuditedOperation {
        AuditedOperation { op, ..AuditedOperation::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(self, key: &[u8]) -> AuditedOperation {
        self.range(key, b"")
    }

    /// Sets the key range.
    #[must_use]
    pub fn range(mut self, key: &[u8], range_end: &[u8]) -> AuditedOperation {
        self.keys = Some(AuditedKeys::new("", key, range_end));
        self
    }

    /// Adds a JSON field. The value must not be a secret.
    #[must_use]
    pub fn details(mut self, name: &'static str, value: impl AsRef<str>) -> AuditedOperation {
        let value = value.as_ref();
        let mut end = value.len().min(TEXT_BYTES_MAX);
        while !value.is_char_boundary(end) {
            end -= 1;
        }
        self.detail.push((name, value[..end].to_owned()));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_truncated_at_a_character_boundary() {
        let operation =
            AuditedOperation::of("user-add").details("name", format!("x{}", "ä".repeat(1000)));
        assert_eq!(operation.detail[0].1.len(), TEXT_BYTES_MAX - 1);
        let operation = AuditedOperation::of("put").key(&[b'k'; 5000]);
        let keys = operation.keys.unwrap();
        assert_eq!((keys.key.len(), keys.key_bytes), (TEXT_BYTES_MAX, 5000));
    }
}
