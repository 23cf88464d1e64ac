//! Decides whether the CA of a certificate that was once accepted is still trusted.

use rustls::{
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, UnixTime},
};
use webpki::Error as ChainError;

use super::{Purpose, TrustStore};

/// The CAs that the certificates of open connections must be from.
#[derive(Debug)]
pub(super) struct TrustedCas {
    pub store: TrustStore,
    /// The purpose of the other side's certificates.
    pub purpose: Purpose,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl TrustedCas {
    /// Returns whether a chain that was valid at `accepted_at` no longer leads to a trusted CA.
    ///
    /// Dates do not count: expiry affects only new connections, and the renewed certificate of a CA
    /// begins after the handshake.
    pub fn lack_issuer_of(&self, chain: &[CertificateDer<'_>], accepted_at: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        !matches!(
            self.store.verify(leaf, intermediates, accepted_at, self.purpose, &self.algorithms),
            Ok(()) | Err(ChainError::CertNotValidYet { .. } | ChainError::CertExpired { .. })
        )
    }
}
