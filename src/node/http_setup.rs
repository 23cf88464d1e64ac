//! Creates the parts of the HTTP server that depend on the configuration: authenticator, audit log
//! and limits.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{RunError, boot};
use crate::{
    audit_log::{AuditLog, AuditLogConfig},
    clock::wall_clock,
    config::{AuditFile, AuthToken, ClientLimits, Config, UiListeners},
    http::server::HttpServerConfig,
    service::{
        ApiConfig, Dashboard, Http2Config,
        auth::{
            Authenticator, Tokens,
            jwt::{Jwt, KeyError},
        },
        limits::LimitsConfig,
    },
};

/// etcd's default, which it also uses for 0.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Creates the authenticator. Reads the key files of `--auth-token`.
pub(super) fn authenticator(config: &Config) -> Result<Authenticator, RunError> {
    let tokens = match &config.auth.token {
        AuthToken::Simple if config.auth.token_ttl.is_zero() => Tokens::Simple { ttl: TTL_DEFAULT },
        AuthToken::Simple => Tokens::Simple { ttl: config.auth.token_ttl },
        AuthToken::Jwt { sign_method, pub_key, priv_key, ttl } => {
            let read = |option, path: &Option<PathBuf>| {
                path.as_deref().map(|path| read_key(option, path)).transpose()
            };
            let (public, private) = (read("pub-key", pub_key)?, read("priv-key", priv_key)?);
            let jwt = Jwt::new(sign_method, public.as_deref(), private.as_deref(), *ttl);
            let jwt = jwt.map_err(|error| {
                let file = match &error {
                    KeyError::Private(_) => priv_key.as_ref(),
                    KeyError::Public(_) | KeyError::Mismatch => pub_key.as_ref(),
                    _ => None,
                };
                let value = file.map_or(sign_method.clone(), |file| file.display().to_string());
                auth_token_error(value, io::Error::other(error))
            })?;
            Tokens::Jwt(Box::new(jwt))
        }
    };
    Ok(Authenticator::new(tokens, config.auth.bcrypt_cost))
}

/// Opens the audit log. `None` if `--audit-log` is not set.
pub(super) fn open_audit_log(config: &Config) -> Result<Option<AuditLog>, RunError> {
    let Some(AuditFile { path, max_bytes, max_files }) = config.log.audit.clone() else {
        return Ok(None);
    };
    let url = path.display().to_string();
    let settings = AuditLogConfig { path, max_bytes, max_files };
    let opened = AuditLog::open(&settings, boot::memory_table(config).audit_log);
    opened.map(Some).map_err(|error| RunError::Listen { setting: "audit-log", url, error })
}

/// Returns the limits on concurrent requests.
pub(super) fn limits(config: &Config) -> LimitsConfig {
    let ClientLimits { leases, writes, reads, large, held, watches, .. } = config.limits;
    let memory = boot::memory_table(config);
    let response_bytes = (config.limits.response_bytes)
        .map_or(memory.responses, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let (watch_events, queued_reads) = (config.mailbox.watch, config.mailbox.large_reads);
    // More threads would only take the cores from other requests.
    let large = large.min(std::thread::available_parallelism().map_or(1, usize::from));
    LimitsConfig {
        leases,
        writes,
        reads,
        large,
        queued_reads,
        held,
        response_bytes,
        large_request_bytes: memory.large_requests,
        large_write_bytes: memory.large_writes,
        small_write_bytes: memory.small_writes,
        queued_write_bytes: 4 * memory.raft_log,
        store_bytes: config.keyspace.quota_backend_bytes.map(|quota| quota.min(memory.store)),
        compacted_bytes: memory.compacted_versions,
        watches,
        watch_events,
    }
}

/// Returns the HTTP server's options. With 0 `workers`, it has no dedicated threads.
pub(super) fn server_config(config: &Config, workers: usize) -> HttpServerConfig {
    let ClientLimits { connections, connections_per_address, idle_timeout, .. } = config.limits;
    HttpServerConfig {
        workers,
        connections_max: connections,
        connections_per_address,
        idle_timeout,
        ..HttpServerConfig::default()
    }
}

/// Returns the options of the API handlers.
pub(super) fn api_config(config: &Config) -> ApiConfig {
    ApiConfig {
        max_request_bytes: config.serving.max_request_bytes as usize,
        watch_progress_interval: config.serving.watch_progress_notify_interval,
        cors: config.serving.cors.clone(),
        enable_v2: config.serving.enable_v2,
        enable_gateway: config.serving.enable_grpc_gateway,
        client_cert_auth: config.auth.client_cert_auth,
        metrics_auth: config.auth.metrics_auth,
        dashboard: match config.serving.ui {
            UiListeners::Off => Dashboard::Off,
            UiListeners::Clients => Dashboard::Clients,
            UiListeners::Http => Dashboard::Http,
            UiListeners::Metrics => Dashboard::Metrics,
        },
        max_txn_ops: config.serving.max_txn_ops as usize,
        quota_backend_bytes: config.keyspace.quota_backend_bytes,
        http2: Http2Config {
            max_concurrent_streams: config.serving.max_concurrent_streams,
            keepalive_min_time: config.serving.grpc_keepalive_min_time,
            keepalive_interval: config.serving.grpc_keepalive_interval,
            keepalive_timeout: config.serving.grpc_keepalive_timeout,
        },
        host_whitelist: config.serving.host_whitelist.clone(),
        // As in etcd: 5 seconds for a slow disk plus two elections.
        request_timeout: boot::request_timeout(config),
        election_timeout: Duration::from_millis(config.raft.election_timeout_ms),
        slow_request: config.log.warning_unary_request_duration,
        strict_reconfig_check: config.membership.strict_reconfig_check,
        max_learners: config.membership.max_learners as usize,
        stalled_timeout: config.limits.stalled_timeout,
        start_time: wall_clock(),
    }
}

fn read_key(option: &str, path: &Path) -> Result<Vec<u8>, RunError> {
    std::fs::read(path).map_err(|error| {
        let error = io::Error::other(format!("{option}: {error}"));
        auth_token_error(path.display().to_string(), error)
    })
}

fn auth_token_error(value: String, error: io::Error) -> RunError {
    RunError::Listen { setting: "auth-token", url: value, error }
}
