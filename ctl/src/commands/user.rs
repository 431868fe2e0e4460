//! The commands on users.

use std::io;

use holdfast_client::ErrorKind;
use holdfast_proto::{
    authpb::UserAddOptions,
    etcdserverpb::{
        AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
        AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
        AuthUserRevokeRoleRequest,
    },
};
use holdfast_runtime::input;

use super::{
    Context, bad_arguments, changed,
    limit::{self, Owner},
    role,
};
use crate::{
    Failure,
    cli::{UserAddArgs, UserCommand},
    output::{self, CommandOutput},
    terminal,
};

/// Maximum length of a password hash. An argon2id hash with a salt and an output of 64 bytes each
/// has less than 300.
const MAX_HASH_BYTES: usize = 1024;

/// Scripts for etcd begin with `user add root`.
const ROOT_EXISTS_ADVICE: &str = "Leave this step out: tenants and strict clusters begin with the user root.\n\
    To give it a password, run `holdfastctl user passwd root`.\n";

pub(super) async fn run(context: &Context<'_>, command: &UserCommand) -> Result<(), Failure> {
    match command {
        UserCommand::Add(args) => add(context, args).await,
        UserCommand::Delete { name } => delete(context, name).await,
        UserCommand::Get { name, detail } => get(context, name, *detail).await,
        UserCommand::GrantRole { name, role } => grant_role(context, name, role).await,
        UserCommand::Limit(args) => limit::run(context, Owner::User, args).await,
        UserCommand::List => list(context).await,
        UserCommand::Passwd { name, interactive } => passwd(context, name, *interactive).await,
        UserCommand::RevokeRole { name, role } => revoke_role(context, name, role).await,
    }
}

async fn add(context: &Context<'_>, args: &UserAddArgs) -> Result<(), Failure> {
    let request = add_request(args)?;
    let result = context.client.user_add(&request).await;
    let response = result.map_err(|error| match (request.name.as_str(), error.kind()) {
        ("root", ErrorKind::UserExists) => Failure::from(error).with_advice(ROOT_EXISTS_ADVICE),
        _ => error.into(),
    })?;
    let message = format!("User {} created\n", request.name);
    changed(context, response.header, message)
}

fn add_request(args: &UserAddArgs) -> Result<AuthUserAddRequest, Failure> {
    let name = args.name.clone();
    let mut request = AuthUserAddRequest {
        options: Some(UserAddOptions { no_password: false }),
        ..AuthUserAddRequest::default()
    };
    let (given, hash_file) = (&args.new_user_password, &args.password_hash_file);
    if !hash_file.is_empty() {
        if args.no_password || !given.is_empty() {
            return bad_arguments(
                "--password-hash-file cannot be used with --new-user-password or --no-password",
            );
        }
        request.name = name;
        request.hashed_password = read_password_hash(hash_file)?;
    } else if args.no_password {
        request.name = name;
        request.options = Some(UserAddOptions { no_password: true });
    } else if !given.is_empty() {
        request.name = name;
        request.password = given.to_owned();
    } else if let Some((name, password)) = name.split_once(':') {
        if name.is_empty() {
            return bad_arguments("empty user name is not allowed");
        }
        request.name = name.to_owned();
        request.password = password.to_owned();
    } else {
        request.password = new_password(args.interactive, &name)?;
        request.name = name;
    }
    Ok(request)
}

/// Far more than a hash takes in any encoding.
const HASH_FILE_BYTES_MAX: u64 = 64 << 10;

/// Reads an existing password hash from a file. The server validates the hash; this only detects a
/// wrong file.
fn read_password_hash(path: &str) -> Result<String, Failure> {
    let hash = input::read_text(path.as_ref(), HASH_FILE_BYTES_MAX)
        .or_else(|error| bad_arguments(format!("cannot read the hash in {path}: {error}")))?;
    let trimmed = hash.trim();
    let known = ["$2a$", "$2b$", "$2y$", "$argon2id$"];
    let printable = trimmed.bytes().all(|byte| byte.is_ascii_graphic());
    if trimmed.len() > MAX_HASH_BYTES
        || !printable
        || !known.iter().any(|prefix| trimmed.starts_with(prefix))
    {
        return bad_arguments(format!(
            "{path} does not have a bcrypt ($2a$, $2b$, $2y$) or argon2id ($argon2id$) hash"
        ));
    }
    Ok(trimmed.to_owned())
}

/// Prompts twice for the new password of a user, or reads it from a line of standard input.
fn new_password(interactive: bool, user: &str) -> Result<String, Failure> {
    let empty_password_error = || bad_arguments("empty password");
    if !interactive {
        return match terminal::line(&mut io::stdin().lock())? {
            // etcdctl accepts end of input as an empty password; here it is an error, because a
            // pipe may have failed.
            None => empty_password_error(),
            Some(password) => Ok(password),
        };
    }
    // Remove control characters before the name is printed on the terminal. No server accepts such
    // names.
    let shown: String = user.chars().filter(|c| !c.is_control()).collect();
    let first = match terminal::ask_stdin(&format!("Password of {shown}: "))? {
        Some(password) if !password.is_empty() => password,
        _ => return empty_password_error(),
    };
    let again = format!("Type password of {shown} again for confirmation: ");
    match terminal::ask_stdin(&again)? {
        Some(second) if second == first => Ok(first),
        _ => bad_arguments("given passwords are different"),
    }
}

async fn passwd(context: &Context<'_>, name: &str, interactive: bool) -> Result<(), Failure> {
    let request = AuthUserChangePasswordRequest {
        password: new_password(interactive, name)?,
        name: name.to_owned(),
        ..AuthUserChangePasswordRequest::default()
    };
    let response = context.client.user_change_password(&request).await?;
    changed(context, response.header, "Password updated\n")
}

async fn delete(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let request = AuthUserDeleteRequest {
        name: name.to_owned(),
    };
    let response = context.client.user_delete(&request).await?;
    changed(context, response.header, format!("User {name} deleted\n"))
}

async fn get(context: &Context<'_>, name: &str, detail: bool) -> Result<(), Failure> {
    let request = AuthUserGetRequest {
        name: name.to_owned(),
    };
    let response = context.client.user_get(&request).await?;
    if !detail {
        return context.show(CommandOutput::User {
            name,
            response: &response,
        });
    }
    output::write_stdout(format!("User: {name}\n").as_bytes())?;
    for granted in &response.roles {
        output::write_stdout(b"\n")?;
        role::show(context, granted).await?;
    }
    Ok(())
}

async fn list(context: &Context<'_>) -> Result<(), Failure> {
    let response = context.client.user_list(&AuthUserListRequest {}).await?;
    context.show(CommandOutput::Users(&response))
}

async fn grant_role(context: &Context<'_>, user: &str, role: &str) -> Result<(), Failure> {
    let request = AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    };
    let response = context.client.user_grant_role(&request).await?;
    let message = format!("Role {role} is granted to user {user}\n");
    changed(context, response.header, message)
}

async fn revoke_role(context: &Context<'_>, user: &str, role: &str) -> Result<(), Failure> {
    let request = AuthUserRevokeRoleRequest {
        name: user.to_owned(),
        role: role.to_owned(),
    };
    let response = context.client.user_revoke_role(&request).await?;
    let message = format!("Role {role} is revoked from user {user}\n");
    changed(context, response.header, message)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::cli::args_of;

    fn request(arguments: &[&str]) -> Result<AuthUserAddRequest, String> {
        let request = args_of(arguments).and_then(|args| add_request(&args));
        request.map_err(|failure| failure.to_string().lines().take(1).collect())
    }

    #[test]
    fn each_form_of_user_add_builds_its_request() {
        for (arguments, name, password, no_password) in [
            (&["a:pw"][..], "a", "pw", false),
            (&["a:p:w"], "a", "p:w", false),
            (&["a:"], "a", "", false),
            (&["a", "--new-user-password", "p w"], "a", "p w", false),
            (&["a:b", "--new-user-password=pw"], "a:b", "pw", false),
            (&["a:b", "--no-password"], "a:b", "", true),
            (
                &["a", "--no-password", "--new-user-password", "pw"],
                "a",
                "",
                true,
            ),
        ] {
            let request = request(arguments).unwrap();
            assert_eq!(request.name, name, "{arguments:?}");
            assert_eq!(request.password, password, "{arguments:?}");
            assert_eq!(request.options, Some(UserAddOptions { no_password }));
            assert_eq!(request.hashed_password, "");
        }
        for (arguments, text) in [
            (
                &[][..],
                "the following required arguments were not provided:",
            ),
            (&["a", "b"], "too many arguments"),
            (&[":pw"], "empty user name is not allowed"),
        ] {
            assert_eq!(request(arguments).unwrap_err(), text, "{arguments:?}");
        }
    }

    #[test]
    fn hashes_are_read_from_a_file() {
        let bcrypt = "$2a$10$0123456789012345678901uDDDDDDDDDDDDDDDDDDDDDDDDDDDDDD";
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "{bcrypt}").unwrap();
        let path = file.path().to_str().unwrap();
        let sent = request(&["a:b", "--password-hash-file", path]).unwrap();
        assert_eq!(sent.name, "a:b");
        assert_eq!(sent.password, "");
        assert_eq!(sent.hashed_password, bcrypt);

        let error = request(&["a", "--no-password", "--password-hash-file", path]).unwrap_err();
        assert_eq!(
            error,
            "--password-hash-file cannot be used with --new-user-password or --no-password"
        );
        let error = request(&["a", "--password-hash-file", "/dev/zero"]).unwrap_err();
        assert!(
            error.ends_with("/dev/zero: it is larger than 65536 bytes"),
            "{error}"
        );
        for wrong in ["", "secret", "$1$abc", "$2a$10$x y", "$2a$10$x\ny"] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            write!(file, "{wrong}").unwrap();
            let path = file.path().to_str().unwrap();
            let error = request(&["a", "--password-hash-file", path]).unwrap_err();
            assert!(error.starts_with(path), "{error}");
            // The error must not show the contents of a wrong file.
            assert!(!error.contains("secret"));
        }
    }
}
