//! Properties of the account tree and of the fair queue.

use holdfast_runtime::shares::{
    Account, AccountClass, Charge, FairQueue, Flow, Ledger, PendingCharge, Pool, Resource,
    SteppedCharge, TenantAccount, Weight,
};
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

const CAPACITY: u64 = 1 << 30;
const TENANTS: usize = 3;
const USERS: usize = 9;

fn ledger() -> Arc<Ledger> {
    Ledger::new(|_| CAPACITY, Duration::default)
}

fn user_of(tenant: &Arc<TenantAccount>) -> Arc<Account> {
    Account::new(tenant.clone(), AccountClass::User, "alice".into())
}

fn poll(take: &mut PendingCharge) -> Option<Charge> {
    match Pin::new(take).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(charge) => Some(charge),
        Poll::Pending => None,
    }
}

// An operation on the model. A `usize` selects a user or tenant, and an `Index` a charge.
#[derive(Clone, Debug)]
enum Step {
    Take(usize, Resource, u64),
    TakeAll(usize, Resource),
    Wait(usize, Resource, u64),
    Resize(Index, u64),
    Release(Index),
    /// Everything of the user is dropped, also requests that were served and have not noticed.
    Disconnect(usize),
    /// A new account takes its place, while its charges live on.
    DeleteUser(usize),
    DeleteTenant(usize),
    SetWeights(usize, u64, u64),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let resource = || {
        let few = vec![Resource::LongReads, Resource::Connections];
        prop_oneof![
            prop::sample::select(Resource::ALL),
            prop::sample::select(few)
        ]
    };
    let amount = || (1..CAPACITY, 0..30u32).prop_map(|(amount, shift)| (amount >> shift) + 1);
    prop_oneof![
        20 => (0..USERS, resource(), amount()).prop_map(|(u, r, a)| Step::Take(u, r, a)),
        8 => (0..USERS, resource()).prop_map(|(u, r)| Step::TakeAll(u, r)),
        8 => (0..USERS, resource(), amount()).prop_map(|(u, r, a)| Step::Wait(u, r, a)),
        6 => (any::<Index>(), amount()).prop_map(|(i, a)| Step::Resize(i, a)),
        10 => any::<Index>().prop_map(Step::Release),
        4 => (0..USERS).prop_map(Step::Disconnect),
        2 => (0..USERS).prop_map(Step::DeleteUser),
        2 => (0..TENANTS).prop_map(Step::DeleteTenant),
        3 => (0..USERS, 1..10_000u64, 1..200u64).prop_map(|(u, a, b)| Step::SetWeights(u, a, b)),
        1 => Just(Step::Restart),
    ]
}

struct Model {
    ledger: Arc<Ledger>,
    tenants: Vec<Arc<TenantAccount>>,
    users: Vec<Arc<Account>>,
    charges: Vec<Charge>,
    waiting: Vec<(u64, Resource, PendingCharge)>,
}

impl Model {
    fn new() -> Model {
        let ledger = ledger();
        let tenant = |_| TenantAccount::new(ledger.clone());
        let tenants: Vec<_> = (0..TENANTS).map(tenant).collect();
        Model {
            users: (0..USERS).map(|n| user_of(&tenants[n % TENANTS])).collect(),
            ledger,
            tenants,
            charges: Vec::new(),
            waiting: Vec::new(),
        }
    }

    /// The charges in a pool: tenant, user and resource, and what each takes of the pool.
    fn held(&self, pool: Pool) -> impl Iterator<Item = ([u64; 3], u64)> {
        let all = self.charges.iter().filter(|charge| charge.amount() > 0);
        let all = all.filter(move |charge| charge.resource().pool() == pool);
        all.map(|charge| {
            let (flow, resource) = (charge.account().flow(), charge.resource());
            let path = [flow.tenant, flow.user, resource as u64];
            (path, charge.amount() * resource.size())
        })
    }

    fn sum(&self, pool: Pool, below: &[u64]) -> u64 {
        let held = self.held(pool).filter(|(path, _)| path.starts_with(below));
        held.map(|(_, size)| size).sum()
    }

    /// The fair share as docs/internals/admission-control.md defines it, from the charges alone.
    fn fair_share(&self, user: &Account, resource: Resource) -> u64 {
        let of_all = self.share_of(user, resource, CAPACITY, |_| true);
        let in_half: fn(Resource) -> bool = match resource {
            Resource::FewRows => |other| other == Resource::FewRows,
            _ if resource.is_lasting() => Resource::is_lasting,
            _ => return of_all,
        };
        of_all.min(self.share_of(user, resource, CAPACITY / 2, in_half))
    }

    /// The fair share within `capacity`, level by level. Only resources that pass `counts` use it
    /// up.
    fn share_of(
        &self,
        user: &Account,
        resource: Resource,
        capacity: u64,
        counts: fn(Resource) -> bool,
    ) -> u64 {
        let pool = resource.pool();
        let own = [user.flow().tenant, user.flow().user, resource as u64];
        let levels = if pool == Pool::Memory { 3 } else { 2 };
        let share = (0..levels).fold(capacity, |capacity, level| {
            let paths = self.held(pool).map(|(path, _)| path);
            let siblings = paths.filter(|path| path[..level] == own[..level]);
            let sharers: BTreeSet<_> = siblings.chain([own]).map(|path| path[level]).collect();
            let others = self.held(pool).filter(|(path, _)| {
                path[..level] == own[..level]
                    && path[level] != own[level]
                    && counts(Resource::ALL[path[2] as usize])
            });
            let of_others: u64 = others.map(|(_, size)| size).sum();
            capacity.saturating_sub(of_others) / (sharers.len() as u64 + 1)
        });
        share / resource.size()
    }

    fn take(&mut self, user: usize, resource: Resource, amount: u64) {
        let user = &self.users[user];
        let mut waiting = self.waiting.iter();
        let waits = waiting.any(|(id, other, _)| (*id, *other) == (user.flow().user, resource));
        match user.try_take(resource, amount) {
            Ok(charge) => self.charges.push(charge),
            Err(refusal) => {
                let wanted = user.holdings().of(resource) + amount;
                assert!(
                    waits || wanted > self.fair_share(user, resource),
                    "{refusal}"
                );
            }
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Take(user, resource, amount) => self.take(user, resource, amount),
            Step::TakeAll(user, resource) => {
                let held = self.users[user].holdings().of(resource);
                let limit = self.users[user].limit(resource);
                assert!(limit >= self.fair_share(&self.users[user], resource));
                self.take(user, resource, limit.saturating_sub(held));
            }
            Step::Wait(user, resource, amount) => {
                let user = &self.users[user];
                let take = user.take(resource, amount);
                self.waiting.push((user.flow().user, resource, take));
            }
            Step::Resize(..) | Step::Release(_) if self.charges.is_empty() => {}
            Step::Resize(index, amount) => drop(index.get_mut(&mut self.charges).resize(amount)),
            Step::Release(index) => drop(self.charges.remove(index.index(self.charges.len()))),
            Step::Disconnect(user) => {
                let id = self.users[user].flow().user;
                self.charges.retain(|held| held.account().flow().user != id);
                self.waiting.retain(|(user, ..)| *user != id);
            }
            Step::DeleteUser(user) => self.users[user] = user_of(&self.tenants[user % TENANTS]),
            Step::DeleteTenant(tenant) => {
                self.tenants[tenant] = TenantAccount::new(self.ledger.clone());
                for user in (tenant..USERS).step_by(TENANTS) {
                    self.apply(Step::DeleteUser(user));
                }
            }
            Step::SetWeights(user, own, of_tenant) => {
                let user = &self.users[user];
                user.set_limits(Weight::of(Some(own)), None);
                user.tenant().set_limits(Weight::of(Some(of_tenant)), None);
            }
            Step::Restart => std::mem::replace(self, Model::new()).end(),
        }
        // Twice, because the first poll of a new request may serve older ones.
        for _ in 0..2 {
            let charges = &mut self.charges;
            self.waiting
                .retain_mut(|(.., take)| poll(take).map(|got| charges.push(got)).is_none());
        }
    }

    fn check_sums(&self) {
        for pool in Pool::ALL {
            assert_eq!(self.ledger.holdings().in_pool(pool), self.sum(pool, &[]));
            assert!(self.sum(pool, &[]) <= CAPACITY);
            for user in &self.users {
                let path = [user.flow().tenant, user.flow().user];
                let of_tenant = user.tenant().holdings().in_pool(pool);
                assert_eq!(of_tenant, self.sum(pool, &path[..1]));
                assert_eq!(user.holdings().in_pool(pool), self.sum(pool, &path));
            }
        }
    }

    /// Drops everything, and checks that the ledger is as good as a new one.
    fn end(self) {
        drop((self.charges, self.waiting, self.users, self.tenants));
        assert_eq!(Arc::strong_count(&self.ledger), 1, "an account is kept");
        let next = user_of(&TenantAccount::new(self.ledger.clone()));
        let first = user_of(&TenantAccount::new(ledger()));
        for user in [&next, &first] {
            // With this weight, the limit depends on the number of holders.
            user.tenant().set_limits(Weight::MIN, None);
        }
        for resource in Resource::ALL {
            assert_eq!(self.ledger.holdings().of(*resource), 0);
            assert_eq!(next.limit(*resource), first.limit(*resource));
        }
    }
}

#[test]
fn the_fair_share_of_reservations_for_writes_is_one_of_half_the_memory() {
    let mut world = Model::new();
    world.apply(Step::TakeAll(0, Resource::FewRows));
    world.apply(Step::SetWeights(3, 1, 1));
    world.apply(Step::TakeAll(3, Resource::FewRows));
    world.check_sums();
    world.end();
}

proptest! {
    #[test]
    fn random_steps_keep_the_sums_leak_nothing_and_grant_each_fair_share(
        steps in prop::collection::vec(step(), 0..150),
    ) {
        let mut world = Model::new();
        for step in steps {
            world.apply(step);
            world.check_sums();
        }
        world.end();
    }

    #[test]
    fn busy_flows_are_served_in_proportion_to_their_weights(
        tenants in prop::collection::vec(
            (50..500u64, prop::collection::vec((50..500u64, 1..20u64), 1..4)),
            1..4,
        ),
    ) {
        const ALL: u64 = 50_000;
        let mut queue = FairQueue::default();
        let mut owed = Vec::new();
        let of_tenants: u64 = tenants.iter().map(|(weight, _)| weight).sum();
        for (tenant, (tenant_weight, users)) in (0..).zip(&tenants) {
            let of_users: u64 = users.iter().map(|(weight, _)| weight).sum();
            for (user, (weight, cost)) in (0..).zip(users) {
                let flow = Flow {
                    tenant_weight: Weight::of(Some(*tenant_weight)),
                    user_weight: Weight::of(Some(*weight)),
                    ..Flow::new(tenant, user)
                };
                queue.push(flow, (owed.len(), *cost));
                owed.push((ALL * tenant_weight * weight / of_tenants / of_users) as i64);
            }
        }
        let mut served = 0;
        while served < ALL && let Some((flow, (index, cost))) = queue.pop() {
            queue.charge(flow, cost);
            queue.push(flow, (index, cost));
            owed[index] -= cost as i64;
            served += cost;
        }
        // A flow may be ahead by its own cost, and by another's times the ratio of their weights.
        prop_assert!(owed.iter().all(|owed| owed.abs() < 220), "{owed:?}");
    }
}

#[test]
fn a_new_flow_does_not_wait_for_the_backlog_of_another() {
    for new in [Flow::new(0, 1), Flow::new(1, 0)] {
        let mut queue = FairQueue::default();
        (1..1_000).for_each(|item| queue.push(Flow::new(0, 0), item));
        queue.push(new, 0);
        let served = std::iter::from_fn(|| {
            let (flow, item) = queue.pop()?;
            queue.charge(flow, 1);
            Some(item)
        });
        assert!(served.eq([1, 0].into_iter().chain(2..1_000)));
    }
}

#[test]
fn the_first_greedy_user_gets_most_of_a_pool_and_the_thirtieth_still_gets_some() {
    let ledger = ledger();
    let greedy = |_| {
        let user = user_of(&TenantAccount::new(ledger.clone()));
        let all = user.limit(Resource::Connections);
        user.try_take(Resource::Connections, all).unwrap()
    };
    let held: Vec<Charge> = (0..30).map(greedy).collect();
    assert!(held[0].amount() > CAPACITY * 3 / 4);
    assert!(held[29].amount() > CAPACITY / 8_000);
}

#[test]
fn a_large_request_is_served_although_another_user_always_wants_more() {
    let tenant = TenantAccount::new(ledger());
    let (alice, bob) = (user_of(&tenant), user_of(&tenant));
    let small = || alice.take(Resource::LongReads, CAPACITY / 100);
    let mut held: Vec<Charge> = std::iter::from_fn(|| poll(&mut small())).collect();
    let mut large = bob.take(Resource::LongReads, CAPACITY / 3);
    assert!(poll(&mut large).is_none());
    let served = (0..100).find_map(|_| {
        held.pop();
        held.extend(poll(&mut small()));
        poll(&mut large)
    });
    assert!(served.is_some());
}

#[test]
fn a_connection_keeps_its_included_bytes_and_takes_its_charge_to_another_user() {
    let tenant = TenantAccount::new(ledger());
    let (alice, bob) = (user_of(&tenant), user_of(&tenant));
    // Alice is at her ceiling, but the connection's 100 included bytes need no charge.
    let all = alice.try_take(Resource::Requests, CAPACITY / 4).unwrap();
    let mut connection = SteppedCharge::new(&alice, Resource::Requests, 100);
    connection.resize(100).unwrap();
    assert_eq!(
        connection.resize(101).unwrap_err().to_string(),
        "user alice holds 268435456 of 268435456 bytes of unfinished requests"
    );
    drop(all);
    connection.resize(101).unwrap();
    // The charge moves to Bob, and ends when the included bytes suffice again.
    connection.move_to(&bob);
    assert_eq!(alice.holdings().in_pool(Pool::Memory), 0);
    assert!(bob.holdings().in_pool(Pool::Memory) > 0);
    connection.shrink(100);
    assert_eq!(tenant.holdings().in_pool(Pool::Memory), 0);
}

#[test]
fn units_beyond_the_limit_are_paid_for_by_waiting() {
    let millis = Arc::new(AtomicU64::new(0));
    let read = millis.clone();
    let clock = move || Duration::from_millis(read.load(Ordering::Relaxed));
    let tenant = TenantAccount::new(Ledger::new(|_| CAPACITY, clock));
    let (alice, bob) = (user_of(&tenant), user_of(&tenant));
    alice.set_limits(Weight::DEFAULT, Some(100));
    tenant.set_limits(Weight::DEFAULT, Some(1_000));
    // 300 units at 100 per second are a debt of 3 s, of which the burst covers one.
    alice.spend(300);
    assert_eq!(alice.check_rate().unwrap_err().wait, Duration::from_secs(2));
    bob.check_rate().unwrap();
    millis.store(2_001, Ordering::Relaxed);
    alice.check_rate().unwrap();
    // What a throttled user spends nevertheless is not its tenant's debt.
    (0..1_000).for_each(|_| alice.spend(100));
    bob.spend(500);
    bob.check_rate().unwrap();
    bob.spend(2_000);
    assert!(bob.check_rate().unwrap_err().is_of_tenant);
    // Light users are still served, but many of them do not multiply the limit.
    let light = (0..100).map(|_| user_of(&tenant));
    let served = light.filter(|user| user.check_rate().map(|()| user.spend(50)).is_ok());
    assert_eq!(served.count(), 3);
}

#[test]
fn a_user_has_room_although_its_tenant_is_above_a_limit_that_has_fallen() {
    let ledger = ledger();
    let tenants = [(); 2].map(|()| TenantAccount::new(ledger.clone()));
    let _held = tenants.each_ref().map(|tenant| {
        let user = user_of(tenant);
        user.try_take(Resource::Connections, user.limit(Resource::Connections))
            .unwrap()
    });
    assert!(user_of(&tenants[0]).has_room(Resource::Connections, CAPACITY / 200));
}

#[test]
fn many_users_of_a_tenant_leave_memory_and_connections_for_others() {
    let ledger = ledger();
    let tenant = TenantAccount::new(ledger.clone());
    let mut held = Vec::new();
    for user in (0..200).map(|_| user_of(&tenant)) {
        for resource in [Resource::Streams, Resource::Watches, Resource::Connections] {
            held.push(user.try_take(resource, user.limit(resource)).unwrap());
        }
    }
    let other = user_of(&TenantAccount::new(ledger));
    assert!(other.has_room(Resource::LongReads, CAPACITY / 4));
    assert!(other.has_room(Resource::Requests, CAPACITY / 100));
    assert!(other.has_room(Resource::Connections, CAPACITY / 50));
}

#[test]
fn tenants_take_turns_whatever_the_weights_of_their_users() {
    let ledger = Ledger::new(|_| 4, Duration::default);
    let (mut held, mut waiting) = (Vec::new(), Vec::new());
    let tenants = [(); 4].map(|()| TenantAccount::new(ledger.clone()));
    // Four tenants, whose users have the highest weight, occupy the pool and queue for more.
    for tenant in tenants.iter().cycle().take(40) {
        let user = user_of(tenant);
        user.set_limits(Weight::MAX, None);
        let mut take = user.take(Resource::Snapshots, 1);
        match poll(&mut take) {
            Some(charge) => held.push(charge),
            None => waiting.push(take),
        }
    }
    // A fifth tenant is served after at most one request of each of them.
    let mut fifth = user_of(&TenantAccount::new(ledger)).take(Resource::Snapshots, 1);
    assert!(poll(&mut fifth).is_none());
    for _ in 0..=tenants.len() {
        held.remove(0);
        waiting.retain_mut(|take| poll(take).map(|charge| held.push(charge)).is_none());
    }
    assert!(poll(&mut fifth).is_some());
}

#[test]
fn writes_of_many_tenants_that_wait_for_the_log_leave_memory_for_requests() {
    let ledger = ledger();
    let users: Vec<_> = (0..200)
        .map(|_| user_of(&TenantAccount::new(ledger.clone())))
        .collect();
    let reserve = |user: &Arc<Account>| user.try_take(Resource::FewRows, 3 << 19).ok();
    let reserved: Vec<_> = users
        .iter()
        .cycle()
        .take(2_000)
        .filter_map(reserve)
        .collect();
    assert!(reserved.len() > 300);
    let receive = |user: &Arc<Account>| user.try_take(Resource::Requests, 1 << 20).ok();
    let requests: Vec<_> = users.iter().filter_map(receive).collect();
    assert_eq!(requests.len(), users.len());
}
