//! Enters the dashboard with or without authentication.

use std::net::SocketAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    http::{Client, Request},
    matrix::few_or_all,
};

use super::{browser::Browser, locator::field, page::Page};

/// The name and the password of a user.
pub type User = (&'static str, &'static str);

/// The user with all permissions.
pub const ROOT: User = ("root", "root");
/// The user with the permissions that a test grants.
pub const ANN: User = ("ann", "secret");

/// How a test reaches the dashboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Authentication is disabled.
    Anonymous,
    /// The test follows a link, and signs in as root in the dialog that opens by itself.
    SignedIn,
}

impl Access {
    /// Returns the variants that a test runs. Only the long runs repeat it without authentication.
    pub fn each() -> impl Iterator<Item = Access> {
        let all: &[Access] =
            few_or_all(&[Access::SignedIn], &[Access::SignedIn, Access::Anonymous]);
        all.iter().copied().inspect(|access| eprintln!("--- {access:?} ---"))
    }

    /// Enables authentication if this variant needs it, and then returns root's token.
    pub fn enable(self, addr: SocketAddr) -> Option<String> {
        (self == Access::SignedIn).then(|| enable_authentication(addr, &[]))
    }

    /// Opens a link to the dashboard.
    pub fn open(self, url: &str) -> Page<'static> {
        let page = Browser::shared().open(url);
        self.enter(&page);
        page
    }

    /// Signs in on a page that has just loaded, if this variant needs it.
    pub fn enter(self, page: &Page) {
        if self == Access::SignedIn {
            sign_in(page, ROOT);
        }
    }
}

/// Waits for the sign-in dialog, and signs in.
pub fn sign_in(page: &Page, (name, password): User) {
    // The JSON gateway responds with 400 to a request without a user.
    for status in ["status of 400", "status of 401"] {
        page.allow_problem(status);
    }
    page.fill(field("Username"), name);
    page.fill(field("Password"), password);
    page.press("Enter");
    page.wait_until(&format!(
        "!document.querySelector('dialog') \
         && document.querySelector('#account .user')?.textContent === '{name}'"
    ));
}

/// Calls an RPC through the JSON gateway.
pub fn call(addr: SocketAddr, token: Option<&str>, rpc: &str, message: &Value) -> Value {
    let mut request = Request::new("POST", &format!("/v3/{rpc}")).body(message.to_string());
    if let Some(token) = token {
        request = request.header("Authorization", token);
    }
    let response = Client::new(addr).send(&request).unwrap();
    assert_eq!(response.status(), 200, "{rpc}: {}", response.text());
    serde_json::from_str(&response.text()).unwrap()
}

/// Returns the request that gives [`ANN`] `READ`, `WRITE` or `READWRITE` access to a prefix.
pub fn grant_to_ann(permission: &str, prefix: &str) -> Value {
    let mut range_end = prefix.as_bytes().to_vec();
    *range_end.last_mut().expect("a prefix") += 1;
    let (key, range_end) = (STANDARD.encode(prefix), STANDARD.encode(range_end));
    json!({ "name": "ann", "perm": { "permType": permission, "key": key, "range_end": range_end } })
}

/// Enables authentication with the users [`ROOT`] and [`ANN`], and returns root's token. `grants`
/// has the arguments of [`grant_to_ann`].
pub fn enable_authentication(addr: SocketAddr, grants: &[(&str, &str)]) -> String {
    let call = |rpc, message| call(addr, None, rpc, &message);
    for (name, password) in [ROOT, ANN] {
        call("auth/user/add", json!({ "name": name, "password": password }));
        call("auth/role/add", json!({ "name": name }));
        call("auth/user/grant", json!({ "user": name, "role": name }));
    }
    for (permission, prefix) in grants {
        call("auth/role/grant", grant_to_ann(permission, prefix));
    }
    call("auth/enable", json!({}));
    let response = call("auth/authenticate", json!({ "name": ROOT.0, "password": ROOT.1 }));
    response["token"].as_str().expect("a token").to_owned()
}
