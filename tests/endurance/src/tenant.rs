//! What clients and operations share about a tenant.

use crate::journal::Journal;
use anyhow::Result;
use holdfast_harness::checker::Checker;
use holdfast_proto::mvccpb::KeyValue;
use parking_lot::Mutex;
use std::{fmt::Display, mem, path::PathBuf, sync::Arc, time::Instant};

/// How a tenant is reached. Clients read it whenever they connect.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) name: String,
    pub(crate) cluster: usize,
    /// Whether its address also leads to the other cluster, as during a move.
    pub(crate) both_clusters: bool,
    /// As `tenant create --out` writes it. Clients get their certificates from the CA in there.
    pub(crate) directory: PathBuf,
}

pub(crate) struct Tenant {
    /// Its rank by size and traffic. The largest tenant has 0.
    pub(crate) index: usize,
    pub(crate) uid: String,
    /// Has each call and watch response of its clients, in the tenant's first directory.
    pub(crate) log: Journal,
    access: Mutex<Access>,
    checker: Mutex<Checker>,
    journal: Arc<Journal>,
}

impl Tenant {
    pub(crate) fn new(
        index: usize,
        uid: String,
        access: Access,
        checker: Checker,
        journal: Arc<Journal>,
    ) -> Result<Self> {
        Ok(Self {
            index,
            uid,
            log: Journal::create(&access.directory)?,
            access: Mutex::new(access),
            checker: Mutex::new(checker),
            journal,
        })
    }

    pub(crate) fn access(&self) -> Access {
        self.access.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Access)) {
        change(&mut self.access.lock());
    }

    /// Uses its checker, and reports the violations that result.
    pub(crate) fn check<T>(&self, action: impl FnOnce(&mut Checker) -> T) -> T {
        let mut checker = self.checker.lock();
        let result = action(&mut checker);
        for (check, error) in mem::take(&mut checker.violations) {
            self.finding(check, error);
        }
        result
    }

    pub(crate) fn finding(&self, check: &'static str, text: impl Display) {
        self.log.detail(format_args!("FINDING {check}: {text:#}"));
        self.journal
            .finding(check, format_args!("tenant t{}: {text:#}", self.index));
    }

    /// The newest revision whose contents the checker knows.
    pub(crate) fn checked_revision(&self) -> i64 {
        self.checker.lock().revision()
    }

    /// That revision with all its keys.
    pub(crate) fn contents(&self) -> (i64, Vec<KeyValue>) {
        self.check(|checker| (checker.revision(), checker.range(b"\0", b"\0")))
    }

    /// Announces a rollback or a restore, which may lose writes and leases.
    pub(crate) fn begin_rewind(&self) {
        self.log.detail("begin rewind");
        self.check(Checker::begin_rewind);
    }

    /// Says that it has the keys of the revision `target` again, and no other attempt can commit.
    pub(crate) fn end_rewind(&self, target: i64) {
        self.log.detail(format_args!("end rewind to {target}"));
        self.check(|checker| checker.end_rewind(target, Instant::now()));
    }
}
