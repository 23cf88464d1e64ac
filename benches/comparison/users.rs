//! Users who may read and write only the benchmark's prefix.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use callboard::http::v3::pb::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{
        AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
        AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, RangeRequest,
        RangeResponse,
    },
};
use prost::Message;

use super::{
    grpc::Channel,
    tls::{Certificates, Endpoint},
    v3,
};
use crate::support::server::{Program, Server};

const PASSWORD: &str = "correct horse battery staple";
const ROLE: &str = "bench";

pub fn name(number: usize) -> String {
    format!("app-{number}")
}

/// Returns the header line with a user's password.
pub fn password_header(user: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{PASSWORD}")))
}

/// Creates `count` users and enables authentication.
pub async fn create(server: &Server, program: &Program, certificates: &Certificates, count: usize) {
    let root = certificates.endpoint(server, Some("root"));
    let channel = root.channel().await;
    for role in ["root", ROLE] {
        call(&channel, "RoleAdd", &AuthRoleAddRequest { name: role.into() }).await;
    }
    let (key, range_end) = (Bytes::from("/bench/"), Bytes::from("/bench0"));
    let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
    let grant = AuthRoleGrantPermissionRequest { name: ROLE.into(), perm };
    call(&channel, "RoleGrantPermission", &grant).await;
    for (user, role) in (0..count).map(|it| (name(it), ROLE)).chain([("root".to_owned(), "root")]) {
        let (name, password) = (user.clone(), PASSWORD.into());
        call(&channel, "UserAdd", &AuthUserAddRequest { name, password, ..<_>::default() }).await;
        call(&channel, "UserGrantRole", &AuthUserGrantRoleRequest { user, role: role.into() })
            .await;
    }
    call(&channel, "AuthEnable", &AuthEnableRequest {}).await;
    if program.is_etcd() {
        create_for_v2(&root, count).await;
    }
    let channel = certificates.endpoint(server, Some(&name(0))).channel().await;
    let outside = RangeRequest { key: Bytes::from("/other"), ..RangeRequest::default() };
    let denied = channel.call::<RangeResponse>(v3::RANGE, &outside).await;
    assert!(denied.is_err_and(|error| error.contains("permission denied")));
}

async fn call(channel: &Channel, method: &str, request: &impl Message) {
    channel.call::<()>(&format!("/etcdserverpb.Auth/{method}"), request).await.expect(method);
}

/// Does the same for etcd's v2 API, which has its own users.
async fn create_for_v2(root: &Endpoint, count: usize) {
    let mut connection = root.http1().await.expect("a connection");
    let mut put = async |path: &str, body: String| {
        let length = body.len();
        let request = format!(
            "PUT /v2/auth/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        let response = connection.call(request.as_bytes()).await.expect("a response");
        assert!(response.status < 300, "{path}: {}", connection.body_of(&response).escape_ascii());
    };
    let keys = r#"{"kv":{"read":["/bench/*"],"write":["/bench/*"]}}"#;
    put(&format!("roles/{ROLE}"), format!(r#"{{"role":"{ROLE}","permissions":{keys}}}"#)).await;
    put("roles/guest", r#"{"role":"guest"}"#.to_owned()).await;
    put("users/root", format!(r#"{{"user":"root","password":"{PASSWORD}"}}"#)).await;
    for user in (0..count).map(name) {
        let body = format!(r#"{{"user":"{user}","password":"{PASSWORD}","roles":["{ROLE}"]}}"#);
        put(&format!("users/{user}"), body).await;
    }
    put("enable", String::new()).await;
}

/// Logs in with a user's password, and returns the token.
pub async fn log_in(endpoint: &Endpoint, user: &str) -> String {
    let request = AuthenticateRequest { name: user.into(), password: PASSWORD.into() };
    let channel = endpoint.channel().await;
    let login = channel.call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &request);
    login.await.expect("a token").token
}
