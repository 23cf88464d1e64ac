//! The metrics of the service catalog and the DNS server.

use std::sync::Arc;

use callboard_common::metric_names;

use super::load;
use crate::{
    actors::dns::RESPONSE_CODES,
    metrics::{Kind::Counter, Page},
    service::ApiContext,
};

pub fn write(page: &mut Page, api: &ApiContext) {
    let state = api.published.state.load_full();
    let catalog = api.catalog.recent(Arc::clone(&state));
    let keys = catalog.span(None);
    page.gauge(
        "callboard_services_instances",
        "Registered instances of all services.",
        catalog.instance_count() as u64,
    );
    page.gauge(
        metric_names::SERVICES_SKIPPED_KEYS,
        "Keys under the services prefix that are not valid instances.",
        catalog.skipped_count(&keys) as u64,
    );
    page.gauge(
        metric_names::SERVICES_LARGEST_SERVICE_INSTANCES,
        "Registered instances of the largest service.",
        catalog.largest_service_size() as u64,
    );
    let Some(dns) = &api.monitoring.dns else { return };
    page.gauge(
        metric_names::DNS_ADDRESS_LIMIT,
        "The value of dns-address-limit; 0 if responses have all addresses.",
        dns.address_limit.unwrap_or(0) as u64,
    );
    page.gauge(
        metric_names::DNS_AUTHORIZED,
        "0 if DNS refuses all queries because dns-user may not read any service, 1 otherwise.",
        u64::from(!dns.user.readable_part(state.auth(), &keys).is_empty()),
    );
    let codes = RESPONSE_CODES.iter().map(|&(_, code)| code);
    page.family(Counter, "callboard_dns_responses_total", "DNS responses by response code.")
        .by("code", codes.zip(dns.responses.iter().map(load)));
    page.counter(
        "callboard_dns_truncated_total",
        "DNS responses that did not have room for all answers.",
        load(&dns.truncated),
    );
    page.counter(
        "callboard_dns_connections_rejected_total",
        "DNS connections that were closed because of a connection limit.",
        load(&dns.rejected_connections),
    );
}
