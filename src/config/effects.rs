//! Reports options that are set but have no effect, either always or in combination with other
//! options, so that users do not rely on them.

use super::error::{ConfigError, ValueSource};
use super::raw::{RawSetting, RawSettings};
use super::settings::{Kind, Section, Setting, SettingSupport, by_name};
use super::{AuthToken, Config, Discovery, DiscoveryFallback, ProxyMode};
use callboard_common::go_values::{parse_bool, parse_limit, parse_u64};

/// Adds a notice for each ignored option. Fails if an option requires an unsupported feature.
pub(super) fn check_supported(
    raw: &RawSettings,
    notices: &mut Vec<String>,
) -> Result<(), ConfigError> {
    for (setting, value) in raw.iter() {
        match setting.support {
            SettingSupport::Ignored(why) => {
                notices.push(format!("option {} has no effect: {why}", value.source));
            }
            SettingSupport::NotYet(feature) if !is_default(setting, &value.text) => {
                let is_secret = setting.name.ends_with("password");
                return Err(ConfigError::NotInThisVersion {
                    setting: value.source.clone(),
                    value: if is_secret { "***".to_owned() } else { value.text.clone() },
                    feature: feature.to_owned(),
                });
            }
            SettingSupport::Used | SettingSupport::NotYet(_) => {}
        }
    }
    Ok(())
}

/// Adds a notice for each option that has no effect because another one is set or missing.
pub(super) fn report_unused(config: &Config, raw: &RawSettings, notices: &mut Vec<String>) {
    let is_set = |name: &str| raw.get(name).is_some();
    let is_changed = |(setting, value): &(&Setting, &RawSetting)| !is_default(setting, &value.text);
    if config.proxy != ProxyMode::Off {
        // `callboard proxy` takes its endpoints as an argument, whereas `callboard serve --proxy`
        // gets them from the members in `initial-cluster`, or from discovery.
        let has_endpoints =
            raw.get("proxy").is_some_and(|value| matches!(value.source, ValueSource::Command(_)));
        let unused: Vec<String> = raw
            .iter()
            .filter(is_changed)
            .filter(|(setting, _)| {
                let finds_members = setting.name == "initial-cluster"
                    || (setting.name.starts_with("discovery")
                        && setting.name != "discovery-fallback"
                        && setting.support == SettingSupport::Used);
                if finds_members { has_endpoints } else { !is_used_by_proxy(setting) }
            })
            .map(|(_, value)| value.source.to_string())
            .collect();
        if !unused.is_empty() {
            notices.push(format!("a proxy does not use these options: {}", unused.join(", ")));
        }
        return;
    }
    let may_be_proxy =
        matches!(config.discovery, Discovery::Url { fallback: DiscoveryFallback::Proxy, .. });
    let [client_auto_tls, peer_auto_tls] =
        [&config.client_tls, &config.peer_tls.port].map(super::PortTls::is_self_signed);
    for (setting, value) in raw.iter().filter(is_changed) {
        let reason = match setting.name {
            name if name.starts_with("proxy-") && !may_be_proxy => {
                notices.push(format!("option {}: only a proxy uses it", value.source));
                continue;
            }
            "discovery-fallback" | "discovery-proxy" if !is_set("discovery") => {
                "discovery is not set"
            }
            "discovery-srv-name" if !is_set("discovery-srv") => "discovery-srv is not set",
            "discovery-dial-timeout"
            | "discovery-request-timeout"
            | "discovery-insecure-transport"
                if !is_set("discovery-token") =>
            {
                "discovery-token is not set"
            }
            "self-signed-cert-validity" if !client_auto_tls && !peer_auto_tls => {
                "neither auto-tls nor peer-auto-tls generates a certificate"
            }
            "auto-tls" if !client_auto_tls => "cert-file is set",
            "peer-auto-tls" if !peer_auto_tls => "peer-cert-file is set",
            "ca-file" if is_set("trusted-ca-file") => "trusted-ca-file is set",
            "peer-ca-file" if is_set("peer-trusted-ca-file") => "peer-trusted-ca-file is set",
            "debug" if is_set("log-level") => "log-level is set",
            "auth-token-ttl" if config.auth_token != AuthToken::Simple => {
                "auth-token has its own ttl"
            }
            _ => match setting.needs.filter(|other| raw.text(other).is_empty()) {
                Some(other) => &format!("{other} is not set"),
                None => continue,
            },
        };
        notices.push(format!("option {} has no effect: {reason}", value.source));
    }
}

fn is_used_by_proxy(setting: &Setting) -> bool {
    match setting.section {
        Section::Tls => true,
        Section::Logging => !setting.name.starts_with("audit-log"),
        // `check_supported` has reported the options that have no effect anywhere.
        _ => {
            setting.is_for_proxy
                || setting.name.starts_with("proxy-")
                || setting.support != SettingSupport::Used
        }
    }
}

/// Whether `text` means the same as the default.
fn is_default(setting: &Setting, text: &str) -> bool {
    match setting.kind {
        Kind::Bool => parse_bool(text) == parse_bool(setting.default),
        Kind::Duration => parse_limit(text) == parse_limit(setting.default),
        Kind::Count(..) => parse_u64(text) == parse_u64(setting.default),
        _ => text == setting.default || text.is_empty(),
    }
}

impl RawSettings {
    /// Iterates over the values that were set, with their options.
    fn iter(&self) -> impl Iterator<Item = (&'static Setting, &RawSetting)> {
        self.by_name().filter_map(|(name, value)| Some((by_name(name)?, value)))
    }
}
