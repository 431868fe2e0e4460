//! A client that logs in, reconnects after errors, and reports its calls to the checker.

use crate::{tenant::Tenant, world::World};
use anyhow::{Error, Result};
use holdfast_certs::{Ca, LeafRequest};
use holdfast_harness::{
    PATIENCE, Raw,
    checker::{Operation, Outcome, Request, send_request, text},
    security::{Dial, jwt::write_private},
    wire::get,
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use parking_lot::Mutex;
use rand::{RngExt, rngs::StdRng};
use std::{
    fs,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// The user with a password, and the subject of the issuer's tokens.
pub(super) const SCHEDULER: &str = "scheduler";
pub(super) const PASSWORD: &str = "correct-horse-battery";
/// Longer than a member waits for a leader, so that its own errors are seen.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Without a limit, all clients would gather at the members that have not failed lately.
const CONNECTION_AGE_MILLIS: Range<u64> = 60_000..180_000;
/// Hundreds of clients reconnect during an outage, and their handshakes must not take all CPU.
const BACK_OFF_MILLIS: Range<u64> = 500..4_000;
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Login {
    Certificate(&'static str),
    Password,
    SingleSignOn,
}

pub(super) struct Connection {
    pub(super) raw: Raw,
    /// The name of the member.
    pub(super) member: String,
    cluster: usize,
    /// New calls take a new connection from then on.
    retired_at: Mutex<Instant>,
}

pub(super) struct Client {
    pub(super) tenant: Arc<Tenant>,
    world: Arc<World>,
    number: usize,
    login: Login,
    random: Mutex<StdRng>,
    connection: tokio::sync::Mutex<Option<Arc<Connection>>>,
    /// Kept across connections, because the hash of a password is expensive.
    token: Mutex<Option<String>>,
}

impl Client {
    pub(super) fn new(
        world: &Arc<World>,
        tenant: &Arc<Tenant>,
        number: usize,
        login: Login,
    ) -> Self {
        Self {
            tenant: tenant.clone(),
            world: world.clone(),
            number,
            login,
            random: Mutex::new(world.random(("client", tenant.index, number))),
            connection: tokio::sync::Mutex::default(),
            token: Mutex::default(),
        }
    }

    pub(super) fn draw(&self, range: Range<u64>) -> u64 {
        self.random.lock().random_range(range)
    }

    pub(super) async fn pause(&self, millis: Range<u64>) {
        sleep(Duration::from_millis(self.draw(millis))).await;
    }

    pub(super) async fn back_off(&self) {
        let pause = Duration::from_millis(self.draw(BACK_OFF_MILLIS));
        sleep(self.world.pace.stretch(pause)).await;
    }

    /// The current connection, or the result of one attempt to open another.
    pub(super) async fn connection(&self) -> Option<Arc<Connection>> {
        let mut current = self.connection.lock().await;
        current.take_if(|connection| *connection.retired_at.lock() <= Instant::now());
        if current.is_none() {
            let access = self.tenant.access();
            let cluster = if access.both_clusters {
                self.draw(0..2) as usize
            } else {
                access.cluster
            };
            let index = self.draw(0..self.world.clusters[cluster].members.len() as u64) as usize;
            match self.connect(cluster, index).await {
                Ok(connection) => *current = Some(Arc::new(connection)),
                Err(error) => {
                    self.log_error(
                        &self.world.clusters[cluster].members[index].name,
                        &error.context("connect"),
                    );
                    self.back_off().await;
                }
            }
        }
        current.clone()
    }

    pub(super) async fn connect(&self, cluster: usize, index: usize) -> Result<Connection> {
        let member = &self.world.clusters[cluster].members[index];
        let dial = Dial::tls(
            member.ports.client,
            self.world.clusters[cluster].tls(&self.certificate()?)?,
        );
        let raw = timeout(CALL_TIMEOUT, dial.raw())
            .await?
            .map_err(Error::msg)?;
        let services = &self.world.services;
        let known = self.token.lock().clone();
        let token = match (self.login, known) {
            (Login::Certificate(_), _) => None,
            (Login::Password, Some(token)) => Some(token),
            (Login::Password, None) => {
                Some(timeout(PATIENCE, raw.authenticate(SCHEDULER, PASSWORD)).await??)
            }
            (Login::SingleSignOn, _) => {
                Some(services.token(&services.issuer_url, SCHEDULER, &self.tenant.uid))
            }
        };
        let mut metadata = Vec::from_iter(token.as_deref().map(|token| ("token", token)));
        // Only the first client leaves a member without a leader, as kube-apiserver does.
        metadata.extend((self.number == 0).then_some(("hasleader", "true")));
        let raw = raw.with_metadata(&metadata);
        *self.token.lock() = token;
        // A refused certificate shows only now. A write would have an unknown outcome instead.
        let mut probe = get("/");
        probe.serializable = true;
        timeout(CALL_TIMEOUT, raw.range(probe)).await??;
        let age = Duration::from_millis(self.draw(CONNECTION_AGE_MILLIS));
        Ok(Connection {
            raw,
            member: member.name.clone(),
            cluster,
            retired_at: Mutex::new(Instant::now() + age),
        })
    }

    /// The file of its certificate from the tenant's current CA.
    fn certificate(&self) -> Result<PathBuf> {
        let directory = self.tenant.access().directory;
        let ca_file = directory.join("client-ca.crt");
        let name = format!(
            "workload-{}-{:x}",
            self.number,
            crc32c::crc32c(&fs::read(&ca_file)?)
        );
        let file = directory.join(format!("{name}.crt"));
        if !file.exists() {
            let user = match self.login {
                Login::Certificate(user) => user,
                Login::Password | Login::SingleSignOn => "",
            };
            let request = LeafRequest::client(user).valid_for(CERTIFICATE_VALIDITY);
            let issued = Ca::read(&directory, "client-ca")?.issue(&request)?;
            write_private(&directory, &format!("{name}.key"), &issued.key_pem);
            fs::write(&file, &issued.cert_pem)?;
        }
        Ok(file)
    }

    pub(super) fn log(&self, member: &str, text: &str) {
        self.tenant
            .log
            .detail(format_args!("client {} {member} {text}", self.number));
    }

    /// Also forgets a token that the member has rejected.
    pub(super) fn log_error(&self, member: &str, error: &Error) {
        self.log(member, &format!("error: {error:#}"));
        if error
            .downcast_ref::<Status>()
            .is_some_and(|status| status.code() == Code::Unauthenticated)
        {
            self.token.lock().take();
        }
    }

    /// Makes later calls use a new connection.
    pub(super) fn retire(&self, connection: &Connection, error: impl Into<Error>) {
        self.log_error(&connection.member, &error.into());
        *connection.retired_at.lock() = Instant::now();
    }

    /// Sends a request at most once. Its future must not be dropped.
    pub(super) async fn call(&self, request: Request) -> Outcome {
        match self.connection().await {
            Some(connection) => self.call_on(&connection, request).await,
            None => Outcome::Unknown,
        }
    }

    pub(super) async fn call_on(&self, connection: &Connection, request: Request) -> Outcome {
        let start = self
            .tenant
            .check(|checker| checker.begin_call(Instant::now()));
        let sent = timeout(
            CALL_TIMEOUT,
            Box::pin(send_request(&connection.raw, request.clone())),
        )
        .await;
        let result = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        let outcome = match &result {
            Ok(outcome) => outcome.clone(),
            Err(status) => Outcome::of_error(status),
        };
        let call = Operation {
            called: start.time,
            returned: Instant::now(),
            request,
            outcome: outcome.clone(),
        };
        // An expired lease and a compacted revision are ordinary answers.
        let failure = result
            .err()
            .filter(|status| !matches!(status.code(), Code::NotFound | Code::OutOfRange));
        self.world
            .latencies
            .record(connection.cluster, start.time.elapsed(), failure.is_none());
        self.log(&connection.member, &text::call(&call));
        self.tenant.check(|checker| checker.end_call(start, call));
        if let Some(status) = failure {
            self.retire(connection, status);
            self.back_off().await;
        }
        outcome
    }

    /// Returns the id of a new lease.
    pub(super) async fn grant(&self, ttl: u64) -> Option<i64> {
        let (id, ttl) = (self.draw(1..1 << 62) as i64, ttl as i64);
        let outcome = self
            .call(Request::Grant(LeaseGrantRequest { id, ttl }))
            .await;
        matches!(outcome, Outcome::Lease(_)).then_some(id)
    }
}
