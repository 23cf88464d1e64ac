//! Logs a daily warning for each certificate in use that expires soon.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use jiff::Timestamp;
use tracing::warn;

use super::{
    CertificateMetrics,
    expiry::{DAY_SECONDS, Holder},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of warnings in a day beyond which those about clients are omitted.
const WARNINGS_MAX: usize = 256;

/// Watches the certificates of `ports`, which are named as in the metrics' label `of`, and those of
/// the clients. Never returns.
pub async fn warn_of_expiry(ports: Vec<(&'static str, Arc<CertificateMetrics>)>) {
    let mut log = ExpiryLog::default();
    loop {
        for (port, metrics) in &ports {
            for (holder, not_after) in log.due(port, metrics, Timestamp::now().as_second()) {
                write_warning(port, &holder, not_after, metrics.is_from_setup.load(Relaxed));
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn write_warning(of: &str, holder: &Holder, not_after: i64, is_from_setup: bool) {
    let (command, instructions) = holder.renewal(is_from_setup);
    let not_after = Timestamp::from_second(not_after).unwrap_or_default();
    let verb = if not_after > Timestamp::now() { "expires soon" } else { "has expired" };
    let (subject, user) = match holder {
        Holder::Member => ("this server's certificate", None),
        Holder::ClientCa | Holder::PeerCa => ("the CA certificate", None),
        Holder::Client(name) => ("a client's certificate", Some(name.as_str())),
    };
    warn!(of, user, %not_after, command, "{subject} {verb}. {instructions}");
}

/// The times of the last day's warnings, by port, client and expiry time.
#[derive(Default)]
struct ExpiryLog(BTreeMap<(&'static str, Option<String>, i64), i64>);

impl ExpiryLog {
    /// Returns the certificates that need a warning now, each with its expiry time.
    fn due(
        &mut self,
        port: &'static str,
        metrics: &CertificateMetrics,
        now: i64,
    ) -> Vec<(Holder, i64)> {
        self.0.retain(|_, logged_at| now - *logged_at < DAY_SECONDS);
        let mut expiring = Vec::new();
        let not_after = metrics.not_after.load(Relaxed);
        if not_after > 0 && now > metrics.warn_after.load(Relaxed) {
            expiring.push((None, not_after));
        }
        if port == "client" {
            metrics.connections.update_expiring_clients(now);
            if self.0.len() < WARNINGS_MAX {
                let clients = metrics.connections.expiring_clients().into_iter();
                expiring.extend(clients.map(|(name, not_after)| (Some(name), not_after)));
            }
        }
        let own = Holder::of_port(port, metrics.expires_with_ca.load(Relaxed));
        let mut due = Vec::new();
        for (client, not_after) in expiring {
            // Both directions of peer traffic usually share a certificate.
            let key = (port.trim_end_matches("-calls"), client.clone(), not_after);
            self.0.entry(key).or_insert_with(|| {
                due.push((client.map_or_else(|| own.clone(), Holder::Client), not_after));
                now
            });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_repeated_daily() {
        let (mut log, metrics) = (ExpiryLog::default(), CertificateMetrics::default());
        metrics.not_after.store(30 * DAY_SECONDS, Relaxed);
        let times = [0, 1, DAY_SECONDS, DAY_SECONDS + 1];
        assert_eq!(times.map(|now| log.due("peer", &metrics, now).len()), [0, 1, 0, 1]);
    }
}
