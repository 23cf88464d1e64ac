//! `callboard setup admin`: creates a named user with the role `root`.

use callboard_client::{error::CommandError, rpc::api::etcdserverpb::AuthUserListRequest};
use callboard_common::quoting::shell_quoted;

use super::{
    connection::Connection,
    console::Console,
    credentials::{NewUser, PreparedUser},
    files::resolved,
};
use crate::storage::mvcc::auth::ROOT;

/// Creates an administrator, or updates one that exists.
pub fn create_admin(new: &NewUser, console: &mut Console<'_>) -> Result<(), CommandError> {
    let mut user = PreparedUser::prepare(new, console)?;
    // Only `setup client` writes this file.
    if user.is_repeated && user.dir.files.has(&format!("users/{}/etag", user.name)) {
        return Err(CommandError::failure(format!(
            "{} is an application's user; choose another name",
            user.name
        )));
    }
    user.create(ROOT, console)?;
    let PreparedUser { name, dir, root, .. } = &user;
    Connection::new(dir, name, &[root.endpoint().to_owned()])?.call(AuthUserListRequest {})?;

    console.print(format!(
        "{} the administrator {name}.",
        if user.is_repeated { "Updated" } else { "Created" }
    ));
    user.print_credentials(console)?;
    console.print(format!(
        "\nGive that directory to {name}, who runs this command in it:\n  callboard context save {} \
         --cacert ca.crt --cert client.crt --key client.key \\\n    --endpoints {}",
        shell_quoted(&resolved(&dir.files.path)?.file_name().unwrap_or_default().to_string_lossy()),
        shell_quoted(&dir.voter_endpoints().join(",")),
    ));
    Ok(())
}
