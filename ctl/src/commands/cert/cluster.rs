//! cert create-ca and create-client for a cluster

use std::path::Path;

use holdfast_certs::{BACKUP_KEY_FILE, Ca, ENCRYPTION_KEY_FILE, LeafRequest, new_key_line};

use super::{
    failed,
    files::{FilePlan, ca_dir, day, open_ca, out_dir, out_flag},
};
use crate::{
    Failure,
    cli::{CreateCaArgs, CreateClientArgs, Globals, IssueArgs},
    commands::bad_arguments,
    go_syntax::quote,
    output::Style,
    shell,
};

pub(super) const RENEW_ADVICE: &str = "give --renew to replace it";

/// Where `holdfast` and `holdfastctl dev-cluster` without flags create their CA.
const DEVELOPMENT_CA_DIRS: [&str; 2] = ["holdfast-keys", "holdfast-dev/certs"];

pub(super) fn create_ca(args: &CreateCaArgs, style: Style) -> Result<(), Failure> {
    let (out, validity) = (out_dir(&args.out)?, args.validity);
    let mut plan = FilePlan::new(false);
    let mut create = |kind: &str| {
        let ca = Ca::create(&format!("Holdfast {kind} CA"), validity).map_err(failed)?;
        let own = ca.own_pair();
        plan.add_pair(out, &format!("{kind}-ca"), &own);
        Ok::<_, Failure>((ca, day(own.not_after)))
    };
    create("server")?;
    create("peer")?;
    let (clients, end) = create("client")?;
    let request = LeafRequest::client("root").valid_for(args.root_validity);
    let root = clients.issue(&request).map_err(failed)?;
    plan.add_pair(out, "client-root", &root);
    for name in [BACKUP_KEY_FILE, ENCRYPTION_KEY_FILE] {
        plan.add_key_file(out, name, &new_key_line().map_err(failed)?);
    }
    plan.write("a CA is never replaced: give another directory with --out")?;

    let (dir, root_end, flag) = (out.display(), day(root.not_after), out_flag(&args.out));
    let message = format!(
        "Wrote to {dir}:\n  \
         server-ca, client-ca, peer-ca (.crt, .key)  the CAs, until {end}\n  \
         client-root (.crt, .key)                    the user root, until {root_end}\n  \
         backup.key                                  a restore needs it: keep a copy\n  \
         encryption.key                              encrypts the data: keep a copy\n\
         Keep the keys secret: they give full access. Next, with your names and hosts:\n  \
         holdfastctl cert create-server{flag} n1=HOST1 n2=HOST2 n3=HOST3\n"
    );
    plan.report(style, &message)
}

pub(super) fn create_client(
    globals: &Globals,
    args: &CreateClientArgs,
    style: Style,
) -> Result<(), Failure> {
    let (users, out) = (users(args)?, out_dir(&args.issue.out)?);
    let (dir, client_ca, server_ca) = match single_ca_dir(globals, &args.issue)? {
        Some(dir) => (dir, "ca", "ca.crt"),
        None => (ca_dir(&args.issue)?, "client-ca", "server-ca.crt"),
    };
    let ca = open_ca(dir, client_ca)?;
    let mut plan = FilePlan::new(args.issue.renew);
    let mut message = format!("Wrote to {}:\n", out.display());
    for user in &users {
        let request = LeafRequest::client(user).valid_for(args.issue.validity);
        let issued = ca.issue(&request).map_err(failed)?;
        let (name, end) = (file_stem(user), day(issued.not_after));
        plan.add_pair(out, &name, &issued);
        message.push_str(&format!("  {name}.crt, {name}.key, until {end}\n"));
    }
    plan.write(RENEW_ADVICE)?;
    if let Some(user) = users.first() {
        message.push_str(&next_step(args, user, &dir.join(server_ca)));
    }
    plan.report(style, &message)
}

/// Without a client CA, finds the one CA that the quick start and `dev-cluster` use for both sides.
fn single_ca_dir<'a>(
    globals: &'a Globals,
    args: &'a IssueArgs,
) -> Result<Option<&'a Path>, Failure> {
    let given = ca_dir(args)?;
    if !matches!(given.join("client-ca.crt").try_exists(), Ok(false)) {
        return Ok(None);
    }
    let mut dirs = vec![given];
    if args.ca_dir.is_empty() {
        let own_cert = globals.tls.cert.as_ref().map(Path::new);
        dirs.extend(own_cert.and_then(Path::parent));
        dirs.extend(DEVELOPMENT_CA_DIRS.map(Path::new));
    }
    Ok(dirs.into_iter().find(|dir| dir.join("ca.key").exists()))
}

fn next_step(args: &CreateClientArgs, user: &str, ca: &Path) -> String {
    let files = format!("A client needs its two files and {}.\n", ca.display());
    match user {
        "" => format!("{files}It then logs in with --user.\n"),
        _ if user == "root" || args.issue.renew => files,
        _ => format!(
            "{files}Next, if the user does not exist:\n  holdfastctl user add {} --no-password\n",
            shell::word(user)
        ),
    }
}

/// The requested users. An empty name stands for a certificate without a user.
pub(super) fn users(args: &CreateClientArgs) -> Result<Vec<String>, Failure> {
    let mut users = args.users.clone();
    users.extend(args.user.clone());
    let is_invalid =
        |user: &&String| user.is_empty() || user.contains('/') || user.contains(char::is_control);
    if let Some(user) = users.iter().find(is_invalid) {
        return bad_arguments(format!(
            "the user {} cannot be part of a file name: it is empty, or has a slash or a control \
             character",
            quote(user.as_bytes())
        ));
    }
    if args.no_user {
        users.push(String::new());
    }
    for (at, user) in users.iter().enumerate() {
        let name = file_stem(user);
        // Otherwise `create-client --renew ca` would replace the CA and its key.
        if name.eq_ignore_ascii_case("client-ca") {
            return bad_arguments("the files of a user \"ca\" would have the names of the CA's");
        }
        if users.iter().take(at).any(|other| file_stem(other) == name) {
            return bad_arguments(format!("{name}.crt is requested twice"));
        }
    }
    if users.is_empty() {
        return bad_arguments("cert create-client needs the name of a user, or --no-user");
    }
    Ok(users)
}

pub(super) fn file_stem(user: &str) -> String {
    match user {
        "" => "client-anyone".to_owned(),
        user => format!("client-{user}"),
    }
}
