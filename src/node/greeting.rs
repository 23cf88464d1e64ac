//! The lines that end the startup of a member on a terminal.

use crate::config::{Config, Dashboard, Url};

/// Returns where the member can be reached, and a command to try.
pub(super) fn text(config: &Config) -> String {
    let Some(client) = config.advertise_client_urls.first() else { return String::new() };
    let mut lines = vec![format!("Client URL:  {}", client.as_str())];
    let http = match config.dashboard {
        Dashboard::Off => None,
        Dashboard::Metrics => browsable(&config.listen_metrics_urls),
        _ if !config.listen_client_http_urls.is_empty() => {
            browsable(&config.listen_client_http_urls)
        }
        Dashboard::Clients | Dashboard::Http => browsable(&config.advertise_client_urls),
    };
    lines.extend(http.map(|url| format!("Dashboard:   {url}/ui/")));
    let endpoints = match client.as_str() {
        "http://localhost:2379" | "http://127.0.0.1:2379" => String::new(),
        url if url.contains('[') => format!(" --endpoints '{url}'"),
        url => format!(" --endpoints {url}"),
    };
    let tls = &config.client_tls.serving;
    let credentials = match (client.scheme().is_tls(), tls.client_cert_auth) {
        (false, _) => "",
        (true, false) if tls.cert_file.is_none() => " --insecure-skip-tls-verify",
        (true, false) => " --cacert CA_FILE",
        (true, true) => " --cacert CA_FILE --cert CERT_FILE --key KEY_FILE",
    };
    let needs_login = config.initial_root_password_file.is_some() && !tls.client_cert_auth;
    let user = if needs_login { " --user root" } else { "" };
    lines.push(format!("Try:         callboard{endpoints}{credentials}{user} put /greeting hello"));
    format!("\nCallboard is ready.\n  {}\n\n", lines.join("\n  "))
}

/// Returns the first URL that a browser can open.
fn browsable(urls: &[Url]) -> Option<String> {
    let url = urls.iter().find(|url| !url.scheme().is_unix())?.as_str();
    Some(url.replace("//0.0.0.0:", "//localhost:").replace("//[::]:", "//localhost:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dashboard_url_follows_its_listeners() {
        let urls = |text| Url::parse_list(text).unwrap();
        let default = Config::default();
        assert_eq!(
            text(&default),
            "\nCallboard is ready.\n  Client URL:  http://localhost:2379\n  \
             Dashboard:   http://localhost:2379/ui/\n  \
             Try:         callboard put /greeting hello\n\n"
        );
        let mut metrics = default.clone();
        metrics.dashboard = Dashboard::Metrics;
        metrics.listen_metrics_urls = urls("http://0.0.0.0:2381");
        assert!(text(&metrics).contains("Dashboard:   http://localhost:2381/ui/"));
        let mut local = default;
        local.advertise_client_urls = urls("unix:///run/c.sock");
        let local = text(&local);
        assert!(local.contains("--endpoints unix:///run/c.sock put") && !local.contains("/ui/"));
    }
}
