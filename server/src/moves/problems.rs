//! Keeps what a leader has found out about ended moves, for its health report.
//!
//! After a move, the source keeps asking the target about the tenant. Such an *inquiry* can show
//! that both clusters serve the tenant, or that the target has lost it.

use holdfast_node::Node;
use holdfast_replica::moves::MoveProblem;
use holdfast_state::{RequestKind, Tenant};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A problem is forgotten unless an inquiry confirms it within this time, which spans several
/// inquiries.
const FINDING_LIFETIME: Duration = Duration::from_secs(60);

/// Records the result of an inquiry.
pub(super) fn record(node: &Node, tenant: &Tenant, problem: Option<MoveProblem>) {
    let problems = &mut node.cluster.findings.lock().moves;
    problems.retain(|_, (_, confirmed_at)| confirmed_at.elapsed() < FINDING_LIFETIME);
    let Some(problem) = problem else {
        problems.remove(&tenant.id);
        return;
    };
    if problems
        .insert(tenant.id, (problem, Instant::now()))
        .is_none()
    {
        let description = match problem {
            MoveProblem::SecondCopy => "another cluster serves this tenant, too",
            MoveProblem::LostOnTarget => "the target no longer has this moved tenant",
        };
        tracing::error!(tenant = %tenant.name(), "{description}: see `holdfastctl status`");
    }
}

/// The names of the tenants with this problem.
pub(crate) fn tenants_with(node: &Node, wanted: MoveProblem) -> Vec<Arc<str>> {
    let problems = node.cluster.findings.lock().moves.clone();
    let registry = node.state.tenants.registry();
    let names = problems
        .into_iter()
        .filter_map(|(id, (problem, confirmed_at))| {
            let record = registry.get(id)?;
            let still_applies = match problem {
                MoveProblem::SecondCopy => {
                    !record.is_deleted() && record.serving_state().permits(RequestKind::Connect)
                }
                MoveProblem::LostOnTarget => record.is_elsewhere(),
            };
            (problem == wanted && still_applies && confirmed_at.elapsed() < FINDING_LIFETIME)
                .then(|| record.name.as_str().into())
        });
    names.collect()
}
