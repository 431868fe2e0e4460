//! Compares authorization with a simple model, for random histories of users and roles and random
//! requests. The model merges no ranges: it checks single keys. Both wrong grants and wrong
//! refusals are detected.
//!
//! Keys are words of up to three letters from a small alphabet, so that ranges often meet, overlap
//! or leave gaps of one key. `HOLDFAST_SEED` repeats a run; a failure prints it.

mod expected;
mod generate;
mod records;

use generate::Generator;
use holdfast_auth::{Affected, AuthState, KeyRange, Policy, RequiredAccess, RequiredRole, Verb};
use holdfast_model::AuthModel;
use rand::RngExt;
use std::env;

const CHANGES_PER_HISTORY: usize = 120;
const DECISIONS_PER_CHANGE: usize = 40;

/// A request structured like a transaction: its own required access, and branches with further
/// access.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) required_role: Option<OwnedRequiredRole>,
    pub(crate) own: Vec<(Verb, KeyRange)>,
    pub(crate) branches: Vec<Request>,
}

/// A [`RequiredRole`] that owns its name.
#[derive(Debug)]
pub(crate) enum OwnedRequiredRole {
    Admin,
    User(String),
    Holder(String),
}

impl RequiredAccess for &Request {
    fn required_role(&self) -> RequiredRole<'_> {
        match &self.required_role {
            None => RequiredRole::Any,
            Some(OwnedRequiredRole::Admin) => RequiredRole::Admin,
            Some(OwnedRequiredRole::User(name)) => RequiredRole::AdminOrUser(name),
            Some(OwnedRequiredRole::Holder(role)) => RequiredRole::AuditorOrHolder(role),
        }
    }

    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange)) {
        for (verb, keys) in &self.own {
            demand(*verb, keys);
        }
        for arm in &self.branches {
            arm.required_access(demand);
        }
    }
}

fn seed() -> u64 {
    let given = env::var("HOLDFAST_SEED").ok();
    given.map_or_else(
        || rand::rng().random(),
        |text| text.parse().expect("HOLDFAST_SEED is a number"),
    )
}

#[derive(Debug, Default)]
struct DecisionCounts {
    decisions: u64,
    with_auth_enabled: u64,
    /// Decisions with authentication on, for callers with roles other than `root` and requests that
    /// access keys.
    granted_by_roles: u64,
    refused_by_roles: u64,
    /// Granted requests that no single permission covers.
    granted_together: u64,
}

#[test]
fn every_decision_matches_a_model_that_checks_each_key() {
    let seed = seed();
    println!("HOLDFAST_SEED={seed}");
    let mut generator = Generator::new(seed);
    let mut counts = DecisionCounts::default();
    let decisions = crate::quick_or_full(120_000, 1_200_000);
    while counts.decisions < decisions {
        history(seed, &mut generator, &mut counts);
    }
    println!("{counts:?}");
    // Check the coverage: each kind of decision must have occurred often.
    // The shares vary more in a short run.
    let min_count = decisions / crate::quick_or_full(400, 100);
    for often in [
        counts.granted_by_roles,
        counts.refused_by_roles,
        counts.granted_together,
    ] {
        assert!(often > min_count, "HOLDFAST_SEED={seed}: {counts:?}");
    }
}

/// Applies one random history to the state and to the model. After each change, compares the
/// results, the states, and a number of random decisions.
fn history(seed: u64, generator: &mut Generator, counts: &mut DecisionCounts) {
    let mut state = AuthState::new().of_platform();
    let mut model = AuthModel::default();
    let mut changes = generator.initial_steps();
    changes.extend((0..CHANGES_PER_HISTORY).map(|_| generator.random_step()));
    for step in changes {
        let change = step.make(&model);
        let before = model.clone();
        let expected = model.apply(&change);
        let outcome = state.apply(&change);
        assert_eq!(
            outcome.as_ref().err(),
            expected.as_ref().err(),
            "HOLDFAST_SEED={seed}: {change:?} in {before:?}"
        );
        model.compare(&state);
        if let Ok(applied) = outcome {
            let affected = affected_of(&applied.affected);
            let expected = expected::affected(&before, &model);
            assert_eq!(affected, expected, "HOLDFAST_SEED={seed}: {change:?}");
        }
        // With authentication off, few decisions are of interest.
        let decisions = if model.enabled {
            DECISIONS_PER_CHANGE
        } else {
            4
        };
        for _ in 0..decisions {
            decision(seed, generator, counts, &state, &model);
        }
    }
}

/// Compares one random decision, for a request and for a stream, and counts its kind.
fn decision(
    seed: u64,
    generator: &mut Generator,
    counts: &mut DecisionCounts,
    state: &AuthState,
    model: &AuthModel,
) {
    let caller = generator.caller(model);
    let policy = generator.policy();
    let request = generator.request(0);
    let expected = expected::decide(model, &caller, policy, &request);
    let decided = state.authorize(&caller, policy, &request);
    assert_eq!(
        decided.as_ref().err(),
        expected.as_ref().err(),
        "HOLDFAST_SEED={seed}: {caller:?} {policy:?} {request:?} in {model:?}"
    );
    if let Ok(authorized) = decided {
        assert_eq!(*authorized.caller(), caller);
    }
    counts.decisions += 1;
    counts.with_auth_enabled += u64::from(model.enabled);
    let required_access = expected::flat(&request);
    if let Ok(who) = model.who(&caller, false)
        && !who.admin
        && policy == Policy::KeyScoped
        && request.required_role.is_none()
        && required_access.iter().any(|(_, keys)| !keys.is_empty())
    {
        match expected {
            Ok(()) => {
                counts.granted_by_roles += 1;
                let single = |(verb, keys): &(Verb, KeyRange)| {
                    expected::one_permission_covers(&who, *verb, keys)
                };
                counts.granted_together += u64::from(!required_access.iter().all(single));
            }
            Err(_) => counts.refused_by_roles += 1,
        }
    }
    // Streams are judged like requests, except that role changes since the login do not matter.
    let stream = state
        .stream_access(&caller)
        .and_then(|access| access.permits(Policy::KeyScoped, &&request));
    assert_eq!(
        stream,
        expected::decide_stream(model, &caller, &request),
        "HOLDFAST_SEED={seed}: stream of {caller:?} {request:?} in {model:?}"
    );
}

/// IDs of affected users, whether they still exist, and affected roles; `None` for everyone.
type AffectedCallers = Option<(Vec<(u64, bool)>, Vec<String>)>;

fn affected_of(affected: &Affected) -> AffectedCallers {
    match affected {
        Affected::Nobody | Affected::ExternalCallersNamed(_) => Some((Vec::new(), Vec::new())),
        Affected::Everyone => None,
        Affected::Some { users, roles } => {
            let mut ids: Vec<_> = users
                .iter()
                .map(|(id, user)| {
                    assert!(user.as_ref().is_none_or(|user| user.id == *id));
                    (id.0, user.is_some())
                })
                .collect();
            ids.sort_unstable();
            Some((ids, roles.iter().map(|role| role.to_string()).collect()))
        }
    }
}
