//! Gives the user `alice` access to the keys below `/orders/`, and lists the tenant's users.

#![expect(clippy::print_stdout, reason = "a program for the command line")]

use holdfast_client::proto::admin::{
    AccessApplyRequest, AccessExportRequest, AccessSpec, RoleSpec, UserSpec,
};
use holdfast_client::proto::authpb::{Permission, permission::Type};
use holdfast_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::from_env()?;
    let role = RoleSpec {
        name: "orders".into(),
        permissions: vec![Permission {
            perm_type: Type::Readwrite.into(),
            key: "/orders/".into(),
            // The end of a prefix is the prefix with its last byte increased by one.
            range_end: "/orders0".into(),
        }],
        ..Default::default()
    };
    let user = UserSpec {
        name: "alice".into(),
        roles: vec![role.name.clone()],
        ..Default::default()
    };
    // Creates or replaces both in one atomic change. Other users and roles stay as they are.
    let request = AccessApplyRequest {
        spec: Some(AccessSpec {
            roles: vec![role],
            users: vec![user],
            ..Default::default()
        }),
        ..Default::default()
    };
    client.access_apply(&request).await?;

    let export = client.access_export(&AccessExportRequest {}).await?;
    for user in export.spec.unwrap_or_default().users {
        println!("{}: {}", user.name, user.roles.join(", "));
    }
    Ok(())
}
