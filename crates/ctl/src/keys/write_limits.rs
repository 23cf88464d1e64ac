//! Finds out how much a server writes in one revision.

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{
            callboardpb::GetWriteLimitsRequest,
            etcdserverpb::{Compare, TxnRequest},
        },
        server_error::ServerErrorKind,
    },
};

use crate::keys::extension::call_extension;

/// The maximum number of operations that the search for `--max-txn-ops` considers.
const PROBED_OPERATIONS_MAX: usize = 1 << 16;

/// The limits of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteLimits {
    pub operations: usize,
    /// The size of the encoded request.
    pub bytes: usize,
    /// Whether the server has `WriteKeys`. Otherwise the limits are those of etcd's `Txn`.
    pub has_batches: bool,
}

impl WriteLimits {
    /// The defaults of etcd, which accepts 1.5 MiB including some fields that it adds.
    pub const ETCD: WriteLimits =
        WriteLimits { operations: 128, bytes: (3 << 19) - (4 << 10), has_batches: false };

    /// Queries the limits. The result may understate a number of operations above `wanted`.
    pub async fn of_server(context: &Context, wanted: usize) -> Result<WriteLimits, CommandError> {
        let mut limits = match call_extension(context, GetWriteLimitsRequest {}).await? {
            Some(limits) => WriteLimits {
                operations: limits.keys_max as usize,
                bytes: limits.bytes_max as usize,
                has_batches: true,
            },
            None => WriteLimits {
                operations: accepted_operations(context, wanted).await?,
                ..WriteLimits::ETCD
            },
        };
        if context.global.max_request_bytes > 0 {
            limits.bytes = limits.bytes.min(context.global.max_request_bytes);
        }
        Ok(limits)
    }

    /// Returns lower limits if `error` says that a transaction of this size was too large. Members
    /// can have different options, and etcd does not report its limit on bytes.
    pub fn after_rejection(
        self,
        error: &CommandError,
        operations: usize,
        bytes: usize,
    ) -> Option<WriteLimits> {
        match error.server_error? {
            ServerErrorKind::TooManyOperations => {
                Some(WriteLimits { operations: operations / 2, ..self })
            }
            ServerErrorKind::RequestTooLarge | ServerErrorKind::AboveReceiveLimit => {
                Some(WriteLimits { bytes: bytes / 2, ..self })
            }
            _ => None,
        }
    }
}

/// Returns `wanted`, or `--max-txn-ops` if that is lower. etcd does not report that option.
async fn accepted_operations(context: &Context, wanted: usize) -> Result<usize, CommandError> {
    let mut count = wanted.clamp(1, PROBED_OPERATIONS_MAX);
    let (mut accepted, mut rejected) = (1, count + 1);
    while accepted + 1 < rejected {
        // The server counts the comparisons before it rejects their empty keys, so the request is
        // small and needs no permission.
        let probe = TxnRequest { compare: vec![Compare::default(); count], ..<_>::default() };
        match context.call(probe).await.map_err(|error| (error.server_error, error)) {
            Ok(_) | Err((Some(ServerErrorKind::EmptyKey), _)) => accepted = count,
            Err((Some(ServerErrorKind::TooManyOperations), _)) => rejected = count,
            Err((_, error)) => return Err(error),
        }
        count = accepted.midpoint(rejected);
    }
    Ok(accepted)
}
