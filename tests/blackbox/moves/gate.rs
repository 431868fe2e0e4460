//! TCP proxies before a cluster's fleet ports, which stop a move in an exact phase.
//!
//! The proxies read the phase before they forward any bytes, so no timing is involved.

use holdfast_harness::{PATIENCE, Raw, eventually};
use holdfast_proto::admin::{MovePhase, Tenant, TenantListRequest, tenants_client::TenantsClient};
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::Mutex,
    task::JoinSet,
};
use tonic::Code;

/// The record of `inside`, by a linearizable read.
pub(crate) async fn record(admin: &Raw) -> Option<Tenant> {
    eventually(PATIENCE, "the list of tenants", move || async move {
        let request = TenantListRequest {
            name: "inside".to_owned(),
            ..Default::default()
        };
        let mut tenants = TenantsClient::new(admin.carrier.clone());
        match Box::pin(tenants.tenant_list(request)).await {
            Ok(list) => Some(list.into_inner().tenants.pop()),
            Err(status) => (status.code() == Code::NotFound).then_some(None),
        }
    })
    .await
}

/// The phase of the last move of `inside`, in the cluster to which `admin` is connected.
pub(crate) async fn phase_at(admin: &Raw) -> MovePhase {
    let last = record(admin).await.and_then(|tenant| tenant.last_move);
    last.unwrap_or_default().phase()
}

/// When a [`Gate`] stops forwarding. A gate that has closed stays closed until a new rule is set.
pub(crate) enum Rule {
    Open,
    /// Closes when the cluster of this administrator is in this phase.
    CloseIn(MovePhase, Box<Raw>),
    CloseAfterBytes(usize),
    Closed,
}

/// The proxies of one cluster. They stop on drop.
pub(crate) struct Gate {
    pub(crate) urls: Vec<String>,
    rule: Arc<Mutex<Rule>>,
    listeners: JoinSet<()>,
}

impl Gate {
    pub(crate) async fn before(ports: Vec<u16>) -> Gate {
        let mut gate = Gate {
            urls: Vec::new(),
            rule: Arc::new(Mutex::new(Rule::Open)),
            listeners: JoinSet::new(),
        };
        for port in ports {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            gate.urls
                .push(format!("https://{}", listener.local_addr().unwrap()));
            let rule = gate.rule.clone();
            gate.listeners.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(connect(client, port, rule.clone()));
                }
            });
        }
        gate
    }

    pub(crate) async fn set(&self, rule: Rule) {
        *self.rule.lock().await = rule;
    }

    pub(crate) async fn wait_closed(&self) {
        let is_closed = async || matches!(*self.rule.lock().await, Rule::Closed).then_some(());
        eventually(3 * PATIENCE, "the gate closes", is_closed).await;
    }
}

async fn connect(mut client: TcpStream, port: u16, rule: Arc<Mutex<Rule>>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((requests, to_client), (responses, to_server)) = (client.split(), server.split());
    tokio::select! {
        ended = forward(requests, to_server, &rule) => ended,
        ended = forward(responses, to_client, &rule) => ended,
    }
}

async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    rule: &Mutex<Rule>,
) -> io::Result<()> {
    let mut piece = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut piece).await?;
        if length == 0 || !permits(rule, length).await {
            return Ok(());
        }
        to.write_all(&piece[..length]).await?;
    }
}

async fn permits(rule: &Mutex<Rule>, length: usize) -> bool {
    let mut rule = rule.lock().await;
    let is_open = match &mut *rule {
        Rule::Open => true,
        Rule::CloseIn(phase, admin) => phase_at(admin).await != *phase,
        Rule::CloseAfterBytes(left) => {
            *left = left.saturating_sub(length);
            *left > 0
        }
        Rule::Closed => false,
    };
    if !is_open {
        *rule = Rule::Closed;
    }
    is_open
}
