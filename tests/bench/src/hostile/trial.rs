//! One attack on a fresh cluster: setup, calm period, attack, administration.
//!
//! A is the attacker (alice), and B is the victim (bob). The *calm period* measures B before the
//! attack. During the *build-up*, the attack grows to its full size.

use super::{
    administration,
    attacker::{self, AttackCounters, Attacker},
    attacks::{Attack, Data, MANY_USERS, Privilege, Target},
    settings::{PASSWORD, Placement, Settings},
    verdict::Row,
    victim::{self, LOCK_TTL},
};
use crate::{
    arguments::Mode,
    client::{requests::REQUEST_TIMEOUT, thread::ClientThread},
    servers::{Deployment, Identity, Program},
};
use anyhow::Result;
use holdfast_harness::peak_rss_bytes;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

/// The longest build-up, as a multiple of `--seconds`.
const MAX_BUILD_UP_FACTOR: u32 = 12;

const WARM_UP: Duration = Duration::from_millis(300);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The quota that A fills. Its minimum leaves room for B at small scales.
const SMALL_QUOTA_BYTES: usize = 200_000_000;
const MIN_QUOTA_BYTES: usize = 8_000_000;

/// With these files, a flood of seconds replaces the whole audit log.
const SMALL_AUDIT_FILES: &[&str] = &["--audit-file-max-bytes=1048576", "--audit-file-max-count=2"];

const LONG_LIST_KEYS: usize = 5_000;

/// The clients of a trial.
struct Clients {
    attacker: Identity,
    victim: Identity,
    /// The root who logs in and changes roles. If A and B are users of one tenant, this is that
    /// tenant's root, and otherwise the platform's.
    administrator: Identity,
    /// A certificate for the administrator's login. It names no existing user.
    anonymous: Identity,
    platform_root: Identity,
    /// Root of the attacker's tenant.
    tenant_root: Identity,
}

pub(super) fn run(
    settings: &Settings,
    program: &Program,
    mode: Mode,
    attack: Attack,
) -> Result<Row> {
    let quota_bytes = settings.scale.of(SMALL_QUOTA_BYTES).max(MIN_QUOTA_BYTES);
    let flags = match attack.target {
        Target::Service => Vec::new(),
        Target::Quota => vec![format!("--quota-backend-bytes={quota_bytes}")],
        Target::AuditLog => SMALL_AUDIT_FILES.iter().map(ToString::to_string).collect(),
    };
    let deployment = Deployment::start(program, &flags)?;
    let clients = create_clients(&deployment, settings, mode, attack)?;
    // Users share their tenant's quota, so only a quota for each user keeps room for B.
    let mut limited = Ok(());
    if attack.target == Target::Quota && mode == Mode::Users {
        let limit = format!("user-quota-bytes={}", quota_bytes / 2);
        let command = ["tenant", "update", "a", "--limit", &limit];
        limited = deployment.ctl(&clients.platform_root, &command);
    }
    let mut row = measure(&deployment, settings, attack, clients)?;
    row.root_errors.extend(limited.err());
    Ok(row)
}

fn create_clients(
    deployment: &Deployment,
    settings: &Settings,
    mode: Mode,
    attack: Attack,
) -> Result<Clients> {
    let platform = deployment.default_tenant()?;
    let a = &deployment.create_tenant("a")?;
    let (b, administered) = match mode {
        Mode::Users => (a, a),
        Mode::Tenants => (&deployment.create_tenant("b")?, &platform),
    };
    let alice = deployment.add_user(a, "alice", Some(PASSWORD))?;
    attack.data.store(&alice, settings.scale)?;
    let mut attacker = match attack.privilege {
        Privilege::Nobody => deployment.certificate(a, "nobody")?,
        Privilege::User | Privilege::ManyUsers => alice,
        Privilege::Root => {
            deployment.ctl(&a.root, &["user", "grant-role", "alice", "root"])?;
            alice
        }
    };
    let anonymous = deployment.certificate(administered, "anonymous")?;
    administration::prepare(&administered.root, &anonymous)?;
    let mut victim = deployment.add_user(b, "bob", None)?;
    // B gets only the last member, and A all other members.
    if settings.placement == Placement::Apart {
        attacker.dialers.pop();
        victim.dialers.drain(..attacker.dialers.len());
    }
    // The attacker gets one dialer for each new user, spread over A's members.
    if attack.privilege == Privilege::ManyUsers {
        let members = (0..attacker.dialers.len()).cycle();
        attacker.dialers.clear();
        for (number, member) in (0..settings.scale.of(MANY_USERS)).zip(members) {
            let mut user =
                deployment.add_user_with_role(a, &format!("alice-{number}"), "alice", None)?;
            attacker.dialers.push(user.dialers.swap_remove(member));
        }
    }
    Ok(Clients {
        attacker,
        victim,
        administrator: administered.root.clone(),
        anonymous,
        platform_root: platform.root.clone(),
        tenant_root: a.root.clone(),
    })
}

fn measure(
    deployment: &Deployment,
    settings: &Settings,
    attack: Attack,
    clients: Clients,
) -> Result<Row> {
    // Some locks must end during the attack, however short it is.
    let lock_ttl = LOCK_TTL.min(Duration::from_secs(settings.duration.as_secs()));
    let long_list_keys = match attack.data {
        Data::None => 0,
        _ => settings.scale.of(LONG_LIST_KEYS),
    };
    let victim = victim::start(clients.victim, lock_ttl, long_list_keys)?;
    thread::sleep(WARM_UP);
    let calm_begin = Instant::now();
    thread::sleep(settings.calm_duration());
    let attack_begin = Instant::now();
    let tally = Arc::new(AttackCounters::default());
    let attacker = start_attacker(settings, attack, clients.attacker, tally.clone())?;
    wait_until(3 * REQUEST_TIMEOUT, || tally.has_started.load(Relaxed));
    wait_until(settings.duration * MAX_BUILD_UP_FACTOR, || {
        tally.has_full_size()
    });
    let build_up = attack_begin.elapsed();
    let reached_full_size = tally.has_full_size();
    tally.is_building_up.store(false, Relaxed);
    let end = Instant::now() + settings.duration;
    let floods_audit_log = attack.target == Target::AuditLog;
    let mut root_errors = Vec::new();
    if floods_audit_log {
        let changes = administration::change_roles(&clients.administrator, settings.duration);
        root_errors.extend(deployment.runtime.block_on(changes).err());
    }
    thread::sleep(end.saturating_duration_since(Instant::now()));
    let attacked = attack_begin..Instant::now();
    let (ok, refused) = (tally.ok.load(Relaxed), tally.refused.load(Relaxed));
    let first_refusal = tally.first_refusal.get().cloned();
    let steps = administration::intervene(
        deployment,
        &clients.anonymous,
        &clients.platform_root,
        &clients.tenant_root,
    );
    let observations = victim.stop()?;
    attacker.stop()?;
    // A peak of 0 means that the member has exited, which makes the result `None`.
    let mut peaks = deployment.pids().into_iter().map(peak_rss_bytes);
    let peak_memory_bytes =
        peaks.try_fold(0, |highest, peak| (peak > 0).then_some(peak.max(highest)));
    Ok(Row {
        calm: calm_begin..attack_begin,
        attacked,
        has_latency_target: attack.has_latency_target,
        has_started: tally.has_started.load(Relaxed),
        build_up,
        reached_full_size,
        ok,
        refused,
        first_refusal,
        observations,
        peak_memory_bytes,
        steps,
        root_errors,
        audited_role_changes: floods_audit_log.then(|| {
            administration::audited_role_changes(&deployment.data_directory().join("audit"))
        }),
    })
}

fn start_attacker(
    settings: &Settings,
    attack: Attack,
    identity: Identity,
    tally: Arc<AttackCounters>,
) -> Result<ClientThread<()>> {
    let scale = settings.scale;
    attacker::spawn(move || attack.start(&Attacker::new(&identity, scale, tally)))
}

pub(super) fn wait_until(timeout: Duration, holds: impl Fn() -> bool) {
    let started_at = Instant::now();
    while !holds() && started_at.elapsed() < timeout {
        thread::sleep(POLL_INTERVAL);
    }
}
