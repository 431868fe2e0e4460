//! Limits the CPU time that wrong passwords take. Pure: the time is passed in.
//!
//! The back-off limits the guesses of one source and for one user, but an attacker may have many
//! sources and names. So each wrong password also leaves a *debt* of CPU time with its tenant and
//! source. The member repays debts at a fixed rate, in equal parts to each tenant that has some,
//! and there to each source. A right password leaves no debt.
//!
//! Below half of [`DEBT_MAX`], every password is hashed. Above it, only the logins of tenants with
//! more than [`TENANT_DEBT_FREE`] can wait:
//!
//! * A source with debt waits, so that a few guessers never use up the budget of other sources.
//! * Any other source waits above [`DEBT_MAX`], unless its user has logged in from there before.

use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A wrong password costs at least this much, so that a faster machine permits no more guesses.
pub(super) const FAILURE_COST_MIN: Duration = Duration::from_millis(45);
/// The debt of all tenants at which unknown sources wait: 67 wrong passwords.
pub(super) const DEBT_MAX: Duration = Duration::from_secs(3);
/// A few typing errors do not delay a tenant, whatever happens in the others.
const TENANT_DEBT_FREE: Duration = FAILURE_COST_MIN.saturating_mul(4);

/// Where a password comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) tenant: TenantId,
    pub(super) source: u64,
    /// Whether the user has logged in from this source before.
    pub(super) is_known: bool,
}

#[derive(Default)]
struct TenantDebt {
    total: Duration,
    by_source: HashMap<u64, Duration>,
}

/// The debts of all tenants. Their number is bounded, because a source with debt soon waits.
pub(super) struct FailureBudget {
    /// The cores that wrong passwords may use in the long run.
    cores: f64,
    total: Duration,
    by_tenant: HashMap<TenantId, TenantDebt>,
    repaid_at: Instant,
}

impl FailureBudget {
    pub(super) fn new(cores: f64, now: Instant) -> FailureBudget {
        FailureBudget {
            cores,
            total: Duration::ZERO,
            by_tenant: HashMap::new(),
            repaid_at: now,
        }
    }

    /// Whether a password may be hashed, as of the last [`Self::repay`].
    pub(super) fn permits(&self, origin: Origin) -> bool {
        let Some(tenant) = self.by_tenant.get(&origin.tenant) else {
            return true;
        };
        if self.total < DEBT_MAX / 2 || tenant.total <= TENANT_DEBT_FREE {
            return true;
        }
        !tenant.by_source.contains_key(&origin.source) && (origin.is_known || self.total < DEBT_MAX)
    }

    /// Counts a wrong password.
    pub(super) fn charge(&mut self, origin: Origin, cpu_time: Duration, now: Instant) {
        self.repay(now);
        let cost = cpu_time.max(FAILURE_COST_MIN);
        let tenant = self.by_tenant.entry(origin.tenant).or_default();
        *tenant.by_source.entry(origin.source).or_default() += cost;
        tenant.total += cost;
        self.total += cost;
    }

    /// Lowers the debts for the time since the last call.
    pub(super) fn repay(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.repaid_at);
        self.repaid_at = self.repaid_at.max(now);
        let for_tenant = elapsed.mul_f64(self.cores / self.by_tenant.len().max(1) as f64);
        self.by_tenant.retain(|_, tenant| {
            let for_source = for_tenant.div_f64(tenant.by_source.len() as f64);
            tenant.by_source.retain(|_, debt| {
                *debt = debt.saturating_sub(for_source);
                !debt.is_zero()
            });
            tenant.total = tenant.by_source.values().sum();
            !tenant.by_source.is_empty()
        });
        self.total = self.by_tenant.values().map(|tenant| tenant.total).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 6 % of two cores.
    const CORES: f64 = 0.12;
    const STEP: Duration = Duration::from_millis(20);

    fn origin(tenant: u32, source: u64) -> Origin {
        Origin {
            tenant: TenantId(tenant),
            source,
            is_known: false,
        }
    }

    /// One thread hashes the guesses of `origins` for 1,000 s. Returns their number, and calls
    /// `check` after each step.
    fn flood(origins: impl Fn(u64) -> Origin, check: impl Fn(&FailureBudget)) -> u32 {
        let mut now = Instant::now();
        let mut budget = FailureBudget::new(CORES, now);
        let mut guesses = 0;
        for step in 0..50_000 {
            now += STEP;
            budget.repay(now);
            if budget.permits(origins(step)) {
                budget.charge(origins(step), STEP, now);
                guesses += 1;
            }
            check(&budget);
        }
        guesses
    }

    #[test]
    fn guesses_have_one_rate_whatever_their_sources_and_tenants() {
        for (tenants, sources, is_known) in [
            (1, 1, false),
            (1, u64::MAX, false),
            (1, 10, true),
            (20, u64::MAX, false),
        ] {
            let origins = |step: u64| Origin {
                is_known,
                ..origin((step % tenants) as u32, step % sources)
            };
            let guesses = flood(origins, |_| ());
            assert!(
                (2_500..2_800).contains(&guesses),
                "{tenants} {sources}: {guesses}"
            );
        }
    }

    #[test]
    fn a_flood_from_any_number_of_sources_delays_neither_other_tenants_nor_known_sources() {
        let known = Origin {
            is_known: true,
            ..origin(1, u64::MAX)
        };
        flood(
            |step| origin(1, step),
            |budget| assert!(budget.permits(origin(2, 0)) && budget.permits(known)),
        );
    }

    #[test]
    fn a_flood_from_a_few_sources_delays_no_other_source_of_its_tenant() {
        flood(
            |step| origin(1, step % 20),
            |budget| assert!(budget.permits(origin(1, 99))),
        );
    }

    #[test]
    fn typing_errors_do_not_delay_a_tenant_while_another_is_flooded() {
        let now = Instant::now();
        let mut budget = FailureBudget::new(CORES, now);
        budget.charge(origin(1, 1), DEBT_MAX, now);
        for _ in 0..4 {
            budget.charge(origin(2, 1), STEP, now);
            assert!(budget.permits(origin(2, 1)));
        }
        budget.charge(origin(2, 1), STEP, now);
        assert!(!budget.permits(origin(2, 1)));
    }
}
