//! Asks all members for their status at intervals. The overview shows the latest sample, so it is
//! quick also when members do not answer.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use futures::future::{OptionFuture, join_all};
use holdfast_proto::{admin, etcdserverpb as pb};
use tokio::{sync::watch, time::timeout};
use tonic::Code;

use crate::{
    App,
    cluster::{Cluster, Endpoint, Problem, ask},
    metrics::{self, Histogram, Metrics},
    names,
};

const INTERVAL: Duration = Duration::from_secs(5);
/// The first samples come faster, so that the charts begin soon.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_SAMPLES: usize = 10;
/// Time for each answer of a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// An hour of points for the charts, and a minute of whole samples.
const MAX_POINTS: usize = 720;
const MAX_SAMPLES: usize = 13;
const MAX_MEMBERS: usize = 32;
/// Maximum errors of a member's status, and rows of its busiest accounts.
const MAX_ROWS: usize = 20;

/// What one member answered.
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) is_learner: bool,
    /// `None` if the console may not use any address of the member.
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) status: Result<pb::StatusResponse, Problem>,
    pub(crate) metrics: Result<Metrics, Problem>,
    /// Empty for etcd, which has no such report.
    pub(crate) health: Result<admin::HealthResponse, Problem>,
    pub(crate) certificate_end: Option<SystemTime>,
    /// `None` if the user is no administrator.
    pub(crate) top: Option<Result<admin::TopResponse, Problem>>,
}

pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) members: Vec<Member>,
}

impl Sample {
    pub(crate) fn statuses(&self) -> impl Iterator<Item = &pb::StatusResponse> {
        self.members.iter().filter_map(|m| m.status.as_ref().ok())
    }

    pub(crate) fn metrics(&self) -> impl Iterator<Item = &Metrics> {
        self.members.iter().filter_map(|m| m.metrics.as_ref().ok())
    }

    fn metrics_of(&self, id: u64) -> Option<&Metrics> {
        let member = self.members.iter().find(|member| member.id == id)?;
        member.metrics.as_ref().ok()
    }

    /// The leader of the newest term that a member knows.
    pub(crate) fn leader(&self) -> Option<u64> {
        let led = self.statuses().filter(|status| status.leader != 0);
        led.max_by_key(|s| s.raft_term).map(|status| status.leader)
    }

    pub(crate) fn revision(&self) -> Option<i64> {
        let headers = self.statuses().filter_map(|status| status.header.as_ref());
        headers.map(|header| header.revision).max()
    }

    /// The leader's report about all tenants.
    pub(crate) fn of_leader(&self) -> Option<&admin::PlatformHealth> {
        let leader = self.leader()?;
        self.members.iter().find(|m| m.id == leader)?.platform()
    }

    /// A report about all tenants, if the user may see them.
    pub(crate) fn platform(&self) -> Option<&admin::PlatformHealth> {
        self.of_leader()
            .or_else(|| self.members.iter().find_map(Member::platform))
    }

    /// The user's tenant, if the user may see no other.
    pub(crate) fn only_tenant(&self) -> Option<&str> {
        let health = self.members.iter().find_map(|m| m.health.as_ref().ok())?;
        (self.platform().is_none() && !health.tenant.is_empty()).then_some(&health.tenant)
    }

    pub(crate) fn verified_age_seconds(&self) -> Option<u64> {
        self.of_leader()?.verified_age_seconds
    }

    pub(crate) fn state_of(&self, member: &Member) -> &'static str {
        match &member.status {
            Err(_) => "no answer",
            Ok(_) if self.leader() == Some(member.id) => "leader",
            Ok(status) if status.leader == 0 => "no leader",
            Ok(_) if member.is_learner => "learner",
            Ok(_) => "follower",
        }
    }

    /// This and the next two cover all tenants that the user may see.
    fn writes_since(&self, before: &Sample) -> Option<i64> {
        match (self.platform(), before.platform()) {
            (Some(now), Some(before)) => Some(now.revisions.wrapping_sub(before.revisions)),
            (None, None) => Some(self.revision()?.saturating_sub(before.revision()?)),
            _ => None,
        }
    }

    pub(crate) fn size_bytes(&self) -> Option<f64> {
        self.platform()
            .map(|all| all.data_bytes as f64)
            .or(self.own_size_bytes())
    }

    pub(crate) fn quota_bytes(&self) -> Option<f64> {
        match self.platform() {
            Some(all) => (all.tenants_without_quota == 0).then_some(all.quota_bytes as f64),
            None => self.own_quota_bytes(),
        }
    }

    pub(crate) fn own_size_bytes(&self) -> Option<f64> {
        let largest = self.statuses().map(|status| status.db_size).max();
        largest.map(|bytes| bytes as f64)
    }

    /// etcd has the quota in its status since 3.6.
    pub(crate) fn own_quota_bytes(&self) -> Option<f64> {
        (self.statuses().map(|status| status.db_size_quota as f64))
            .chain(self.metrics().filter_map(|metrics| metrics.quota_bytes))
            .filter(|quota| *quota > 0.0)
            .reduce(f64::min)
    }

    pub(crate) fn entries_behind(&self, status: &pb::StatusResponse) -> u64 {
        let newest = self.statuses().map(|status| status.raft_index).max();
        newest
            .unwrap_or(0)
            .saturating_sub(status.raft_applied_index)
    }

    /// Whether the members measure requests. Otherwise the chart shows syncs of the log.
    pub(crate) fn has_request_times(&self) -> bool {
        self.metrics().any(|metrics| metrics.requests.exists())
    }
}

/// The values of the charts at one time.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) at: Instant,
    pub(crate) writes_per_second: Option<f64>,
    pub(crate) p99_seconds: Option<f64>,
    pub(crate) size_bytes: Option<f64>,
}

/// The latest samples and points, oldest first.
#[derive(Clone, Default)]
pub(crate) struct History {
    samples: VecDeque<Arc<Sample>>,
    pub(crate) points: VecDeque<Point>,
}

impl History {
    pub(crate) fn latest(&self) -> Option<&Sample> {
        self.samples.back().map(Arc::as_ref)
    }

    /// The 99th percentile of a member's log syncs in about the last minute.
    pub(crate) fn recent_sync_seconds(&self, id: u64) -> Option<f64> {
        let mut all = self.samples.iter().filter_map(|s| s.metrics_of(id));
        let mut recent = Histogram::default();
        recent.add_increase(&all.next()?.sync, &all.next_back()?.sync);
        recent.p99()
    }

    /// The growth of the data in bytes per second, and the seconds over which it was measured.
    pub(crate) fn growth(&self) -> Option<(f64, f64)> {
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
pub(crate) struct Samples(watch::Sender<History>);

impl Samples {
    /// Waits at most `limit` for the first sample.
    pub(crate) async fn history(&self, limit: Duration) -> History {
        let mut receiver = self.0.subscribe();
        let _ = timeout(limit, receiver.wait_for(|h| h.latest().is_some())).await;
        self.0.borrow().clone()
    }
}

pub(crate) struct Sampler<'a> {
    cluster: &'a Cluster,
    /// Time for each answer of a member.
    limit: Duration,
    /// The last list that a member gave. It stays when none answers.
    listed: Vec<pb::Member>,
    /// The member that answered last at each given endpoint.
    given: HashMap<u64, Endpoint>,
    advertised: HashMap<String, Option<Endpoint>>,
}

pub(crate) async fn run(app: &App) {
    let mut sampler = Sampler::new(&app.cluster, MEMBER_TIMEOUT);
    for count in 0_usize.. {
        let is_operator = app.rights.last().is_some_and(|rights| rights.is_operator());
        let sample = sampler.sample(is_operator).await;
        app.samples.0.send_modify(|history| history.add(sample));
        let is_early = count < FIRST_SAMPLES;
        tokio::time::sleep(if is_early { FIRST_INTERVAL } else { INTERVAL }).await;
    }
}

async fn in_time<T, E: Into<Problem>>(
    limit: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Problem> {
    match timeout(limit, request).await {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err("There is no answer in time.".into()),
    }
}

impl<'a> Sampler<'a> {
    pub(crate) fn new(cluster: &'a Cluster, limit: Duration) -> Self {
        Self {
            cluster,
            limit,
            listed: Vec::new(),
            given: HashMap::new(),
            advertised: HashMap::new(),
        }
    }

    pub(crate) async fn sample(&mut self, with_top: bool) -> Sample {
        let problem = self.list_members().await;
        let mut members = join_all(self.listed.iter().map(|listed| {
            let urls = listed.client_ur_ls.iter();
            let advertised = urls.filter_map(|url| self.advertised.get(url)?.as_ref());
            let endpoint = self
                .given
                .get(&listed.id)
                .into_iter()
                .chain(advertised)
                .next();
            ask_member(self, listed, endpoint.cloned(), with_top)
        }))
        .await;
        if let Some(problem) = problem.filter(|_| members.is_empty()) {
            let endpoint = self.cluster.endpoints.first();
            let name = endpoint.map(|e| e.target.to_string()).unwrap_or_default();
            members.push(Member::unanswered(0, name, problem));
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        self.prefer_working_endpoint(&members);
        Sample {
            at: Instant::now(),
            members,
        }
    }

    /// Updates the list of members from the given endpoints. Returns the error of one of them.
    async fn list_members(&mut self) -> Option<Problem> {
        let cluster = self.cluster;
        let lists = join_all(cluster.endpoints.iter().map(|endpoint| {
            let request = pb::MemberListRequest::default();
            in_time(
                self.limit,
                ask!(cluster, endpoint, cluster.member_list, request),
            )
        }));
        let mut problem = None;
        for (endpoint, list) in cluster.endpoints.iter().zip(lists.await) {
            match list {
                Ok(mut list) => {
                    let id = list.header.map_or(0, |header| header.member_id);
                    self.given
                        .retain(|_, known| known.target != endpoint.target);
                    self.given.insert(id, endpoint.clone());
                    list.members.truncate(MAX_MEMBERS);
                    self.listed = list.members;
                }
                Err(error) => problem = Some(error),
            }
        }
        let mut known = std::mem::take(&mut self.advertised);
        for url in (self.listed.iter()).flat_map(|member| member.client_ur_ls.iter().take(4)) {
            let endpoint = known.remove(url).unwrap_or_else(|| cluster.advertised(url));
            self.advertised.entry(url.clone()).or_insert(endpoint);
        }
        problem
    }

    /// Spares the pages the timeout of an endpoint that is down, or that serves no keys.
    fn prefer_working_endpoint(&self, members: &[Member]) {
        let cluster = self.cluster;
        let works = |endpoint: &Endpoint| {
            members.iter().any(|member| {
                (member.endpoint.as_ref()).is_some_and(|e| e.target == endpoint.target)
                    && (member.status.as_ref()).is_ok_and(|s| s.leader != 0 && !s.is_learner)
            })
        };
        if !works(&cluster.endpoints[cluster.preferred()])
            && let Some(index) = cluster.endpoints.iter().position(works)
        {
            cluster.prefer(index);
        }
    }
}

impl Member {
    pub(crate) fn platform(&self) -> Option<&admin::PlatformHealth> {
        self.health.as_ref().ok()?.platform.as_ref()
    }

    fn unanswered(id: u64, name: String, problem: Problem) -> Self {
        Self {
            id,
            name,
            is_learner: false,
            endpoint: None,
            status: Err(problem.clone()),
            health: Err(problem.clone()),
            metrics: Err(problem),
            certificate_end: None,
            top: None,
        }
    }
}

async fn ask_member(
    sampler: &Sampler<'_>,
    listed: &pb::Member,
    endpoint: Option<Endpoint>,
    with_top: bool,
) -> Member {
    let (cluster, limit) = (sampler.cluster, sampler.limit);
    let name = match listed.name.is_empty() {
        true => format!("{:x}", listed.id),
        false => names::shown(&listed.name),
    };
    let no_address = "It has not started yet, or has no client URL that is as secure as yours.";
    let mut member = Member::unanswered(listed.id, name, no_address.into());
    member.is_learner = listed.is_learner;
    let Some(endpoint) = endpoint else {
        return member;
    };
    let status = ask!(cluster, &endpoint, maintenance.status, pb::StatusRequest {});
    member.status = in_time(limit, status).await;
    if let Ok(status) = &mut member.status {
        status.errors.truncate(MAX_ROWS);
        if status.header.as_ref().map(|header| header.member_id) != Some(listed.id) {
            let problem = "Another member answers at its address.".into();
            return Member::unanswered(member.id, member.name, problem);
        }
    }
    match &member.status {
        Ok(_) => {
            let page = metrics::fetch(cluster, &endpoint.target, &mut member.certificate_end);
            let page = async {
                page.await.map_err(|error| {
                    let reason = names::message(&error.to_string());
                    Problem(format!("The console cannot read /metrics: {reason}."))
                })
            };
            let top = OptionFuture::from(with_top.then(|| top(cluster, &endpoint)));
            let health = in_time(limit, health(cluster, &endpoint));
            (member.metrics, member.health, member.top) =
                tokio::join!(in_time(limit, page), health, top);
        }
        Err(problem) => member.metrics = Err(problem.clone()),
    }
    member.endpoint = Some(endpoint);
    member
}

async fn health(cluster: &Cluster, endpoint: &Endpoint) -> Result<admin::HealthResponse, Problem> {
    let mut health = match ask!(cluster, endpoint, admin.health, admin::HealthRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => admin::HealthResponse::default(),
        answer => answer?,
    };
    if let Some(all) = &mut health.platform {
        all.problems.truncate(MAX_ROWS);
    }
    Ok(health)
}

async fn top(cluster: &Cluster, endpoint: &Endpoint) -> Result<admin::TopResponse, Problem> {
    let request = admin::TopRequest {
        order: admin::TopOrder::Units.into(),
        limit: MAX_ROWS as u32,
    };
    let answer = in_time(MEMBER_TIMEOUT, ask!(cluster, endpoint, admin.top, request)).await;
    answer.map(|mut top| {
        top.accounts.truncate(MAX_ROWS);
        top.tenants.truncate(MAX_ROWS);
        top
    })
}
