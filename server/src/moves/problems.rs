//! Keeps what a leader has found out about ended moves, for its health report.

use holdfast_moves::MoveProblem;
use holdfast_node::Node;
use holdfast_state::{RequestKind, Tenant};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A finding ends unless it is repeated within this time, which is that of several inquiries.
const FINDING_LIFETIME: Duration = Duration::from_secs(60);

/// Records the result of an inquiry.
pub(super) fn note(node: &Node, tenant: &Tenant, problem: Option<MoveProblem>) {
    let all = &mut node.cluster.findings.lock().moves;
    all.retain(|_, (_, at)| at.elapsed() < FINDING_LIFETIME);
    let Some(problem) = problem else {
        all.remove(&tenant.id);
        return;
    };
    if all.insert(tenant.id, (problem, Instant::now())).is_none() {
        let what = match problem {
            MoveProblem::SecondCopy => "another cluster serves this tenant, too",
            MoveProblem::LostOnTarget => "the target no longer has this moved tenant",
        };
        tracing::error!(tenant = %tenant.name(), "{what}: see `holdfastctl status`");
    }
}

/// The names of the tenants with this problem.
pub(crate) fn tenants_with(node: &Node, wanted: MoveProblem) -> Vec<Arc<str>> {
    let all = node.cluster.findings.lock().moves.clone();
    let registry = node.state.tenants.registry();
    let names = all.into_iter().filter_map(|(id, (problem, at))| {
        let record = registry.get(id)?;
        let still_applies = match problem {
            MoveProblem::SecondCopy => {
                !record.is_deleted() && record.serving_state().permits(RequestKind::Connect)
            }
            MoveProblem::LostOnTarget => record.is_elsewhere(),
        };
        (problem == wanted && still_applies && at.elapsed() < FINDING_LIFETIME)
            .then(|| record.name.as_str().into())
    });
    names.collect()
}
