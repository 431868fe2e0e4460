//! What the tests of Vault and of KMS plugins share.

use crate::data::{ctl_of, run};
use holdfast_tests::{
    Log, outcome,
    security::{Secured, Site},
};
use std::{
    thread,
    time::{Duration, Instant},
};

/// Covers the member's longest pause between two attempts.
const LOG_TIMEOUT: Duration = Duration::from_secs(60);

/// A member, and the tenants whose data it must keep.
pub(super) struct Member<'a> {
    site: &'a Site,
    pub(super) secured: Secured<'a>,
    tenants: Vec<&'static str>,
}

impl<'a> Member<'a> {
    pub(super) fn start(site: &'a Site, flags: &[&str]) -> Self {
        let mut member = Self {
            site,
            secured: site.strict(flags),
            tenants: Vec::new(),
        };
        member.add_tenant("first");
        member
    }

    /// Runs `holdfastctl` as the platform's administrator.
    pub(super) fn ctl(&self, arguments: &str) -> Result<String, String> {
        outcome(&mut ctl_of(self.site, &self.secured, "default", arguments))
    }

    pub(super) fn add_tenant(&mut self, name: &'static str) {
        self.ctl(&format!("tenant create {name} --out={name}"))
            .unwrap();
        run(self.site, &self.secured, name, &format!("put owner {name}"));
        self.tenants.push(name);
    }

    pub(super) fn rotate_to(&self, key: &str) {
        self.ctl("encryption rotate").unwrap();
        assert_has(&self.ctl("encryption status -w json").unwrap(), key);
    }

    /// Restarts the member while `repair` runs, and checks all tenants. The argument of `repair`
    /// waits for a text in the log of this start.
    pub(super) fn restart_during<T>(&mut self, repair: impl FnOnce(&dyn Fn(&str)) -> T) -> T {
        let server = &mut self.secured.server;
        server.kill();
        let (log, mark) = (server.log().clone(), server.log().len());
        let repaired = thread::scope(|scope| {
            scope.spawn(|| server.restart());
            repair(&|text: &str| wait_for(&log, mark, text))
        });
        for name in &self.tenants {
            assert_has(&run(self.site, &self.secured, name, "get owner"), name);
        }
        repaired
    }

    pub(super) fn fails_to_restart(&mut self, needed: &str, reason: &str) {
        self.secured.server.kill();
        let exit = self.secured.server.try_restart().unwrap_err();
        let is_explained = exit.says(&format!("{needed} is needed")) && exit.says(reason);
        assert!(exit.failed() && is_explained, "{exit:#?}");
    }
}

fn wait_for(log: &Log, mark: usize, text: &str) {
    // `wait_after` returns at once until the process has been started.
    wait_until(text, || log.wait_after(mark, text, LOG_TIMEOUT).is_some());
}

pub(super) fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + LOG_TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub(super) fn assert_has(said: &str, text: &str) {
    assert!(said.contains(text), "{said}");
}
