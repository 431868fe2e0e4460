//! One attack on a fresh cluster: setup, calm period, attack, administration.

use super::{
    AMPLE_QUOTA_BYTES, PASSWORD, Placement, Settings, administration,
    attacker::{Attacker, Tally},
    attacks::{Attack, Data, MANY_USERS, Privilege, Target},
    report::Row,
    victim::{self, LOCK_TTL},
};
use crate::{
    client_thread::{ClientThread, SideThread},
    deployment::{Deployment, Identity, Mode, Scratch},
    error::{BenchError, Result},
    process::MachineTicks,
    requests::REQUEST_TIMEOUT,
    server_process::failed,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

/// The longest build-up while B pauses, as a multiple of `--seconds`.
const MAX_BUILD_UP_FACTOR: u32 = 12;

const WARM_UP_MAX: Duration = Duration::from_secs(2);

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
    /// The root who logs in and changes roles: the tenant's between users, else the platform's.
    administrator: Identity,
    /// A certificate for the administrator's login. It names no existing user.
    anonymous: Identity,
    platform_root: Identity,
    /// Root of the attacker's tenant.
    tenant_root: Identity,
}

/// Measures an attack, and repeats that while the host is noisy. The percentiles have no influence on
/// which trial counts, and no other failure is dropped.
pub(super) fn run(
    settings: &Settings,
    scratch: &Scratch,
    mode: Mode,
    attack: &'static Attack,
) -> Result<Row> {
    let mut row = run_once(settings, scratch, mode, attack)?;
    for _ in 0..settings.retries {
        if !row.may_be_repeated(settings) {
            break;
        }
        row = run_once(settings, scratch, mode, attack)?;
    }
    Ok(row)
}

fn run_once(
    settings: &Settings,
    scratch: &Scratch,
    mode: Mode,
    attack: &'static Attack,
) -> Result<Row> {
    let (quota_bytes, flags): (_, &[_]) = match attack.target {
        Target::Service => (AMPLE_QUOTA_BYTES, &[]),
        Target::Quota => (
            settings.scale.of(SMALL_QUOTA_BYTES).max(MIN_QUOTA_BYTES),
            &[],
        ),
        Target::AuditLog => (AMPLE_QUOTA_BYTES, SMALL_AUDIT_FILES),
    };
    let start = || settings.deploy(scratch, quota_bytes, flags);
    let deployment = match settings.placement {
        Placement::Together | Placement::Apart => start()?,
        Placement::Separate => with_low_priority(start)?,
    };
    let mut clients = create_clients(&deployment, settings, mode, attack)?;
    let separate = (settings.placement == Placement::Separate).then(start);
    let separate = separate.transpose()?;
    if let Some(own) = &separate {
        clients.victim = own.add_user(&own.create_tenant("b")?, "bob", None)?;
    }
    let mut limited = Ok(());
    if attack.target == Target::Quota && mode == Mode::Users {
        let limit = format!("user-quota-bytes={}", quota_bytes / 2);
        let command = ["tenant", "update", "a", "--limit", &limit];
        limited = deployment.ctl(&clients.platform_root, &command);
    }
    let of_victim = separate.as_ref().unwrap_or(&deployment);
    let mut row = measure(&deployment, of_victim, settings, attack, clients)?;
    row.root_errors.extend(limited.err());
    Ok(row)
}

/// Processes inherit the priority of the thread that starts them.
fn with_low_priority(start: impl FnOnce() -> Result<Deployment> + Send) -> Result<Deployment> {
    let lowered = || {
        crate::low_priority::enter().map_err(failed("lower the priority of A's servers"))?;
        start()
    };
    thread::scope(|scope| scope.spawn(lowered).join()).map_err(|_| BenchError::Panicked)?
}

fn create_clients(
    deployment: &Deployment,
    settings: &Settings,
    mode: Mode,
    attack: &Attack,
) -> Result<Clients> {
    let platform = deployment.default_tenant()?;
    let a = &deployment.create_tenant("a")?;
    let (b, administered) = match mode {
        Mode::Users => (a, a),
        Mode::Tenants => (&deployment.create_tenant("b")?, &platform),
    };
    let alice = deployment.add_user(a, "alice", Some(PASSWORD))?;
    attack.data.store(deployment, &alice, settings.scale)?;
    let mut attacker = match attack.privilege {
        Privilege::Nobody => deployment.certificate(a, "nobody")?,
        Privilege::User | Privilege::ManyUsers => alice,
        Privilege::Root => {
            deployment.ctl(&a.root, &["user", "grant-role", "alice", "root"])?;
            alice
        }
    };
    let anonymous = deployment.certificate(administered, "anonymous")?;
    administration::prepare(deployment, &administered.root, &anonymous)?;
    let mut victim = deployment.add_user(b, "bob", None)?;
    if settings.placement == Placement::Apart {
        attacker.dialers.pop();
        victim.dialers.drain(..attacker.dialers.len());
    }
    if attack.privilege == Privilege::ManyUsers {
        let members = (0..attacker.dialers.len()).cycle();
        attacker.dialers.clear();
        for (number, member) in (0..settings.scale.of(MANY_USERS)).zip(members) {
            let mut user = deployment.add_holder(a, &format!("alice-{number}"), "alice", None)?;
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

/// A attacks `deployment`, and B uses `of_victim`.
fn measure(
    deployment: &Deployment,
    of_victim: &Deployment,
    settings: &Settings,
    attack: &'static Attack,
    clients: Clients,
) -> Result<Row> {
    // Some locks must end during the attack, however short it is.
    let lock_ttl = LOCK_TTL.min(Duration::from_secs(settings.duration.as_secs()));
    let long_list_keys = match attack.data {
        Data::None => 0,
        _ => settings.scale.of(LONG_LIST_KEYS),
    };
    // Beside other programs, as in tests, a thread of the lowest priority could time out.
    let side_thread = SideThread::spawn("victim-side", settings.judges_latency)?;
    let is_paused = Arc::new(AtomicBool::new(false));
    let victim = victim::start(
        of_victim,
        clients.victim,
        side_thread,
        lock_ttl,
        long_list_keys,
        is_paused.clone(),
    )?;
    thread::sleep(settings.calm_duration().min(WARM_UP_MAX));
    let (calm_begin, calm_ticks) = (Instant::now(), MachineTicks::now());
    thread::sleep(settings.calm_duration());
    let (attack_begin, attack_ticks) = (Instant::now(), MachineTicks::now());
    let tally = Arc::new(Tally::default());
    let attacker = start_attacker(settings, attack, clients.attacker, tally.clone())?;
    wait_until(3 * REQUEST_TIMEOUT, || tally.has_begun.load(Relaxed));
    let paused = build_up(settings, &tally, &is_paused);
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
    let stolen_percent = [
        attack_ticks.stolen_percent_since(calm_ticks),
        MachineTicks::now().stolen_percent_since(attack_ticks),
    ];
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
    let peak_memory_bytes = (0..settings.members).try_fold(0, |peak: u64, member| {
        Some(peak.max(deployment.memory(member).ok()?.peak))
    });
    Ok(Row {
        calm: calm_begin..attack_begin,
        attacked,
        stolen_percent,
        has_begun: tally.has_begun.load(Relaxed),
        paused,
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

/// Waits until the attack has its full size, and returns how long B has paused for that. Beside B,
/// the server throttles A, which would need minutes.
fn build_up(settings: &Settings, tally: &Tally, is_paused: &AtomicBool) -> Duration {
    wait_until(settings.duration, || tally.has_full_size());
    if tally.has_full_size() {
        return Duration::ZERO;
    }
    let begin = Instant::now();
    is_paused.store(true, Relaxed);
    wait_until(settings.duration * MAX_BUILD_UP_FACTOR, || {
        tally.has_full_size()
    });
    is_paused.store(false, Relaxed);
    begin.elapsed()
}

fn start_attacker(
    settings: &Settings,
    attack: &'static Attack,
    identity: Identity,
    tally: Arc<Tally>,
) -> Result<ClientThread<()>> {
    let (scale, duration) = (settings.scale, settings.duration);
    ClientThread::spawn("attacker", async move |stop| {
        crate::low_priority::enter().map_err(failed("lower the attacker's priority"))?;
        (attack.start)(&Attacker::new(&identity, scale, duration, tally));
        let _ = stop.await;
        Ok(())
    })
}

pub(super) fn wait_until(timeout: Duration, holds: impl Fn() -> bool) {
    let begin = Instant::now();
    while !holds() && begin.elapsed() < timeout {
        thread::sleep(POLL_INTERVAL);
    }
}
