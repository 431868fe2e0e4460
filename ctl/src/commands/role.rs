//! The commands on roles.

use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use holdfast_client::ErrorKind;
use holdfast_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
        AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
    },
};

use super::{
    Context, bad_arguments, changed,
    limit::{self, Owner},
};
use crate::{
    Failure,
    cli::{GrantArgs, KeyRange, PermissionArgs, RoleCommand},
    key_range::{FIRST_KEY, OPEN_END, prefix_range},
    output::CommandOutput,
};

/// Scripts for etcd begin with `role add root`.
const BUILT_IN_ADVICE: &str =
    "Leave this step out: the role is built in. Grant it with `holdfastctl user grant-role`.\n";

pub(super) async fn run(context: &Context<'_>, command: &RoleCommand) -> Result<(), Failure> {
    match command {
        RoleCommand::Add { name } => add(context, name).await,
        RoleCommand::Delete { name } => delete(context, name).await,
        RoleCommand::Get { name } => show(context, name).await,
        RoleCommand::GrantPermission(args) => grant_permission(context, args).await,
        RoleCommand::Limit(args) => limit::run(context, Owner::Role, args).await,
        RoleCommand::List => list(context).await,
        RoleCommand::RevokePermission { role, keys } => {
            revoke_permission(context, role, keys).await
        }
    }
}

async fn add(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let request = AuthRoleAddRequest {
        name: name.to_owned(),
    };
    let result = context.client.role_add(&request).await;
    let response = result.map_err(|error| {
        let exists = error.kind() == ErrorKind::RoleExists;
        match exists && (name == "root" || name.starts_with("holdfast:")) {
            true => Failure::from(error).with_advice(BUILT_IN_ADVICE),
            false => error.into(),
        }
    })?;
    changed(context, response.header, format!("Role {name} created\n"))
}

async fn delete(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let request = AuthRoleDeleteRequest {
        role: name.to_owned(),
    };
    let response = context.client.role_delete(&request).await?;
    changed(context, response.header, format!("Role {name} deleted\n"))
}

/// Fetches and prints a role.
pub(super) async fn show(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let request = AuthRoleGetRequest {
        role: name.to_owned(),
    };
    let response = context.client.role_get(&request).await?;
    context.show(CommandOutput::Role {
        name,
        response: &response,
    })
}

async fn list(context: &Context<'_>) -> Result<(), Failure> {
    let response = context.client.role_list(&AuthRoleListRequest {}).await?;
    context.show(CommandOutput::Roles(&response))
}

async fn grant_permission(context: &Context<'_>, args: &GrantArgs) -> Result<(), Failure> {
    let request = grant_request(args)?;
    let response = context.client.role_grant_permission(&request).await?;
    let message = format!("Role {} updated\n", request.name);
    changed(context, response.header, message)
}

fn grant_request(args: &GrantArgs) -> Result<AuthRoleGrantPermissionRequest, Failure> {
    Ok(AuthRoleGrantPermissionRequest {
        name: args.role.clone(),
        perm: Some(permission(&args.permission)?),
    })
}

pub(super) fn permission(args: &PermissionArgs) -> Result<Permission, Failure> {
    let kind = match args.kind.to_ascii_lowercase().as_str() {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => return bad_arguments(format!("invalid permission type: {}", args.kind)),
    };
    let (key, range_end) = range(&args.keys)?;
    Ok(Permission {
        perm_type: kind.into(),
        key,
        range_end,
    })
}

async fn revoke_permission(
    context: &Context<'_>,
    role: &str,
    keys: &KeyRange,
) -> Result<(), Failure> {
    let (key, range_end) = range(keys)?;
    let request = AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key,
        range_end,
    };
    let response = context.client.role_revoke_permission(&request).await?;
    // Show the key as the user wrote it; it can be empty, which means the first key.
    let key = keys.key.as_bytes();
    changed(
        context,
        response.header,
        revoked_message(&request.role, key, &request.range_end),
    )
}

fn revoked_message(role: &str, key: &[u8], end: &[u8]) -> Vec<u8> {
    let from_role = format!(" is revoked from role {role}\n");
    let parts: &[&[u8]] = match end {
        b"" => &[b"Permission of key ", key],
        b"\0" => &[b"Permission of range [", key, b", <open ended>"],
        _ => &[b"Permission of range [", key, b", ", end, b")"],
    };
    [&parts.concat(), from_role.as_bytes()].concat()
}

fn range(args: &KeyRange) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (args.prefix, args.from_key);
    if prefix && from_key {
        return bad_arguments("--from-key and --prefix flags are mutually exclusive");
    }
    if args.range_end.is_some() && (prefix || from_key) {
        let flag = if prefix { "prefix" } else { "from-key" };
        return bad_arguments(format!("unexpected endkey argument with --{flag} flag"));
    }
    if prefix {
        return Ok(prefix_range(args.key.as_bytes()));
    }
    // Keys cannot be empty; an empty argument means the first key.
    let key = if args.key.is_empty() {
        FIRST_KEY
    } else {
        Bytes::copy_from_slice(args.key.as_bytes())
    };
    let end = if from_key {
        OPEN_END
    } else {
        Bytes::copy_from_slice(args.range_end.as_deref().unwrap_or_default().as_bytes())
    };
    Ok((key, end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args_of;

    #[test]
    fn grant_arguments_are_parsed_into_a_permission() {
        for (arguments, kind, key, end) in [
            (&["r", "read", "k"][..], Type::Read, "k", ""),
            (&["r", "WRITE", "k", ""], Type::Write, "k", ""),
            (&["r", "ReadWrite", "a", "b"], Type::Readwrite, "a", "b"),
            (&["--prefix", "r", "read", "a/"], Type::Read, "a/", "a0"),
            (&["r", "read", "--prefix", ""], Type::Read, "\0", "\0"),
            (&["r", "read", "k", "--from-key"], Type::Read, "k", "\0"),
            (&["r", "read", "", "--from-key"], Type::Read, "\0", "\0"),
            (&["r", "read", ""], Type::Read, "\0", ""),
            (&["r", "read", "", "b"], Type::Read, "\0", "b"),
        ] {
            let request = args_of(arguments)
                .and_then(|args| grant_request(&args))
                .unwrap();
            let permission = request.perm.unwrap();
            assert_eq!(request.name, "r");
            assert_eq!(permission.perm_type(), kind, "{arguments:?}");
            assert_eq!(permission.key, key, "{arguments:?}");
            assert_eq!(permission.range_end, end, "{arguments:?}");
        }
        for (arguments, error) in [
            (
                &["r", "read"][..],
                "the following required arguments were not provided:",
            ),
            (&["r", "read", "a", "b", "c"], "too many arguments"),
            (&["r", "exec", "a"], "invalid permission type: exec"),
            (
                &["r", "exec", "a", "b", "--prefix"],
                "invalid permission type: exec",
            ),
            (
                &["r", "read", "a", "b", "--prefix"],
                "unexpected endkey argument with --prefix flag",
            ),
            (
                &["r", "read", "a", "b", "--from-key"],
                "unexpected endkey argument with --from-key flag",
            ),
            (
                &["r", "read", "a", "--from-key", "--prefix"],
                "--from-key and --prefix flags are mutually exclusive",
            ),
        ] {
            let failure = args_of(arguments)
                .and_then(|args| grant_request(&args))
                .unwrap_err();
            assert_eq!(
                failure.to_string().lines().next(),
                Some(error),
                "{arguments:?}"
            );
        }
    }

    #[test]
    fn the_revoke_message_shows_the_range_as_it_was_given() {
        for (key, end, message) in [
            (&b"k"[..], &b""[..], &b"key k"[..]),
            (b"", b"", b"key "),
            (b"a", b"b", b"range [a, b)"),
            (b"f", b"\0", b"range [f, <open ended>"),
            (b"\xff\xfe", b"\xff\xff", b"range [\xff\xfe, \xff\xff)"),
        ] {
            let expected = [b"Permission of ", message, b" is revoked from role r\n"].concat();
            assert_eq!(revoked_message("r", key, end), expected);
        }
    }
}
