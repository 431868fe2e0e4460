//! Asks all members for their status at intervals. The console shows the latest sample, so its
//! pages do not wait for members that are down.

use std::{
    collections::{HashMap, VecDeque},
    iter::{repeat, repeat_n},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use crate::{BoxError, ChannelOptions, Client, Link, Options};
use futures::future::{OptionFuture, TryFutureExt, join_all};
use holdfast_proto::{admin, etcdserverpb as pb};
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Response, Status};

use crate::status::{
    escape,
    metrics::{Histogram, Metrics},
    problem::{Problem, is_user_refused},
    split::{self, EndpointIdentity},
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The first samples come faster, so that the charts begin soon.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_SAMPLES: usize = 10;
/// The timeout of each request to a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// An hour of points for the charts, and a minute of whole samples.
const MAX_POINTS: usize = 720;
const MAX_SAMPLES: usize = 13;
const MAX_MEMBERS: usize = 32;
/// Maximum errors of a member's status, and rows of its busiest accounts.
const MAX_ROWS: usize = 20;
/// More than there are kinds of problems.
const MAX_PROBLEMS: usize = 100;
const TIMEOUT_MESSAGE: &str = "There is no answer in time.";

/// Ten times the largest value of a default server.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// A fork of `client` that keeps its connection, bounds responses, and reports failures at once.
pub fn monitoring_client(client: &Client) -> Client {
    client.fork(|options| {
        options.channel = ChannelOptions {
            connect_timeout: options.channel.connect_timeout,
            ..Options::default().channel
        };
        options.retry_timeout = Duration::ZERO;
        options.reuses_connection = true;
        options.max_request_bytes = usize::MAX;
        options.max_response_bytes = MAX_RESPONSE_BYTES;
        options.advisor = None;
    })
}

/// One member's part of a sample.
pub struct Member {
    /// The member id.
    pub id: u64,
    /// Its escaped name, or its id if it has none yet.
    pub name: String,
    pub(crate) is_learner: bool,
    /// `None` if the member has no address that is as secure as the configured endpoints.
    pub(crate) endpoint: Option<Link>,
    /// Its response to the RPC Status.
    pub status: Result<pb::StatusResponse, Problem>,
    /// Whether it has answered, but not accepted the user.
    pub(crate) refuses_user: bool,
    /// The series from its `/metrics`.
    pub metrics: Result<Metrics, Problem>,
    /// Empty for etcd, which has no such report.
    pub(crate) health: Result<admin::HealthResponse, Problem>,
    pub(crate) certificate_end: Option<SystemTime>,
    /// Its busiest accounts; `None` if the user is no administrator.
    pub top: Option<Result<admin::TopResponse, Problem>>,
}

/// What all members reported at one time.
pub struct Sample {
    /// When the sample was taken.
    pub at: Instant,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Why the given endpoints are not one cluster.
    pub(crate) split: Option<String>,
    /// A given endpoint that does not accept the user's token or certificate, or has another CA.
    pub(crate) refusing_endpoint: Option<String>,
}

impl Sample {
    /// The status of each member that has responded.
    pub fn statuses(&self) -> impl Iterator<Item = &pb::StatusResponse> {
        self.members.iter().filter_map(|m| m.status.as_ref().ok())
    }

    /// The metrics of each member that has sent them.
    pub fn metrics(&self) -> impl Iterator<Item = &Metrics> {
        self.members.iter().filter_map(|m| m.metrics.as_ref().ok())
    }

    fn metrics_of(&self, id: u64) -> Option<&Metrics> {
        let member = self.members.iter().find(|member| member.id == id)?;
        member.metrics.as_ref().ok()
    }

    /// The leader of the newest term that a member knows.
    pub fn leader(&self) -> Option<u64> {
        let with_leader = self.statuses().filter(|status| status.leader != 0);
        with_leader
            .max_by_key(|s| s.raft_term)
            .map(|status| status.leader)
    }

    /// The newest revision of the user's tenant on any member.
    pub fn revision(&self) -> Option<i64> {
        let headers = self.statuses().filter_map(|status| status.header.as_ref());
        headers.map(|header| header.revision).max()
    }

    /// The leader's report about all tenants.
    pub fn of_leader(&self) -> Option<&admin::PlatformHealth> {
        let leader = self.leader()?;
        self.members.iter().find(|m| m.id == leader)?.platform()
    }

    /// A report about all tenants, if the user may see them.
    pub fn platform(&self) -> Option<&admin::PlatformHealth> {
        self.of_leader()
            .or_else(|| self.members.iter().find_map(Member::platform))
    }

    /// The user's tenant, if the user may see no other.
    pub fn only_tenant(&self) -> Option<&str> {
        let health = self.members.iter().find_map(|m| m.health.as_ref().ok())?;
        (self.platform().is_none() && !health.tenant.is_empty()).then_some(&health.tenant)
    }

    /// How long ago the leader last verified the members' data.
    pub(crate) fn verified_age_seconds(&self) -> Option<u64> {
        self.of_leader()?.verified_age_seconds
    }

    /// The role of a member, or why it has none.
    pub fn state_of(&self, member: &Member) -> &'static str {
        match &member.status {
            Err(_) if member.refuses_user => "refuses you",
            Err(_) => "no answer",
            Ok(_) if self.leader() == Some(member.id) => "leader",
            Ok(status) if status.leader == 0 => "no leader",
            Ok(_) if member.is_learner => "learner",
            Ok(_) => "follower",
        }
    }

    /// The new revisions of all tenants that the user may see.
    fn writes_since(&self, before: &Sample) -> Option<i64> {
        match (self.platform(), before.platform()) {
            (Some(now), Some(before)) => Some(now.revisions.wrapping_sub(before.revisions)),
            (None, None) => Some(self.revision()?.saturating_sub(before.revision()?)),
            _ => None,
        }
    }

    /// The size of the data of all tenants that the user may see.
    pub fn size_bytes(&self) -> Option<f64> {
        self.platform()
            .map(|all| all.data_bytes as f64)
            .or(self.own_size_bytes())
    }

    /// The sum of the quotas of all tenants that the user may see; `None` if one has no quota.
    pub fn quota_bytes(&self) -> Option<f64> {
        match self.platform() {
            Some(all) => (all.tenants_without_quota == 0).then_some(all.quota_bytes as f64),
            None => self.own_quota_bytes(),
        }
    }

    pub(crate) fn own_size_bytes(&self) -> Option<f64> {
        let largest = self.statuses().map(|status| status.db_size).max();
        largest.map(|bytes| bytes as f64)
    }

    /// The quota of the user's own tenant. etcd has it in its status since 3.6.
    pub(crate) fn own_quota_bytes(&self) -> Option<f64> {
        // Holdfast's gauge can describe another tenant.
        let of_etcd = self.metrics().filter(|it| it.holdfast_version.is_none());
        (self.statuses().map(|status| status.db_size_quota as f64))
            .chain(of_etcd.filter_map(|metrics| metrics.quota_bytes))
            .filter(|quota| *quota > 0.0)
            .reduce(f64::min)
    }

    /// How many entries of the newest log the member with this status has not applied.
    pub fn entries_behind(&self, status: &pb::StatusResponse) -> u64 {
        let newest = self.statuses().map(|status| status.raft_index).max();
        newest
            .unwrap_or(0)
            .saturating_sub(status.raft_applied_index)
    }

    /// Whether the members measure requests. Otherwise the chart shows syncs of the log.
    pub fn has_request_times(&self) -> bool {
        self.metrics().any(|metrics| metrics.requests.exists())
    }
}

/// The values of the charts at one time.
#[derive(Clone, Copy)]
pub struct Point {
    /// When the sample was taken.
    pub at: Instant,
    /// New revisions per second since the previous sample.
    pub writes_per_second: Option<f64>,
    /// The 99th percentile of the requests, or else of the log syncs, since the previous sample.
    pub p99_seconds: Option<f64>,
    /// See [`Sample::size_bytes`].
    pub size_bytes: Option<f64>,
}

/// The latest samples and points, oldest first.
#[derive(Clone, Default)]
pub struct History {
    samples: VecDeque<Arc<Sample>>,
    /// One point for each sample of the last hour.
    pub points: VecDeque<Point>,
}

impl History {
    /// `None` before the first sample.
    pub fn latest(&self) -> Option<&Sample> {
        self.samples.back().map(Arc::as_ref)
    }

    /// The 99th percentile of a member's log syncs in about the last minute.
    pub fn recent_sync_seconds(&self, id: u64) -> Option<f64> {
        let mut all = self.samples.iter().filter_map(|s| s.metrics_of(id));
        let mut recent = Histogram::default();
        recent.add_increase(&all.next()?.sync, &all.next_back()?.sync);
        recent.p99()
    }

    /// The growth of the data in bytes per second, and the seconds over which it was measured.
    pub fn growth(&self) -> Option<(f64, f64)> {
        let mut sizes = (self.points.iter()).filter_map(|p| Some((p.at, p.size_bytes?)));
        let ((start, first), (end, last)) = (sizes.next()?, sizes.next_back()?);
        let seconds = (end - start).as_secs_f64();
        Some(((last - first) / seconds, seconds))
    }

    fn add(&mut self, sample: Sample) {
        let mut point = Point {
            at: sample.at,
            writes_per_second: None,
            p99_seconds: None,
            size_bytes: sample.size_bytes(),
        };
        if let Some(before) = self.latest() {
            let seconds = (sample.at - before.at).as_secs_f64();
            point.writes_per_second = sample
                .writes_since(before)
                .map(|writes| writes.max(0) as f64 / seconds);
            point.p99_seconds = durations_between(before, &sample).p99();
        }
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        if self.points.len() == MAX_POINTS {
            self.points.pop_front();
        }
        self.samples.push_back(Arc::new(sample));
        self.points.push_back(point);
    }
}

/// The durations of all members' requests between two samples, or else those of their log syncs.
fn durations_between(before: &Sample, now: &Sample) -> Histogram {
    let mut sum = Histogram::default();
    for member in &now.members {
        if let (Some(old), Ok(new)) = (before.metrics_of(member.id), &member.metrics) {
            match now.has_request_times() {
                true => sum.add_increase(&old.requests, &new.requests),
                false => sum.add_increase(&old.sync, &new.sync),
            }
        }
    }
    sum
}

/// The history, shared between the sampler and the pages.
#[derive(Default)]
pub struct Samples(watch::Sender<History>);

impl Samples {
    /// Waits at most `limit` for the first sample.
    pub async fn history(&self, limit: Duration) -> History {
        let mut receiver = self.0.subscribe();
        let _ = timeout(limit, receiver.wait_for(|h| h.latest().is_some())).await;
        self.0.borrow().clone()
    }
}

/// The responses of the configured endpoints.
#[derive(Default)]
struct EndpointResponses {
    identities: Vec<EndpointIdentity>,
    refusing_endpoint: Option<String>,
    /// The endpoints that have failed, each as a member that is named by its address.
    failed: Vec<Member>,
}

/// Takes samples, and keeps its connections from one sample to the next.
pub(crate) struct Sampler<'a> {
    client: &'a Client,
    /// A link to each configured endpoint.
    endpoints: Vec<Link>,
    /// The timeout of each request to a member.
    limit: Duration,
    /// The latest member list. It is kept while no member responds.
    listed: Vec<pb::Member>,
    /// The configured endpoints, by the id of the member that last responded there.
    configured_links: HashMap<u64, Link>,
    /// A link for each advertised client URL; `None` if the URL is invalid or not secure enough.
    advertised: HashMap<String, Option<Link>>,
}

/// Adds to `samples` until it is dropped. `wants_top` says whether the user may call the RPC Top.
pub async fn run(client: &Client, samples: &Samples, wants_top: impl Fn() -> bool) {
    let mut sampler = Sampler::new(client, MEMBER_TIMEOUT);
    for interval in repeat_n(FIRST_INTERVAL, FIRST_SAMPLES).chain(repeat(SAMPLE_INTERVAL)) {
        let sample = sampler.sample(wants_top()).await;
        samples.0.send_modify(|history| history.add(sample));
        tokio::time::sleep(interval).await;
    }
}

/// Sends a request to one member. A member at an advertised URL must not be able to cause logins.
async fn send<T, R>(client: &Client, link: &Link, request: impl Fn(Link) -> R) -> Result<T, Status>
where
    R: Future<Output = Result<Response<T>, Status>>,
{
    let link = client.with_current_token(link.clone());
    match client.endpoints().contains(link.target()) {
        true => Box::pin(client.send(link, request)).await,
        false => Ok(Box::pin(request(link)).await?.into_inner()),
    }
}

async fn with_timeout<T, E: Into<Problem>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Problem> {
    match timeout(limit, request).await {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err(TIMEOUT_MESSAGE.into()),
    }
}

impl<'a> Sampler<'a> {
    pub(crate) fn new(client: &'a Client, limit: Duration) -> Self {
        let targets = client.endpoints().iter();
        Self {
            client,
            endpoints: targets.map(|it| client.connect_lazily(it)).collect(),
            limit,
            listed: Vec::new(),
            configured_links: HashMap::new(),
            advertised: HashMap::new(),
        }
    }

    pub(crate) async fn sample(&mut self, with_top: bool) -> Sample {
        let collected = self.list_members().await;
        let mut members = join_all(self.listed.iter().map(|listed| {
            // A configured endpoint of the member is preferred to the URLs that it advertises.
            let urls = listed.client_ur_ls.iter();
            let advertised = urls.filter_map(|url| self.advertised.get(url)?.as_ref());
            let endpoint = self
                .configured_links
                .get(&listed.id)
                .into_iter()
                .chain(advertised)
                .next();
            sample_member(self, listed, endpoint.cloned(), with_top)
        }))
        .await;
        // If no member list was ever read, the endpoints stand in for the members.
        if members.is_empty() {
            members = collected.failed;
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        self.prefer_working_endpoint(&members);
        Sample {
            at: Instant::now(),
            members,
            split: split::find(&collected.identities),
            refusing_endpoint: collected.refusing_endpoint,
        }
    }

    /// Updates the list of members from the given endpoints.
    async fn list_members(&mut self) -> EndpointResponses {
        let (client, limit) = (self.client, self.limit);
        let responses = join_all(self.endpoints.iter().map(|endpoint| async move {
            let request = pb::MemberListRequest::default();
            let list = |link: Link| async move { link.cluster().member_list(request).await };
            let list = timeout(limit, send(client, endpoint, list));
            // With several endpoints, the health reports help to check that they are one cluster.
            let has_others = client.endpoints().len() > 1;
            let report = has_others.then(|| with_timeout(limit, health(client, endpoint)));
            tokio::join!(list, OptionFuture::from(report))
        }));
        let mut collected = EndpointResponses::default();
        for (endpoint, (list, report)) in self.endpoints.iter().zip(responses.await) {
            let address = endpoint.target().to_string();
            match list {
                Ok(Ok(list)) => {
                    let id = list.header.as_ref().map_or(0, |header| header.member_id);
                    self.configured_links
                        .retain(|_, known| known.target() != endpoint.target());
                    self.configured_links.insert(id, endpoint.clone());
                    self.listed = list.members.iter().take(MAX_MEMBERS).cloned().collect();
                    let health = report.and_then(Result::ok).unwrap_or_default();
                    collected.identities.push(EndpointIdentity {
                        address,
                        list,
                        health,
                    });
                }
                Ok(Err(status)) => {
                    if split::is_refusal(&status) {
                        collected.refusing_endpoint = Some(address.clone());
                    }
                    collected.failed.push(Member {
                        refuses_user: is_user_refused(&status),
                        ..Member::without_response(0, address, status.into())
                    });
                }
                Err(_) => {
                    let member = Member::without_response(0, address, TIMEOUT_MESSAGE.into());
                    collected.failed.push(member);
                }
            }
        }
        // Keep the links of URLs that are still advertised, add new ones, and drop the rest.
        let mut known = std::mem::take(&mut self.advertised);
        for url in (self.listed.iter()).flat_map(|member| member.client_ur_ls.iter().take(4)) {
            let connect = || Some(client.connect_lazily(&client.check_url(url, false).ok()?));
            let endpoint = known.remove(url).unwrap_or_else(connect);
            self.advertised.entry(url.clone()).or_insert(endpoint);
        }
        collected
    }

    /// Spares the pages the timeout of an endpoint that is down, or that serves no keys.
    fn prefer_working_endpoint(&self, members: &[Member]) {
        let client = self.client;
        let works = |endpoint: &Link| {
            members.iter().any(|member| {
                (member.endpoint.as_ref()).is_some_and(|e| e.target() == endpoint.target())
                    && (member.status.as_ref()).is_ok_and(|s| s.leader != 0 && !s.is_learner)
            })
        };
        if !works(&self.endpoints[client.current_endpoint()])
            && let Some(index) = self.endpoints.iter().position(works)
        {
            client.select_endpoint(index);
        }
    }
}

impl Member {
    /// This member's report about all tenants, if the user may see them.
    pub fn platform(&self) -> Option<&admin::PlatformHealth> {
        self.health.as_ref().ok()?.platform.as_ref()
    }

    /// Whether it has sent its status, or refused the user.
    pub fn has_answered(&self) -> bool {
        self.status.is_ok() || self.refuses_user
    }

    pub(crate) fn is_etcd(&self) -> bool {
        self.health.as_ref().is_ok_and(|it| it.tenant.is_empty())
    }

    fn without_response(id: u64, name: String, problem: Problem) -> Self {
        Self {
            id,
            name,
            is_learner: false,
            endpoint: None,
            status: Err(problem.clone()),
            refuses_user: false,
            health: Err(problem.clone()),
            metrics: Err(problem),
            certificate_end: None,
            top: None,
        }
    }
}

/// Asks one member for its status and, if it responds, for its metrics, health and busiest
/// accounts.
async fn sample_member(
    sampler: &Sampler<'_>,
    listed: &pb::Member,
    endpoint: Option<Link>,
    with_top: bool,
) -> Member {
    let (client, limit) = (sampler.client, sampler.limit);
    let name = match listed.name.is_empty() {
        true => format!("{:x}", listed.id),
        false => escape::shown(&listed.name),
    };
    let no_address = "It has not started yet, or has no client URL that is as secure as yours.";
    let mut member = Member::without_response(listed.id, name, no_address.into());
    member.is_learner = listed.is_learner;
    let Some(endpoint) = endpoint else {
        return member;
    };
    let status = send(client, &endpoint, |link| async move {
        link.maintenance().status(pb::StatusRequest {}).await
    });
    let status = status.inspect_err(|error| member.refuses_user = is_user_refused(error));
    member.status = with_timeout(limit, status).await;
    if let Ok(status) = &mut member.status {
        status.errors.truncate(MAX_ROWS);
        if status.header.as_ref().map(|header| header.member_id) != Some(listed.id) {
            let problem = "Another member answers at its address.".into();
            return Member::without_response(member.id, member.name, problem);
        }
    }
    match &member.status {
        Ok(_) => {
            let page = async {
                let page = client.get_metrics(endpoint.target()).await?;
                member.certificate_end = page.server_not_after;
                match page.status.is_success() {
                    true => Ok(Metrics::parse(&page.text)),
                    false => Err(BoxError::from(format!("the answer is {}", page.status))),
                }
            };
            let page = async {
                page.await.map_err(|error| {
                    let reason = escape::message(&error.to_string());
                    Problem(format!("The console cannot read /metrics: {reason}."))
                })
            };
            let top = OptionFuture::from(with_top.then(|| top(client, &endpoint)));
            let health = with_timeout(limit, health(client, &endpoint));
            (member.metrics, member.health, member.top) =
                tokio::join!(with_timeout(limit, page), health, top);
        }
        Err(problem) => member.metrics = Err(problem.clone()),
    }
    member.endpoint = Some(endpoint);
    member
}

async fn health(client: &Client, endpoint: &Link) -> Result<admin::HealthResponse, Problem> {
    let request = |link: Link| async move { link.admin().health(admin::HealthRequest {}).await };
    let mut health = match send(client, endpoint, request).await {
        Err(status) if status.code() == Code::Unimplemented => admin::HealthResponse::default(),
        answer => answer?,
    };
    if let Some(all) = &mut health.platform {
        all.problems.truncate(MAX_PROBLEMS);
    }
    Ok(health)
}

async fn top(client: &Client, endpoint: &Link) -> Result<admin::TopResponse, Problem> {
    let request = admin::TopRequest {
        order: admin::TopOrder::Units.into(),
        limit: MAX_ROWS as u32,
    };
    let request = |link: Link| async move { link.admin().top(request).await };
    let response = with_timeout(MEMBER_TIMEOUT, send(client, endpoint, request)).await;
    response.map(|mut top| {
        top.accounts.truncate(MAX_ROWS);
        top.tenants.truncate(MAX_ROWS);
        top
    })
}
