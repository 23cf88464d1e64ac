//! A smoke test in Firefox, which differs from Chromium in when it presents client certificates.
//! Firefox is controlled through Marionette, its built-in automation protocol.

use std::{
    env, fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    certs::{CertificateSpec, TestCa, VALID, write_file},
    clock::poll,
    process::{Process, free_addr},
    programs::{require, require_any},
    server::Server,
};

use super::{dashboard::Dashboard, reverse_proxy::Nginx};

/// The timeout for any step, generous enough for Firefox's first start on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Selects the client certificate without a dialog, and keeps Firefox off the network.
const PREFERENCES: &str = r#"
user_pref("security.default_personal_cert", "Select Automatically");
user_pref("network.dns.disabled", true);
user_pref("network.proxy.type", 0);
user_pref("network.trr.mode", 5);
user_pref("network.captive-portal-service.enabled", false);
user_pref("network.connectivity-service.enabled", false);
user_pref("app.normandy.enabled", false);
user_pref("app.update.disabledForTesting", true);
user_pref("extensions.update.enabled", false);
user_pref("datareporting.healthreport.uploadEnabled", false);
user_pref("datareporting.policy.dataSubmissionEnabled", false);
user_pref("toolkit.telemetry.enabled", false);
"#;

/// A headless Firefox with one window.
struct Firefox {
    connection: BufReader<TcpStream>,
    _process: Process,
}

impl Firefox {
    fn start(binary: &Path, profile: &Path) -> Firefox {
        let addr = free_addr();
        let port = format!("user_pref(\"marionette.port\", {});", addr.port());
        write_file(profile, "user.js", &format!("{PREFERENCES}{port}"));
        let mut command = Command::new(binary);
        command.args(["--headless", "--marionette", "--no-remote", "--profile"]).arg(profile);
        command.env("HOME", profile).env("MOZ_CRASHREPORTER_DISABLE", "1");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = Process::spawn(command.process_group(0));
        let mut connection = None;
        process.wait_until("listening", TIMEOUT, || {
            connection = TcpStream::connect(addr).ok();
            connection.is_some()
        });
        let connection = connection.unwrap();
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut firefox = Firefox { connection: BufReader::new(connection), _process: process };
        firefox.receive(); // the greeting
        firefox.send("NewSession", &json!({})).unwrap();
        firefox
    }

    /// Reads a message: its length, a colon, and JSON.
    fn receive(&mut self) -> Value {
        let mut length = Vec::new();
        self.connection.read_until(b':', &mut length).expect("a message");
        let length = String::from_utf8_lossy(&length).trim_end_matches(':').parse();
        let mut message = vec![0; length.expect("a length")];
        self.connection.read_exact(&mut message).expect("a message");
        serde_json::from_slice(&message).expect("JSON")
    }

    /// Runs a Marionette command, and returns its value or its error.
    fn send(&mut self, command: &str, parameters: &Value) -> Result<Value, Value> {
        let message = json!([0, 1, format!("WebDriver:{command}"), parameters]).to_string();
        let framed = format!("{}:{message}", message.len());
        self.connection.get_mut().write_all(framed.as_bytes()).unwrap();
        let mut response = self.receive();
        if response[2].is_null() {
            Ok(response[3]["value"].take())
        } else {
            Err(response[2].take())
        }
    }

    fn go(&mut self, url: &str) {
        self.send("Navigate", &json!({ "url": url })).unwrap();
    }

    fn text(&mut self) -> String {
        let script = json!({ "script": "return document.body.innerText", "args": [] });
        let text = self.send("ExecuteScript", &script).unwrap_or_default();
        text.as_str().unwrap_or_default().to_owned()
    }

    fn wait_text(&mut self, part: &str) {
        let shown = poll(TIMEOUT, || self.text().contains(part).then_some(()));
        assert!(shown.is_some(), "{part:?} is not in {:?}", self.text());
    }

    /// Runs a command on the element that `xpath` selects, as soon as that succeeds.
    fn use_element(&mut self, xpath: &str, command: &str, text: &str) {
        let done = poll(TIMEOUT, || {
            let found =
                self.send("FindElement", &json!({ "using": "xpath", "value": xpath })).ok()?;
            let id = found.as_object()?.values().next()?;
            self.send(command, &json!({ "id": id, "text": text })).ok()
        });
        assert!(done.is_some(), "{command} fails for {xpath} in {:?}", self.text());
    }

    /// Clicks the enabled button or the link with this label.
    fn click(&mut self, label: &str) {
        let path = format!("(//a | //button[not(@disabled)])[. = '{label}']");
        self.use_element(&path, "ElementClick", "");
    }

    /// Saves a screenshot in the directory that `SCREENSHOTS` names, if that variable is set.
    fn screenshot(&mut self, name: &str) {
        let Some(directory) = env::var_os("SCREENSHOTS") else { return };
        let image = self.send("TakeScreenshot", &json!({ "full": false })).unwrap();
        let image = STANDARD.decode(image.as_str().unwrap()).unwrap();
        fs::create_dir_all(&directory).unwrap();
        fs::write(Path::new(&directory).join(format!("firefox-{name}.png")), image).unwrap();
    }
}

/// Creates certificates, and a Firefox profile that trusts their CA and has that of the user `ann`.
fn create_certificates(directory: &Path) {
    let ca = TestCa::new("test CA");
    ca.write_ca_pair(directory, "ca");
    ca.sign(directory, "member", VALID);
    ca.sign(directory, "ann", CertificateSpec { name: "ann", serial: 8, ..VALID });
    for (program, arguments) in [
        ("openssl", "pkcs12 -export -in ann.crt -inkey ann.key -out ann.p12 -passout pass:test"),
        ("certutil", "-d sql:. -N --empty-password"),
        ("certutil", "-d sql:. -A -n ca -t CT,, -i ca.crt"),
        ("pk12util", "-d sql:. -i ann.p12 -W test"),
    ] {
        let mut command = Command::new(require(program));
        let output = command.args(arguments.split(' ')).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{program} {arguments}: {output:?}");
    }
}

#[test]
fn dashboard_works_with_a_client_certificate_and_behind_a_proxy() {
    let binary = require_any(&["firefox-esr", "firefox"]);
    let profile = tempfile::tempdir().unwrap();
    create_certificates(profile.path());
    let directory = profile.path().display();
    let (server, tls) = Server::start_with_tls(vec![
        format!("--cert-file={directory}/member.crt"),
        format!("--key-file={directory}/member.key"),
        format!("--trusted-ca-file={directory}/ca.crt"),
        "--client-cert-auth".to_owned(),
        "--bcrypt-cost=4".to_owned(),
    ]);
    let mut dashboard = Dashboard::of(server);
    let nginx = Nginx::start(dashboard.server.client_addr());
    dashboard.put_all([("/app/name", "first"), ("/services/web/a", "10.0.0.5:8080")]);
    let mut firefox = Firefox::start(&binary, profile.path());

    firefox.go(&nginx.url());
    firefox.go(&format!("{}ui/#/keys/app/", nginx.url()));
    firefox.wait_text("first");
    dashboard.put("/app/name", "second");
    firefox.wait_text("second");
    firefox.screenshot("folder");
    firefox.click("Watch");
    firefox.wait_text("Live");
    firefox.click("Cluster");
    firefox.wait_text("Actor mailboxes");
    firefox.screenshot("cluster");

    dashboard.enable_authentication(&[("READWRITE", "/app/"), ("READ", "/services/")]);
    firefox.go(&format!("https://{tls}/ui/#/keys/app/name"));
    firefox.click("Edit");
    firefox.use_element("//textarea", "ElementSendKeys", " and third");
    firefox.click("Save…");
    firefox.click("Save");
    firefox.wait_text("Saved as revision");
    assert_eq!(dashboard.get("/app/name").unwrap(), "second and third");
    firefox.go(&format!("https://{tls}/ui/#/keys/services/web/a"));
    firefox.wait_text("10.0.0.5:8080");
    let denied = "//button[. = 'Edit' and @disabled and contains(@title, 'permission')]";
    firefox.use_element(denied, "GetElementText", "");
    firefox.use_element("//*[@id = 'account' and . = 'ann']", "GetElementText", "");
    firefox.screenshot("certificate");
}
