//! cert create-server, create-peer and create-fleet: one folder for each member or cluster

use std::{
    fs,
    net::IpAddr,
    path::{self, Path},
};

use holdfast_certs::{
    BACKUP_KEY_FILE, Ca, CertificateSummary, ENCRYPTION_KEY_FILE, LOOPBACK_HOSTS, LeafRequest,
    new_key_line,
};

use super::{
    cluster::RENEW_ADVICE,
    failed,
    files::{FilePlan, ca_dir, ca_pem, day, open_ca, out_dir, out_flag, read_keys},
};
use crate::{
    Failure, cli::MemberCertArgs, commands::bad_arguments, go_syntax::quote, output::Style, shell,
};

/// The server accepts 64 alternative names, and `LOOPBACK_HOSTS` may be added.
const MAX_HOSTS: usize = 64 - LOOPBACK_HOSTS.len();
/// The limit of a common name in X.520.
const MAX_NAME_BYTES: usize = 64;
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const SETTINGS_FILE: &str = "holdfast.env";
const LINE_WIDTH: usize = 80;

struct Member {
    name: String,
    hosts: Vec<String>,
}

impl Member {
    /// The host of its URL: the first that is no wildcard.
    fn host(&self) -> Option<&str> {
        let mut hosts = self.hosts.iter().map(String::as_str);
        hosts.find(|host| !host.starts_with('*'))
    }

    /// Whether the member has only loopback hosts. It then runs directly in its folder.
    fn is_local(&self) -> bool {
        let is_loopback = |host: &String| match host.parse::<IpAddr>() {
            Ok(address) => address.is_loopback(),
            Err(_) => host == "localhost",
        };
        self.hosts.iter().all(is_loopback)
    }
}

pub(super) fn create_server(args: &MemberCertArgs, style: Style) -> Result<(), Failure> {
    let (out, ca_dir) = (out_dir(&args.issue.out)?, ca_dir(&args.issue)?);
    let members = members(args, "server")?;
    let mut plan = FilePlan::new(args.issue.renew);
    let end = add_certificates(args, &members, "server", "client-ca", &mut plan)?;
    let has_variables = root_variables(&members, ca_dir)
        .is_some_and(|variables| plan.add_settings(out, "root.env", &variables));
    plan.write(RENEW_ADVICE)?;

    let mut message = written_folders_text(out, &members);
    message.push_str(&format!(
        "  server.crt (until {end}), server.key, server-ca.crt, client-ca.crt\n"
    ));
    if has_variables {
        let file = out.join("root.env");
        message.push_str(&format!("Wrote root's variables to {}.\n", file.display()));
    }
    let lacks_peer = |member: &Member| !out.join(&member.name).join("peer.crt").exists();
    if members.iter().any(lacks_peer) {
        let given = args.members.iter().cloned();
        let words = given.map(|word| match word.contains('*') {
            true => shell::word(&word),
            false => word,
        });
        let install_dir = members
            .iter()
            .all(Member::is_local)
            .then(|| "--install-dir .".to_owned());
        let words = install_dir.into_iter().chain(words);
        let start = format!(
            "  holdfastctl cert create-peer{}",
            out_flag(&args.issue.out)
        );
        message.push_str(&format!("Next:\n{}", wrap_words(start, words, " \\")));
    } else {
        message.push_str(RENEWAL_NEXT_STEP);
    }
    plan.report(style, &message)
}

const RENEWAL_NEXT_STEP: &str =
    "Next, copy the files to the members. They load them without a restart.\n";

pub(super) fn create_peer(
    args: &MemberCertArgs,
    install_dir: &str,
    style: Style,
) -> Result<(), Failure> {
    let (out, install_dir) = (out_dir(&args.issue.out)?, checked_install_dir(install_dir)?);
    let members = members(args, "peer")?;
    let mut plan = FilePlan::new(args.issue.renew);
    let end = add_certificates(args, &members, "peer", "", &mut plan)?;
    let joins = has_other_members(out, &members);
    let ca_dir = ca_dir(&args.issue)?;
    // `first_new` is the first member that gets a settings file. The printed steps use its name.
    let (mut first_new, keys) = (None, read_keys(ca_dir, BACKUP_KEY_FILE)?);
    // Members need not share their root key, so CAs of other tools can do without one.
    let root_keys = match read_keys(ca_dir, ENCRYPTION_KEY_FILE)? {
        Some(found) => found,
        None => new_key_line().map_err(failed)?,
    };
    let root_key_file = format!("{install_dir}/{ENCRYPTION_KEY_FILE}");
    for member in &members {
        let dir = out.join(&member.name);
        let founders = (!joins).then_some(members.as_slice());
        let mut key_setting = format!("HOLDFAST_ENCRYPTION_KEY={root_key_file}\n");
        if let Some(keys) = &keys {
            plan.add_key_file(&dir, BACKUP_KEY_FILE, keys);
            key_setting.push_str(&format!(
                "HOLDFAST_BACKUP_KEY_FILE={install_dir}/{BACKUP_KEY_FILE}\n"
            ));
        }
        if let Some(text) = settings(member, &dir, install_dir, founders)
            && plan.add_settings(&dir, SETTINGS_FILE, &(key_setting + &text))
        {
            // Only with new settings: an existing member has data under its own key.
            plan.add_key_file(&dir, ENCRYPTION_KEY_FILE, &root_keys);
            first_new = first_new.or(Some(member));
        }
    }
    plan.write(RENEW_ADVICE)?;

    let mut message = written_folders_text(out, &members);
    message.push_str(&format!("  peer.crt (until {end}), peer.key, peer-ca.crt"));
    match first_new {
        Some(member) => {
            message.extend(keys.map(|_| format!(", {BACKUP_KEY_FILE}")));
            message.push_str(&format!(
                ", {SETTINGS_FILE}\n  {ENCRYPTION_KEY_FILE}\n\
                 A member encrypts its data with {root_key_file}.\n\
                 That key protects the data only if you keep the two on different disks.\n"
            ));
            message.push_str(&next_steps(member, out, install_dir, joins));
        }
        None if args.issue.renew => message.push_str(&format!(
            "\n{SETTINGS_FILE} is not changed. Edit it if a host is new.\n{RENEWAL_NEXT_STEP}"
        )),
        None => message.push_str("\nNext, copy each folder to its member.\n"),
    }
    plan.report(style, &message)
}

pub(super) fn create_fleet(args: &MemberCertArgs, style: Style) -> Result<(), Failure> {
    let (issue, clusters) = (&args.issue, members(args, "fleet")?);
    let (out, ca_dir) = (out_dir(&issue.out)?, ca_dir(issue)?);
    let (mut plan, mut message) = (FilePlan::new(issue.renew), String::new());
    let ca_file = ca_dir.join("fleet-ca.crt");
    let (ca, trusted) = if ca_file.exists() {
        (open_ca(ca_dir, "fleet-ca")?, ca_pem(ca_dir, "fleet-ca")?)
    } else if issue.renew || !issue.ca_dir.is_empty() {
        return bad_arguments(format!(
            "{} does not exist: give the directory of the fleet CA with --ca-dir",
            ca_file.display()
        ));
    } else {
        let ca = Ca::create("Holdfast fleet CA", Ca::VALIDITY).map_err(failed)?;
        let own = ca.own_pair();
        plan.add_pair(ca_dir, "fleet-ca", &own);
        message = format!(
            "Created the CA {}. Keep its key secret.\n",
            ca_file.display()
        );
        (ca, own.cert_pem)
    };
    let mut end = String::new();
    for cluster in &clusters {
        let request = LeafRequest::peer(&cluster.name, &cluster.hosts).valid_for(issue.validity);
        let (issued, dir) = (ca.issue(&request).map_err(failed)?, out.join(&cluster.name));
        plan.add_pair(&dir, "fleet", &issued);
        plan.add_public(&dir, "fleet-ca.crt", &trusted);
        end = day(issued.not_after);
    }
    plan.write(RENEW_ADVICE)?;
    message.push_str(&written_folders_text(out, &clusters));
    message.push_str(&format!(
        "  fleet.crt (until {end}), fleet.key, fleet-ca.crt\n\
         Next, copy each folder to all members of its cluster.\n"
    ));
    plan.report(style, &message)
}

/// Adds `<kind>.crt`, its key, its CA and `other_ca` for each member. Returns their last day.
fn add_certificates(
    args: &MemberCertArgs,
    members: &[Member],
    kind: &str,
    other_ca: &str,
    plan: &mut FilePlan,
) -> Result<String, Failure> {
    let (out, ca_dir, ca_file_name) = (
        out_dir(&args.issue.out)?,
        ca_dir(&args.issue)?,
        format!("{kind}-ca"),
    );
    let ca = open_ca(ca_dir, &ca_file_name)?;
    let mut end = String::new();
    for member in members {
        let request = if kind == "peer" {
            LeafRequest::peer(&member.name, &member.hosts)
        } else {
            let loopback = LOOPBACK_HOSTS.map(str::to_owned).into_iter();
            let missing = loopback.filter(|host| !member.hosts.contains(host));
            LeafRequest {
                common_name: member.name.clone(),
                ..LeafRequest::server(member.hosts.iter().cloned().chain(missing))
            }
        };
        let request = request.valid_for(args.issue.validity);
        let (issued, dir) = (ca.issue(&request).map_err(failed)?, out.join(&member.name));
        plan.add_pair(&dir, kind, &issued);
        for name in [ca_file_name.as_str(), other_ca] {
            if !name.is_empty() {
                plan.add_public(&dir, &format!("{name}.crt"), &ca_pem(ca_dir, name)?);
            }
        }
        end = day(issued.not_after);
    }
    Ok(end)
}

/// Parses the arguments `NAME=HOSTS`. A name alone keeps the hosts of its existing `<kind>.crt`.
fn members(args: &MemberCertArgs, kind: &str) -> Result<Vec<Member>, Failure> {
    let mut members: Vec<Member> = Vec::new();
    for argument in &args.members {
        let (name, hosts) = match argument.split_once('=') {
            Some((name, hosts)) => (name, Some(hosts)),
            None => (argument.as_str(), None),
        };
        check_name(name)?;
        if members.iter().any(|member| member.name == name) {
            return bad_arguments(format!("the member {name} is named twice"));
        }
        let file = out_dir(&args.issue.out)?
            .join(name)
            .join(format!("{kind}.crt"));
        let hosts = match hosts {
            Some(hosts) => parse_hosts(hosts)?,
            None if file.exists() => hosts_in(&file)?,
            None => return bad_arguments(format!("{name} has no host: write {name}=HOST")),
        };
        let name = name.to_owned();
        members.push(Member { name, hosts });
    }
    Ok(members)
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_permitted = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= MAX_NAME_BYTES
        && name.chars().all(is_permitted)
    {
        return Ok(());
    }
    bad_arguments(format!(
        "invalid member name {}: it must begin with a letter or digit, and have at most \
         {MAX_NAME_BYTES} letters, digits, '.', '-' and '_'",
        quote(name.as_bytes())
    ))
}

fn parse_hosts(list: &str) -> Result<Vec<String>, Failure> {
    let mut hosts = Vec::new();
    for host in list.split(',') {
        let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        let host = match bare.unwrap_or(host).parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => address.to_string(),
            Err(_) if is_dns_name(host) => host.to_ascii_lowercase(),
            _ => {
                return bad_arguments(format!(
                    "invalid host {}: write the name or IP address by which others reach the \
                     member, without scheme and port",
                    quote(host.as_bytes())
                ));
            }
        };
        if !hosts.contains(&host) {
            hosts.push(host);
        }
        if hosts.len() > MAX_HOSTS {
            return bad_arguments(format!("a member can have at most {MAX_HOSTS} hosts"));
        }
    }
    Ok(hosts)
}

fn is_dns_name(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && (label.chars()).all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    // A name that ends with a number is a mistyped address.
    let last = name.rsplit('.').next().unwrap_or_default();
    host.len() <= 253 && name.split('.').all(is_label) && !last.bytes().all(|b| b.is_ascii_digit())
}

/// The hosts of an existing certificate, those of the loopback interface last.
fn hosts_in(file: &Path) -> Result<Vec<String>, Failure> {
    let found = CertificateSummary::read(file).map_err(failed)?;
    let mut hosts = found.into_iter().next().map_or(Vec::new(), |c| c.hosts);
    hosts.sort_by_key(|host| LOOPBACK_HOSTS.contains(&host.as_str()));
    Ok(hosts)
}

/// The value of `--install-dir`. It stands unquoted in a file that shells and systemd read.
fn checked_install_dir(dir: &str) -> Result<&str, Failure> {
    if shell::word(dir) != dir {
        return bad_arguments(format!(
            "--install-dir {} is empty, or has a space or a character that needs quotes",
            quote(dir.as_bytes())
        ));
    }
    Ok(dir.trim_end_matches('/'))
}

/// Whether an earlier command has made members, so that new ones must join their cluster.
fn has_other_members(out: &Path, named: &[Member]) -> bool {
    let entries = fs::read_dir(out).into_iter().flatten().flatten();
    let mut others = entries.filter(|entry| named.iter().all(|m| entry.file_name() != *m.name));
    others.any(|entry| entry.path().join("peer.crt").exists())
}

fn url(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("https://[{host}]:{port}"),
        false => format!("https://{host}:{port}"),
    }
}

/// A member listens on its address, so that several can run on one machine. It cannot listen on a
/// name.
fn listen_url(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(_) => url(host, port),
        Err(_) => url("0.0.0.0", port),
    }
}

/// The host that clients use: `peer_host`, if the server certificate covers it.
fn client_host(dir: &Path, peer_host: &str) -> String {
    let hosts = hosts_in(&dir.join("server.crt")).unwrap_or_default();
    let own = hosts.iter().find(|host| !host.starts_with('*'));
    match own {
        Some(own) if !hosts.iter().any(|host| host == peer_host) && own != "localhost" => {
            own.clone()
        }
        _ => peer_host.to_owned(),
    }
}

/// The environment file of a member; `None` if a URL is unknown. Without `founders` it joins.
fn settings(
    member: &Member,
    dir: &Path,
    install_dir: &str,
    founders: Option<&[Member]>,
) -> Option<String> {
    let (name, peer_host) = (&member.name, member.host()?);
    let client_host = client_host(dir, peer_host);
    let cluster = match founders {
        Some(founders) => {
            let entry = |m: &Member| Some(format!("{}={}", m.name, url(m.host()?, PEER_PORT)));
            let entries: Vec<String> = founders.iter().map(entry).collect::<Option<_>>()?;
            let list = entries.join(",");
            format!("ETCD_INITIAL_CLUSTER={list}\nETCD_INITIAL_CLUSTER_STATE=new")
        }
        None => "ETCD_INITIAL_CLUSTER_STATE=existing\n\
                 # Append the settings that `holdfastctl member add` prints."
            .to_owned(),
    };
    Some(format!(
        "ETCD_NAME={name}\n\
         ETCD_LISTEN_CLIENT_URLS={}\n\
         ETCD_ADVERTISE_CLIENT_URLS={}\n\
         ETCD_CERT_FILE={install_dir}/server.crt\n\
         ETCD_KEY_FILE={install_dir}/server.key\n\
         ETCD_CLIENT_CERT_AUTH=true\n\
         ETCD_TRUSTED_CA_FILE={install_dir}/client-ca.crt\n\
         ETCD_LISTEN_PEER_URLS={}\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_PEER_CERT_FILE={install_dir}/peer.crt\n\
         ETCD_PEER_KEY_FILE={install_dir}/peer.key\n\
         ETCD_PEER_CLIENT_CERT_AUTH=true\n\
         ETCD_PEER_TRUSTED_CA_FILE={install_dir}/peer-ca.crt\n\
         {cluster}\n",
        listen_url(&client_host, CLIENT_PORT),
        url(&client_host, CLIENT_PORT),
        listen_url(peer_host, PEER_PORT),
        url(peer_host, PEER_PORT),
    ))
}

/// The variables with which a shell connects as root; `None` if an endpoint is unknown.
fn root_variables(members: &[Member], ca_dir: &Path) -> Option<String> {
    let endpoint = |member: &Member| Some(url(member.host()?, CLIENT_PORT));
    let endpoints: Vec<String> = members.iter().map(endpoint).collect::<Option<_>>()?;
    let dir = path::absolute(ca_dir).ok()?;
    let file = |name: &str| Some(shell::word(dir.join(name).to_str()?));
    Some(format!(
        "export ETCDCTL_ENDPOINTS={}\n\
         export ETCDCTL_CACERT={}\n\
         export ETCDCTL_CERT={}\n\
         export ETCDCTL_KEY={}\n",
        shell::word(&endpoints.join(",")),
        file("server-ca.crt")?,
        file("client-root.crt")?,
        file("client-root.key")?,
    ))
}

fn written_folders_text(out: &Path, members: &[Member]) -> String {
    let folders = members.iter().zip(1..).map(|(member, number)| {
        let end = if number == members.len() { ':' } else { ',' };
        format!("{}{end}", out.join(&member.name).display())
    });
    wrap_words("Wrote to".to_owned(), folders, "")
}

fn next_steps(member: &Member, out: &Path, install_dir: &str, joins: bool) -> String {
    let (name, host) = (&member.name, member.host().unwrap_or_default());
    let path = |name: &str| shell::word(&out.join(name).display().to_string());
    let (folder, variables) = (path(name), path("root.env"));
    let mut steps = String::new();
    if joins {
        steps.push_str(&format!(
            "There are other members, so {name} joins their cluster. Add it first:\n  \
             holdfastctl member add {name} --peer-urls {} |\n    \
             grep ^ETCD_ >> {folder}/{SETTINGS_FILE}\n",
            url(host, PEER_PORT)
        ));
    }
    if install_dir.starts_with('/') {
        steps.push_str(&format!(
            "Next, copy each folder's files to {install_dir} on its machine, and run there:\n  \
             cp {install_dir}/{SETTINGS_FILE} /etc/default/holdfast\n  \
             chown -R holdfast: {install_dir}\n  \
             systemctl enable --now --no-block holdfast\n"
        ));
    } else {
        steps.push_str(&format!(
            "Next, start each member in its folder:\n  \
             (cd {folder} && set -a && . ./{SETTINGS_FILE} && holdfast --data-dir data)\n"
        ));
    }
    steps + &format!("Then, here:\n  . {variables} && holdfastctl endpoint health\n")
}

/// Appends words to `start`, in lines that fit a terminal and end with `continuation`.
fn wrap_words(start: String, words: impl Iterator<Item = String>, continuation: &str) -> String {
    let (mut text, mut line) = (String::new(), start);
    for word in words {
        if line.len() + 1 + word.len() + continuation.len() > LINE_WIDTH {
            text.push_str(&format!("{line}{continuation}\n"));
            "   ".clone_into(&mut line);
        }
        line.push_str(&format!(" {word}"));
    }
    format!("{text}{line}\n")
}
