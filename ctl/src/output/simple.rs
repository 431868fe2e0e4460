//! The format `simple`, for people and shell scripts: raw keys and values, one per line.

use std::io::{self, Write};

use holdfast_proto::{
    etcdserverpb::{
        AlarmMember, DeleteRangeResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
        TxnResponse, WatchResponse, response_op::Response,
    },
    mvccpb::KeyValue,
};

use super::{
    CommandOutput, EndpointHealth, EndpointResponse, Printed, Style, access, alarm_name, audit,
    event_name, printable, rows, table, tenant, utc,
};
use crate::shell;

pub(super) fn print(
    style: Style,
    command_output: CommandOutput<'_>,
    printed: &mut Printed,
) -> io::Result<()> {
    let out = &mut printed.out;
    match command_output {
        CommandOutput::Get(response) => get(style, response, out),
        CommandOutput::Put(response) => put(style, response, out),
        CommandOutput::Delete(response) => delete(style, response, out),
        CommandOutput::Txn(response) => txn(style, response, out),
        CommandOutput::Watch(response) => watch(style, response, out),
        CommandOutput::Grant(response) => writeln!(
            out,
            "lease {:016x} granted with TTL({}s)",
            response.id, response.ttl
        ),
        CommandOutput::Revoke(id, _) => writeln!(out, "lease {id:016x} revoked"),
        CommandOutput::KeepAlive(response) => writeln!(
            out,
            "lease {:016x} keepalived with TTL({})",
            response.id, response.ttl
        ),
        CommandOutput::TimeToLive { response, keys } => time_to_live(response, keys, out),
        CommandOutput::Leases(response) => {
            writeln!(out, "found {} leases", response.leases.len())?;
            response
                .leases
                .iter()
                .try_for_each(|lease| writeln!(out, "{:016x}", lease.id))
        }
        CommandOutput::Alarms(response) => response
            .alarms
            .iter()
            .try_for_each(|member| writeln!(out, "{}", alarm(member))),
        CommandOutput::Health(endpoints) => endpoints
            .iter()
            .try_for_each(|endpoint| health(endpoint, printed)),
        CommandOutput::Changed { message, .. } => out.write_all(message),
        CommandOutput::AuthStatus(response) => {
            writeln!(out, "Authentication Status: {}", response.enabled)?;
            writeln!(out, "AuthRevision: {}", response.auth_revision)
        }
        CommandOutput::User { name, response } => {
            writeln!(out, "User: {name}")?;
            write!(out, "Roles:")?;
            let mut roles = response.roles.iter();
            roles.try_for_each(|role| write!(out, " {}", printable(role)))?;
            writeln!(out)
        }
        CommandOutput::Users(response) => lines(&response.users, out),
        CommandOutput::Role { name, response } => access::role(name, response, out),
        CommandOutput::Roles(response) => lines(&response.roles, out),
        CommandOutput::TokenKeyRotated(EndpointResponse { endpoint, response }) => {
            writeln!(
                out,
                "Token key {} made at {endpoint}",
                printable(&response.key_id)
            )?;
            match response.previous_retire_at_unix {
                0 => Ok(()),
                at => writeln!(out, "Keys before it retire at {}", utc::text(at)),
            }
        }
        CommandOutput::Verified(logs) => audit::print(logs, out),
        CommandOutput::Tenant { tenant, message } => match message {
            Some(message) => out.write_all(message.as_bytes()),
            None => tenant::print(tenant, out),
        },
        CommandOutput::Tenants(tenants) => tenant::print_states(tenants, out),
        CommandOutput::Discovery { flags, .. } => writeln!(out, "{}", command_line(flags)),
        CommandOutput::ClientCertificate(certificate) => writeln!(
            out,
            "Certificate of {} until {}: {} and {}",
            match certificate.user.as_str() {
                "" => "no user",
                user => user,
            },
            utc::text(certificate.expires_at_unix.cast_signed()),
            certificate.cert_file,
            certificate.key_file
        ),
        CommandOutput::MemberChange(change) => writeln!(out, "{}", change.message),
        CommandOutput::TenantUsage(tenants) => tenant::print_usage(tenants, out),
        CommandOutput::Limits(_) | CommandOutput::TokenKeys(_) => {
            let (header, rows) = rows::of(command_output).unwrap_or_default();
            table::print_plain(header, &rows, out)
        }
        // etcdctl prints these without a header.
        CommandOutput::Members(_)
        | CommandOutput::Status(_)
        | CommandOutput::HashKv(_)
        | CommandOutput::Backup(_) => {
            let (_, rows) = rows::of(command_output).unwrap_or_default();
            rows.iter()
                .try_for_each(|row| writeln!(out, "{}", printable(&row.join(", "))))
        }
    }
}

fn watch(style: Style, response: &WatchResponse, out: &mut Vec<u8>) -> io::Result<()> {
    for event in &response.events {
        writeln!(out, "{}", event_name(event.r#type))?;
        if let Some(pair) = &event.prev_kv {
            key_value(style, pair, out)?;
        }
        key_value(
            style,
            event.kv.as_ref().unwrap_or(&KeyValue::default()),
            out,
        )?;
    }
    Ok(())
}

fn health(health: &EndpointHealth, printed: &mut Printed) -> io::Result<()> {
    let endpoint = &health.endpoint;
    match &health.error {
        None => writeln!(
            printed.out,
            "{endpoint} is healthy: successfully committed proposal: took = {}",
            health.took
        ),
        Some(error) => writeln!(
            printed.err,
            "{endpoint} is unhealthy: failed to commit proposal: {error}"
        ),
    }
}

fn lines(names: &[String], out: &mut Vec<u8>) -> io::Result<()> {
    names
        .iter()
        .try_for_each(|name| writeln!(out, "{}", printable(name)))
}

fn get(style: Style, response: &RangeResponse, out: &mut Vec<u8>) -> io::Result<()> {
    response
        .kvs
        .iter()
        .try_for_each(|pair| key_value(style, pair, out))
}

fn put(style: Style, response: &PutResponse, out: &mut Vec<u8>) -> io::Result<()> {
    writeln!(out, "OK")?;
    response
        .prev_kv
        .iter()
        .try_for_each(|pair| key_value(style, pair, out))
}

fn delete(style: Style, response: &DeleteRangeResponse, out: &mut Vec<u8>) -> io::Result<()> {
    writeln!(out, "{}", response.deleted)?;
    response
        .prev_kvs
        .iter()
        .try_for_each(|pair| key_value(style, pair, out))
}

fn txn(style: Style, response: &TxnResponse, out: &mut Vec<u8>) -> io::Result<()> {
    writeln!(
        out,
        "{}",
        if response.succeeded {
            "SUCCESS"
        } else {
            "FAILURE"
        }
    )?;
    for operation in &response.responses {
        writeln!(out)?;
        match &operation.response {
            Some(Response::ResponseRange(response)) => get(style, response, out)?,
            Some(Response::ResponsePut(response)) => put(style, response, out)?,
            Some(Response::ResponseDeleteRange(response)) => delete(style, response, out)?,
            // Nested transactions cannot be entered, so no response contains one.
            Some(Response::ResponseTxn(_)) | None => writeln!(out, "unexpected response")?,
        }
    }
    Ok(())
}

fn time_to_live(
    response: &LeaseTimeToLiveResponse,
    keys: bool,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let LeaseTimeToLiveResponse {
        id,
        ttl,
        granted_ttl,
        ..
    } = response;
    if *granted_ttl == 0 && *ttl == -1 {
        return writeln!(out, "lease {id:016x} already expired");
    }
    write!(
        out,
        "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)"
    )?;
    if keys {
        write!(out, ", attached keys([")?;
        out.extend_from_slice(&response.keys.join(&b' '));
        write!(out, "])")?;
    }
    writeln!(out)
}

/// The protobuf text format of the message, which omits zero values.
fn alarm(member: &AlarmMember) -> String {
    let mut parts = Vec::new();
    if member.member_id != 0 {
        parts.push(format!("memberID:{}", member.member_id));
    }
    if member.alarm != 0 {
        parts.push(format!("alarm:{}", alarm_name(member.alarm)));
    }
    parts.join(" ")
}

fn key_value(style: Style, pair: &KeyValue, out: &mut Vec<u8>) -> io::Result<()> {
    if !style.value_only {
        bytes_line(style, &pair.key, out)?;
    }
    bytes_line(style, &pair.value, out)
}

fn bytes_line(style: Style, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    if style.hex {
        bytes
            .iter()
            .try_for_each(|byte| write!(out, "\\x{byte:02x}"))?;
    } else {
        out.extend_from_slice(bytes);
    }
    writeln!(out)
}

/// Flags with their values, quoted for a shell.
fn command_line(flags: &[(&str, String)]) -> String {
    let word = |(name, value): &(_, String)| format!("--{name}={}", shell::word(value));
    flags.iter().map(word).collect::<Vec<_>>().join(" ")
}
