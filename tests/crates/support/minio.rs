//! Runs MinIO, a real S3 server, with TLS and a bucket that has Object Lock.
//!
//! MinIO is `$MINIO`, or else `minio` in `PATH`.

use std::{fs, net::SocketAddr, process::Command, time::Duration};

use tempfile::TempDir;

use crate::{
    clock::poll,
    process::{Process, free_addr},
    programs::require_from,
    tunnel::make_certificates,
};

/// The name of the bucket.
pub const BUCKET: &str = "bucket";
const REGION: &str = "eu-test-1";
const USER: &str = "dummy-user";
const PASSWORD: &str = "dummy-password";
const START_TIMEOUT: Duration = Duration::from_mins(1);
const LOCK_RULE: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
    <Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";

/// A MinIO server on a loopback address. It is killed when dropped.
pub struct Minio {
    _process: Process,
    addr: SocketAddr,
    dir: TempDir,
}

impl Minio {
    /// Starts the server and creates the bucket.
    pub fn start() -> Minio {
        let binary = require_from("MINIO", &["minio"]);
        let dir = tempfile::Builder::new().prefix("callboard-minio-").tempdir().unwrap();
        let (addr, path) = (free_addr(), |name: &str| dir.path().join(name));
        make_certificates(dir.path(), &["server"]);
        fs::create_dir(path("certs")).unwrap();
        fs::rename(path("server.crt"), path("certs/public.crt")).unwrap();
        fs::rename(path("server.key"), path("certs/private.key")).unwrap();
        let credentials =
            format!("[test]\naws_access_key_id = {USER}\naws_secret_access_key = {PASSWORD}\n");
        fs::write(path("credentials"), credentials).unwrap();
        fs::write(path("config"), format!("[profile test]\nregion = {REGION}\n")).unwrap();
        let mut command = Command::new(binary);
        command
            .args(["server", "--address", &addr.to_string(), "--certs-dir"])
            .args([path("certs"), path("data")])
            .env("HOME", dir.path())
            .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
            .envs([("MINIO_SITE_REGION", REGION), ("MINIO_CI_CD", "on")])
            .envs(
                ["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"]
                    .map(|name| (name, "off")),
            );
        let minio = Minio { _process: Process::spawn_logged(&mut command, path("log")), addr, dir };
        let create =
            || minio.request("", &["-XPUT", "-H", "x-amz-bucket-object-lock-enabled: true"]);
        poll(START_TIMEOUT, create).expect("MinIO creates the bucket");
        minio.request("?object-lock=", &["-XPUT", "-d", LOCK_RULE]).expect("MinIO locks objects");
        minio
    }

    /// Returns the environment variables that point a process at this server. The credentials and
    /// the region are in the shared AWS files.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let path = |name: &str| self.dir.path().join(name).display().to_string();
        let mut variables = vec![
            ("AWS_ENDPOINT_URL_S3", format!("https://{}", self.addr)),
            ("AWS_CA_BUNDLE", path("ca.crt")),
            ("AWS_SHARED_CREDENTIALS_FILE", path("credentials")),
            ("AWS_CONFIG_FILE", path("config")),
            ("AWS_PROFILE", "test".to_owned()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        variables.extend(["AWS_ACCESS_KEY_ID", "AWS_REGION"].map(|name| (name, String::new())));
        variables
    }

    /// Returns the XML listing of the bucket.
    pub fn listing(&self) -> String {
        self.request("?list-type=2", &[]).expect("MinIO lists the bucket")
    }

    /// Sends a signed request for the bucket. Returns the response if it is successful.
    fn request(&self, query: &str, args: &[&str]) -> Option<String> {
        let output = Command::new("curl")
            .args(["--silent", "--fail", "--noproxy", "*", "--cacert"])
            .arg(self.dir.path().join("ca.crt"))
            .args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")])
            .args(["--user", &format!("{USER}:{PASSWORD}")])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(args)
            .arg(format!("https://{}/{BUCKET}{query}", self.addr))
            .output()
            .unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
