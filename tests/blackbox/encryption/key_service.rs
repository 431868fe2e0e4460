//! What the tests of Vault and of KMS plugins share.

use crate::data::{ctl_of, run};
use holdfast_harness::{
    Log, outcome,
    security::{Site, TlsServer},
};
use rustix::process::Signal;
use std::{
    thread,
    time::{Duration, Instant},
};

/// Covers the member's longest pause between two attempts.
const LOG_TIMEOUT: Duration = Duration::from_secs(60);

/// A member, and the tenants whose data it must keep.
pub(super) struct Member<'a> {
    site: &'a Site,
    pub(super) tls_server: TlsServer<'a>,
    tenants: Vec<&'static str>,
}

impl<'a> Member<'a> {
    pub(super) fn start(site: &'a Site, flags: &[&str]) -> Self {
        let mut member = Self {
            site,
            tls_server: site.strict(flags),
            tenants: Vec::new(),
        };
        member.add_tenant("first");
        member
    }

    /// Runs `holdfastctl` as the platform's administrator.
    pub(super) fn ctl(&self, arguments: &str) -> Result<String, String> {
        outcome(&mut ctl_of(
            self.site,
            &self.tls_server,
            "default",
            arguments,
        ))
    }

    pub(super) fn add_tenant(&mut self, name: &'static str) {
        self.ctl(&format!("tenant create {name} --out={name}"))
            .unwrap();
        run(
            self.site,
            &self.tls_server,
            name,
            &format!("put owner {name}"),
        );
        self.tenants.push(name);
    }

    pub(super) fn rotate_to(&self, key: &str) {
        self.ctl("encryption rotate").unwrap();
        assert_has(&self.ctl("encryption status -w json").unwrap(), key);
    }

    /// Makes the member probe its root key now instead of within a minute, and waits for a text
    /// in its log.
    pub(super) fn probe_until(&self, text: &str) {
        self.tls_server.server.signal(Signal::HUP);
        wait_for(self.tls_server.server.log(), 0, text);
    }

    pub(super) fn status_has(&self, text: &str) -> bool {
        let output = ctl_of(self.site, &self.tls_server, "default", "status -w json").output();
        String::from_utf8_lossy(&output.unwrap().stdout).contains(text)
    }

    /// Restarts the member while `repair` runs, and checks all tenants. The argument of `repair`
    /// waits for a text in the log of this start.
    pub(super) fn restart_during<T>(&mut self, repair: impl FnOnce(&dyn Fn(&str)) -> T) -> T {
        let server = &mut self.tls_server.server;
        server.kill();
        let (log, mark) = (server.log().clone(), server.log().len());
        let repaired = thread::scope(|scope| {
            scope.spawn(|| server.restart());
            repair(&|text: &str| wait_for(&log, mark, text))
        });
        for name in &self.tenants {
            assert_has(&run(self.site, &self.tls_server, name, "get owner"), name);
        }
        repaired
    }

    /// Asserts that a restart fails, and that the log names the `needed` root key and the `reason`.
    pub(super) fn fails_to_restart(&mut self, needed: &str, reason: &str) {
        self.tls_server.server.kill();
        let exit = self.tls_server.server.try_restart().unwrap_err();
        let is_explained = exit.logged(&format!("{needed} is needed")) && exit.logged(reason);
        assert!(exit.code() == Some(78) && is_explained, "{exit:#?}");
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
pub(super) fn assert_has(output: &str, text: &str) {
    assert!(output.contains(text), "{output}");
}
