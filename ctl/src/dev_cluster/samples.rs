//! The sample tenants and their clients, which give `tenant usage`, `top` and the console something
//! to show.

use std::{env, path::Path, time::Duration};

use futures::future::join_all;
use holdfast_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use tokio::{process::Command, time::sleep};

use super::{banner::ClientFiles, file_error, globals, plan::Member, print_line};
use crate::{
    Failure,
    connect::{Client, Link},
};

/// Each tenant, and the pause of its clients between two writes.
const TENANTS: [(&str, Duration); 2] = [
    ("shop", Duration::from_millis(200)),
    ("blog", Duration::from_millis(800)),
];
/// The clients overwrite `KEYS` keys, and compact the history to between one and two times
/// `KEPT_REVISIONS`, so that the data stops growing.
const KEYS: u32 = 100;
const KEPT_REVISIONS: i64 = 1_000;
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Creates each tenant that has no directory yet, with the command that a user would type.
pub(super) async fn create_tenants(
    dir: &Path,
    members: &[Member],
    root: &ClientFiles,
) -> Result<(), Failure> {
    let urls = Vec::from_iter(members.iter().map(Member::client_url));
    for (name, _) in TENANTS {
        let out = dir.join(name);
        if out.exists() {
            continue;
        }
        let failed = |error| file_error("create", &out, error);
        let mut command = Command::new(env::current_exe().map_err(failed)?);
        command.args(["tenant", "create", name, "--out"]).arg(&out);
        command.args(["--dial-timeout=30s", "--command-timeout=30s"]);
        // The user's variables may be those of another cluster.
        command.env_clear().envs(root.variables(&urls.join(",")));
        let output = command.output().await.map_err(failed)?;
        if !output.status.success() {
            return Err(file_error(
                "create",
                &out,
                String::from_utf8_lossy(&output.stderr).trim_end(),
            ));
        }
    }
    Ok(())
}

/// Runs a client of each tenant on each member. Never returns.
pub(super) async fn run_clients(dir: &Path, members: &[Member]) {
    let run = async |name: &str, pause: Duration, member: &Member| {
        let mut is_reported = false;
        loop {
            // Failures are expected, because users kill members and suspend tenants in this
            // cluster.
            if let Err(failure) = run_client(&dir.join(name), member, pause).await
                && !is_reported
            {
                print_line(&format!(
                    "the sample client of {name} on {} keeps retrying: {failure}",
                    member.name
                ));
                is_reported = true;
            }
            sleep(RECONNECT_INTERVAL).await;
        }
    };
    let run = &run;
    join_all(
        members
            .iter()
            .flat_map(|member| TENANTS.map(|(name, pause)| run(name, pause, member))),
    )
    .await;
}

/// Writes and reads on one connection until a request fails.
async fn run_client(dir: &Path, member: &Member, pause: Duration) -> Result<(), Failure> {
    let access = ClientFiles {
        ca: dir.join("server-ca.crt"),
        cert: dir.join("client.crt"),
        key: dir.join("client.key"),
    };
    let globals = globals(std::slice::from_ref(member), &access)?;
    let client = Client::new(&globals)?;
    let link = client.connect_any().await?;
    loop {
        let sent = client.send(link.clone(), write_and_read).await;
        sent.map_err(|status| Failure::rpc(crate::Exit::Error, &status))?;
        sleep(pause).await;
    }
}

async fn write_and_read(link: Link) -> tonic::Result<tonic::Response<()>> {
    let put = PutRequest {
        key: format!("/samples/{}", rand::random_range(0..KEYS)).into(),
        value: rand::random::<u32>().to_string().into(),
        ..PutRequest::default()
    };
    let get = RangeRequest {
        key: put.key.clone(),
        ..RangeRequest::default()
    };
    let header = link.kv().put(put).await?.into_inner().header;
    let revision = header.unwrap_or_default().revision - KEPT_REVISIONS;
    if revision > 0 && revision % KEPT_REVISIONS == 0 {
        link.kv()
            .compact(CompactionRequest {
                revision,
                physical: false,
            })
            .await?;
    }
    Ok(link.kv().range(get).await?.map(drop))
}
