//! member add, list, remove, update and promote, and move-leader

use holdfast_proto::FORCE_HEADER;
use holdfast_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest, ResponseHeader, StatusRequest,
};
use tonic::{Request, metadata::MetadataValue};

use super::{Context, bad_arguments, is_serializable, members};
use crate::{
    Exit, Failure,
    cli::{MemberAddArgs, MemberCommand},
    connect::{Link, Retry},
    go_syntax::quote,
    output::{self, CommandOutput, Format, MemberChange},
    shell,
};

/// Ids are random, so one with fewer digits than this is more likely a name such as `a` or `1`.
const MIN_ID_DIGITS: usize = 10;

pub(super) async fn run(context: &Context<'_>, command: &MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::Add(args) => add(context, args).await,
        MemberCommand::List { consistency } => {
            let linearizable = consistency.is_empty() || !is_serializable(consistency)?;
            context.show(CommandOutput::Members(
                &members(context, linearizable).await?,
            ))
        }
        MemberCommand::Promote { member } => promote(context, member).await,
        MemberCommand::Remove { member, force } => remove(context, member, *force).await,
        MemberCommand::Update { member, peer_urls } => update(context, member, peer_urls).await,
    }
}

async fn add(context: &Context<'_>, args: &MemberAddArgs) -> Result<(), Failure> {
    if !args.surplus.is_empty() {
        let url = args.surplus.iter().find(|word| word.starts_with("http"));
        let hint = url.map(|url| format!(", did you mean --peer-urls={url}"));
        return bad_arguments(format!("too many arguments{}", hint.unwrap_or_default()));
    }
    let request = MemberAddRequest {
        peer_ur_ls: peer_urls(&args.peer_urls)?,
        is_learner: args.learner,
    };
    let response = context.client.member_add(&request).await?;
    let added = response.member.unwrap_or_default();
    let verb = match added.is_learner {
        true => "added as learner to",
        false => "added to",
    };
    let mut entries = Vec::new();
    for member in &response.members {
        let is_new = member.id == added.id;
        let name = if is_new { &args.name } else { &member.name };
        entries.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    let message = format!(
        "{}\n\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        change_message(added.id, verb, response.header),
        quote_setting(&args.name),
        quote_setting(&entries.join(",")),
        quote_setting(&args.peer_urls),
    );
    context.show(CommandOutput::MemberChange(MemberChange {
        header: response.header.as_ref(),
        added: Some(&added),
        members: &response.members,
        message: &message,
    }))
}

/// A value for a file that shells read. etcdctl's double quotes would let a shell run a part of it.
fn quote_setting(value: &str) -> String {
    let quoted = quote(value.as_bytes());
    match quoted.contains(['$', '`', '\\', '!']) {
        // A line break would let `grep ^ETCD_` remove one of the quotes.
        true => shell::word(&output::printable(value)),
        false => quoted,
    }
}

async fn remove(context: &Context<'_>, member: &str, force: bool) -> Result<(), Failure> {
    let id = member_id(context, member).await?;
    let send = |link: Link| async move {
        let mut request = Request::new(MemberRemoveRequest { id });
        if force {
            request
                .metadata_mut()
                .insert(FORCE_HEADER, MetadataValue::from_static("true"));
        }
        link.cluster().member_remove(request).await
    };
    let response = context.client.call(Retry::Unsafe, send).await?;
    show(
        context,
        id,
        "removed from",
        response.header,
        &response.members,
    )
}

async fn update(context: &Context<'_>, member: &str, urls: &str) -> Result<(), Failure> {
    let peer_ur_ls = peer_urls(urls)?;
    let id = member_id(context, member).await?;
    let request = MemberUpdateRequest { id, peer_ur_ls };
    let response = context.client.member_update(&request).await?;
    show(
        context,
        id,
        "updated in",
        response.header,
        &response.members,
    )
}

async fn promote(context: &Context<'_>, member: &str) -> Result<(), Failure> {
    let id = member_id(context, member).await?;
    let request = MemberPromoteRequest { id };
    let response = context.client.member_promote(&request).await?;
    show(
        context,
        id,
        "promoted in",
        response.header,
        &response.members,
    )
}

pub(super) async fn move_leader(context: &Context<'_>, target: &str) -> Result<(), Failure> {
    let target_id = member_id(context, target).await?;
    let (link, leader) = find_leader(context).await?;
    let request = MoveLeaderRequest { target_id };
    let send = |link: Link| async move { link.maintenance().move_leader(request).await };
    let sent = context.client.send(link, send).await;
    let response = sent.map_err(|status| Failure::rpc(Exit::Error, &status))?;
    let message = format!("Leadership transferred from {leader:x} to {target_id:x}");
    match context.style.format {
        Format::Simple => output::write_stdout(format!("{message}\n").as_bytes()),
        _ => super::changed(context, response.header, message),
    }
}

/// A connection to the leader, and its id. Only the leader accepts `MoveLeader`.
async fn find_leader(context: &Context<'_>) -> Result<(Link, u64), Failure> {
    let given = &context.client.globals().endpoints;
    let mut reported = None;
    for endpoint in given {
        match query_leader(context, endpoint).await {
            Ok((Some(link), leader)) => return Ok((link, leader)),
            Ok((None, leader)) => reported = Some(leader).filter(|id| *id != 0).or(reported),
            Err(_) => {}
        }
    }
    // This also reports why no endpoint has answered.
    let members = list(context).await?;
    let leader = members.iter().find(|member| Some(member.id) == reported);
    let mut reason = "the cluster has no leader".to_owned();
    for url in leader.iter().flat_map(|leader| &leader.client_ur_ls) {
        reason = match query_leader(context, url).await {
            Ok((Some(link), leader)) => return Ok((link, leader)),
            Ok((None, _)) => format!("the member at {url} is not the leader"),
            Err(failure) => format!("the leader is at {url}: {failure}"),
        };
    }
    let given = given.join(" ");
    bad_arguments(format!("no leader endpoint given at [{given}]; {reason}"))
}

/// The leader that an endpoint knows, with the connection if it is the leader itself.
async fn query_leader(
    context: &Context<'_>,
    endpoint: &str,
) -> Result<(Option<Link>, u64), Failure> {
    let link = context.client.link(endpoint).await?;
    let ask = |link: Link| async move { link.maintenance().status(StatusRequest {}).await };
    let sent = context.client.send(link.clone(), ask).await;
    let status = sent.map_err(|status| Failure::rpc(Exit::Error, &status))?;
    let is_leader = status.header.is_some_and(|h| h.member_id == status.leader);
    Ok((is_leader.then_some(link), status.leader))
}

fn peer_urls(list: &str) -> Result<Vec<String>, Failure> {
    match list {
        "" => bad_arguments("member peer urls not provided"),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}

/// The id of the member that an argument means: by its id in hexadecimal, or else by its name.
async fn member_id(context: &Context<'_>, name: &str) -> Result<u64, Failure> {
    let argument = name.as_bytes();
    let is_hex = argument.iter().all(u8::is_ascii_hexdigit);
    let id = u64::from_str_radix(name, 16).ok().filter(|_| is_hex);
    if let Some(id) = id.filter(|_| argument.len() >= MIN_ID_DIGITS) {
        return Ok(id);
    }
    let members = list(context).await?;
    // Members that have not started have no name, and an empty variable must not select one.
    let is_named = |member: &&Member| !name.is_empty() && member.name == name;
    let named: Vec<&Member> = members.iter().filter(is_named).collect();
    let name = quote(argument);
    match (id, named.as_slice()) {
        (Some(id), _) if members.iter().any(|member| member.id == id) => Ok(id),
        (_, [member]) => Ok(member.id),
        (Some(id), []) => Ok(id),
        (None, []) => bad_arguments(format!(
            "no member has the ID or name {name}; `member list` shows them"
        )),
        _ => bad_arguments(format!(
            "several members have the name {name}; give the ID that `member list` shows"
        )),
    }
}

async fn list(context: &Context<'_>) -> Result<Vec<Member>, Failure> {
    // The list is linearizable, because a lagging member could map a name to a replaced member's
    // id.
    Ok(members(context, true).await?.members)
}

fn change_message(id: u64, verb: &str, header: Option<ResponseHeader>) -> String {
    let cluster = header.unwrap_or_default().cluster_id;
    format!("Member {id:16x} {verb} cluster {cluster:16x}")
}

fn show(
    context: &Context<'_>,
    id: u64,
    verb: &str,
    header: Option<ResponseHeader>,
    members: &[Member],
) -> Result<(), Failure> {
    context.show(CommandOutput::MemberChange(MemberChange {
        header: header.as_ref(),
        added: None,
        members,
        message: &change_message(id, verb, header),
    }))
}
