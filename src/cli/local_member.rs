//! Reads the addresses and certificates of this host's member from the service's configuration.

use std::{
    collections::BTreeMap,
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use callboard_client::{local_data::LocalDataError, saved_contexts::SavedContext};
use callboard_common::tls::{CertificateDefect, FileSetting, Purpose, check_own_certificate};

use crate::config::{self, Config, PACKAGED_FILE, Url};
use crate::unit_environment::{assignments, inputs};

const ENVIRONMENT_FILE: &str = "/etc/default/callboard";
const WORKING_DIRECTORY: &str = "/var/lib/callboard";
/// Exists on the hosts of `callboard setup`, whose service always reads [`PACKAGED_FILE`].
const SETUP_DIR: &str = "/etc/callboard/setup";

/// Returns the options that reach this host's member, or `None` if no service is configured.
pub(super) fn find() -> Result<Option<SavedContext>, LocalDataError> {
    let Some(config) = service_config()? else { return Ok(None) };
    // The advertised URLs come first, because the certificate is sure to name them.
    let advertised = config.advertise_client_urls.iter().map(Url::to_string);
    let mut endpoints: Vec<_> =
        advertised.chain(config.listen_client_urls.iter().map(dial_url)).collect();
    endpoints.dedup();
    let mut member = SavedContext { endpoints, ..SavedContext::default() };

    let tls = &config.client_tls.serving;
    let has_tls = config.listen_client_urls.iter().any(|url| url.scheme().is_tls());
    let defect = check_own_certificate(tls, Purpose::Client).and_then(Result::err);
    let defect = defect.map(|error| error.defect);
    if has_tls && tls.ca_file.is_some() && defect != Some(CertificateDefect::UnknownIssuer) {
        member.cacert = tls.ca_file.as_ref().map(path_of);
        if defect.is_none() {
            member.cert = tls.cert_file.as_ref().map(path_of);
            member.key = tls.key_file.as_ref().map(path_of);
        }
    }
    Ok(Some(member))
}

fn service_config() -> Result<Option<Config>, LocalDataError> {
    let (path, is_from_setup) = (Path::new(ENVIRONMENT_FILE), Path::new(SETUP_DIR).exists());
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(LocalDataError::read(path, error));
        }
        Err(_) if is_from_setup => String::new(),
        Err(_) => return Ok(None),
    };
    let mut variables = BTreeMap::from_iter(assignments(&text));
    if is_from_setup {
        variables.entry("ETCD_CONFIG_FILE".into()).or_insert(PACKAGED_FILE.into());
    }
    let (flags, variables) =
        inputs(variables, &[]).map_err(|it| LocalDataError::read(path, it.message))?;
    Ok(Some(config::load(&flags, &variables).map_err(LocalDataError::storage)?.config))
}

fn path_of(file: &FileSetting) -> PathBuf {
    Path::new(WORKING_DIRECTORY).join(&file.path)
}

/// Returns the URL at which a client on this host reaches a listener.
fn dial_url(url: &Url) -> String {
    if !url.host().parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        return url.to_string();
    }
    let scheme = if url.scheme().is_tls() { "https" } else { "http" };
    format!("{scheme}://localhost:{}", url.port())
}
