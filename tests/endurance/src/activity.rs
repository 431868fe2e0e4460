//! The interface between the scheduler and the *activities*, which are faults and operations.

use crate::{
    journal::Class,
    tenant::Tenant,
    world::{Cluster, World},
};
use anyhow::Result;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use std::{fmt::Display, sync::Arc};

/// An entry of the list of faults, or of the list of operations.
pub(crate) struct Kind {
    /// The name in `--only`, in the journal and in the reports.
    pub(crate) name: &'static str,
    /// Runs one activity, which is never cancelled. A fault undoes itself before it returns. An
    /// error is a finding.
    pub(crate) run: fn(&mut Activity) -> BoxFuture<'_, Result<Outcome>>,
}

impl Kind {
    pub(crate) const fn new(
        name: &'static str,
        run: fn(&mut Activity) -> BoxFuture<'_, Result<Outcome>>,
    ) -> Self {
        Self { name, run }
    }
}

/// How an activity has ended without a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Completed,
    /// It was not possible now, or a fault has defeated it in a permitted way.
    Abandoned,
}

impl Outcome {
    pub(crate) fn completed_if(is_completed: bool) -> Self {
        if is_completed {
            Self::Completed
        } else {
            Self::Abandoned
        }
    }
}

/// What one fault or operation works with.
pub(crate) struct Activity {
    pub(crate) world: Arc<World>,
    pub(crate) tenants: Arc<[Arc<Tenant>]>,
    /// The cluster to act on, which the scheduler has chosen for its other activities.
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) random: StdRng,
    pub(crate) class: Class,
    pub(crate) kind: &'static Kind,
    /// Its span in the journal, which ends when the activity returns.
    pub(crate) span: Option<usize>,
}

impl Activity {
    /// Records that the activity takes effect now. Waiting for a lock is no overlap.
    pub(crate) fn begin(&mut self, detail: impl Display) {
        self.begin_span(Some(self.cluster.index), detail);
    }

    /// Like [`Self::begin`], for an activity that affects both clusters.
    pub(crate) fn begin_in_both(&mut self, detail: impl Display) {
        self.begin_span(None, detail);
    }

    fn begin_span(&mut self, cluster: Option<usize>, detail: impl Display) {
        let begin = || {
            self.world
                .journal
                .begin(self.class, self.kind.name, cluster, detail)
        };
        self.span.get_or_insert_with(begin);
    }
}
