//! Tests users and roles. Runs last, because it temporarily enables authentication.

use etcd_client::{Client, ConnectOptions, GetOptions, Permission, PermissionType};

use crate::{Outcome, check_eq, error_text};

pub async fn users_and_roles(client: &mut Client, endpoint: &str) -> Outcome {
    client.user_add("root", "secret", None).await?;
    check_eq!(
        error_text(client.user_add("root", "other", None).await),
        "FailedPrecondition: etcdserver: user name already exists"
    );
    client.role_add("root").await?;
    client.user_grant_role("root", "root").await?;
    client.role_add("reader").await?;
    client.role_grant_permission("reader", Permission::read("a/").with_prefix()).await?;
    client.user_add("anna", "pass", None).await?;
    client.user_grant_role("anna", "reader").await?;
    check_eq!(client.user_get("anna").await?.roles(), ["reader"]);
    check_eq!(client.user_list().await?.users(), ["anna", "root"]);
    check_eq!(client.role_list().await?.roles(), ["reader", "root"]);
    let role = client.role_get("reader").await?;
    let permissions = role.permissions();
    check_eq!(permissions.len(), 1);
    check_eq!(permissions[0].get_type(), PermissionType::Read as i32);
    client.put("a/1", "x", None).await?;
    client.put("b/1", "x", None).await?;
    client.auth_enable().await?;

    check_eq!(
        error_text(client.get("a/1", None).await),
        "InvalidArgument: etcdserver: user name is empty"
    );
    let wrong_password = ConnectOptions::new().with_user("anna", "wrong");
    check_eq!(
        error_text(Client::connect([endpoint], Some(wrong_password)).await),
        "InvalidArgument: etcdserver: authentication failed, invalid user ID or password"
    );
    let anna = ConnectOptions::new().with_user("anna", "pass");
    let mut anna = Client::connect([endpoint], Some(anna)).await?;
    check_eq!(anna.get("a/1", None).await?.count(), 1);
    let denied = "PermissionDenied: etcdserver: permission denied";
    check_eq!(error_text(anna.get("b/1", None).await), denied);
    check_eq!(error_text(anna.put("a/1", "y", None).await), denied);
    check_eq!(error_text(anna.get("", Some(GetOptions::new().with_all_keys())).await), denied);
    check_eq!(error_text(anna.user_list().await), denied);

    let root = ConnectOptions::new().with_user("root", "secret");
    let mut root = Client::connect([endpoint], Some(root)).await?;
    root.role_grant_permission("reader", Permission::read_write("b/1")).await?;
    check_eq!(anna.get("b/1", None).await?.count(), 1);
    root.role_revoke_permission("reader", "b/1", None).await?;
    check_eq!(error_text(anna.get("b/1", None).await), denied);
    root.user_change_password("anna", "new").await?;
    root.user_revoke_role("anna", "reader").await?;
    root.user_delete("anna").await?;
    root.role_delete("reader").await?;
    root.auth_disable().await?;
    check_eq!(client.get("b/1", None).await?.count(), 1);
    Ok(())
}
