//! Tests when S3 requests may use the machine's role, against a mock of the metadata service.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use test_support::{bucket::Bucket, fake::FakeEndpoint, server::Server};

use super::{backup, put, text, wait_for_no_lag, wait_for_problem};

const ROLE: &str = r#"{"AccessKeyId":"dummy","SecretAccessKey":"dummy","Token":"dummy","Expiration":"2100-01-01T00:00:00Z"}"#;
const KEYS: &str = "[p]\naws_access_key_id = dummy\naws_secret_access_key = dummy";

/// Starts a bucket and a metadata service. Returns variables that select them and the AWS files in
/// `dir`, and a flag that each request for the instance role sets.
fn start_mocks(dir: &Path) -> (Vec<(&'static str, String)>, Arc<AtomicBool>) {
    let is_queried = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_queried);
    let metadata = FakeEndpoint::new().serve(move |request| {
        flag.fetch_or(request.line().contains("/latest/"), Ordering::SeqCst);
        let body = if request.line().ends_with("/role") { ROLE } else { "role" };
        request.respond("200 OK", body);
    });
    let mut variables = Bucket::start().variables().to_vec();
    let unset = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_PROFILE",
        "AWS_EC2_METADATA_DISABLED",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ];
    variables.extend(unset.map(|name| (name, String::new())));
    variables.extend([
        ("AWS_METADATA_ENDPOINT", format!("http://{metadata}")),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("http://{metadata}/role")),
        ("AWS_CONFIG_FILE", dir.join("config").display().to_string()),
        ("AWS_SHARED_CREDENTIALS_FILE", dir.join("credentials").display().to_string()),
    ]);
    (variables, is_queried)
}

#[test]
fn an_unusable_profile_is_an_error_although_the_instance_role_works() {
    const LISTED: &str = "has no backup";
    let dir = tempfile::tempdir().unwrap();
    let (variables, is_queried) = start_mocks(dir.path());
    let (named, disabled) = (("AWS_PROFILE", "p"), ("AWS_EC2_METADATA_DISABLED", "True"));
    let container = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null");
    let unreadable = ("AWS_SHARED_CREDENTIALS_FILE", dir.path().to_str().unwrap());
    fs::write(dir.path().join("keys"), KEYS).unwrap();
    let keys = dir.path().join("keys");
    let keys = ("AWS_SHARED_CREDENTIALS_FILE", keys.to_str().unwrap());
    for (extra, config, expected, uses_instance_role) in [
        (&[][..], "", LISTED, true),
        (&[named], "[profile p]\nregion = here", LISTED, true),
        (&[named], "", "it is missing", false),
        (&[named], "[profile p]\nrole_arn = x", "role_arn is not supported", false),
        (&[named, keys], "[profile p]\nrole_arn = x", "must be removed", false),
        (&[], "[default]\nsso_session = x", "sso_session is not supported", false),
        (&[named], KEYS, "in the config file", false),
        (&[named, unreadable], "[profile p]\nregion = here", "Is a directory", false),
        (&[disabled], "", "unset AWS_EC2_METADATA_DISABLED", false),
        (&[disabled, container], "", LISTED, false),
        (&[disabled, ("AWS_SKIP_SIGNATURE", "true")], "", LISTED, false),
    ] {
        fs::write(dir.path().join("config"), config).unwrap();
        let mut variables = variables.clone();
        variables.extend(extra.iter().map(|&(name, value)| (name, value.to_owned())));
        let said = text(&backup(&["list", "--from=s3://b"], &variables));
        assert!(said.contains(expected), "{extra:?} {config}: {said}");
        assert_eq!(is_queried.swap(false, Ordering::SeqCst), uses_instance_role, "{extra:?}");
    }
}

#[test]
fn a_member_serves_while_it_waits_for_the_keys_of_its_profile() {
    let dir = tempfile::tempdir().unwrap();
    let (mut variables, is_queried) = start_mocks(dir.path());
    variables.push(("AWS_PROFILE", "p".to_owned()));
    let mut server = Server::prepare(&["--backup-to=s3://b", "--backup-interval=100ms"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    put(&server, "a", "1");
    wait_for_problem(&server, "destination");
    fs::write(dir.path().join("credentials"), KEYS).unwrap();
    wait_for_no_lag(&server);
    assert!(!is_queried.load(Ordering::SeqCst));
}
