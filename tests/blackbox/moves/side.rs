//! The source or target of a move: a cluster with a fleet listener, on which it receives tenants.

use super::gate::{Gate, Rule, phase_at, record};
use crate::data::ctl;
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    PATIENCE, Raw, Running,
    cluster::{Cluster, ClusterOptions, Tenant},
    eventually, free_port, outcome,
    wire::{get, put},
};
use holdfast_proto::admin::MovePhase;
use std::{fs, future::ready, path::PathBuf, process::Command, time::Instant};
use tempfile::TempDir;

pub(crate) struct Side {
    /// The box keeps the futures of the tests small.
    pub(crate) cluster: Box<Cluster>,
    /// The proxies through which other clusters reach this cluster's fleet ports.
    pub(crate) gate: Gate,
    /// Further flags of each move to this cluster, after a space.
    pub(crate) flags: &'static str,
    folder: TempDir,
}

/// Two clusters that trust each other. Only the first has the tenant `inside`.
pub(crate) async fn pair(size: usize) -> (Side, Side) {
    pair_with(size, ClusterOptions::new(), ClusterOptions::new()).await
}

pub(crate) async fn pair_with(
    size: usize,
    source: ClusterOptions,
    target: ClusterOptions,
) -> (Side, Side) {
    let ca = TestCa::new("fleet").unwrap();
    let source = Box::pin(Side::start(size, source, &[&ca])).await;
    let target = Box::pin(Side::start(size, target, &[&ca])).await;
    target.remove_tenant().await;
    (source, target)
}

impl Side {
    /// Starts a cluster that trusts all `cas` as fleet CAs, and has a certificate of the first.
    pub(crate) async fn start(size: usize, mut options: ClusterOptions, cas: &[&TestCa]) -> Side {
        let folder = tempfile::tempdir().unwrap();
        let leaf = TestLeaf {
            client_auth: true,
            ..TestLeaf::server(&["127.0.0.1"])
        };
        cas[0]
            .issue(&leaf)
            .unwrap()
            .write(folder.path(), "fleet")
            .unwrap();
        let trusted: String = cas.iter().map(|ca| ca.cert_pem()).collect();
        fs::write(folder.path().join("ca.crt"), trusted).unwrap();
        for (flag, file) in [
            ("cert", "fleet.crt"),
            ("key", "fleet.key"),
            ("trusted-ca", "ca.crt"),
        ] {
            let file = folder.path().join(file);
            options = options.flag(format!("--fleet-{flag}-file={}", file.display()));
        }
        let ports: Vec<_> = (0..size).map(|_| free_port()).collect();
        for (index, port) in ports.iter().enumerate() {
            let url = format!("https://127.0.0.1:{port}");
            options = options.member_env(index, "HOLDFAST_LISTEN_FLEET_URL", &url);
        }
        let gate = Gate::before(ports).await;
        Side {
            cluster: Box::new(Cluster::start(size, options)),
            gate,
            flags: "",
            folder,
        }
    }

    pub(crate) fn admin(&self) -> Raw {
        self.cluster.admin(self.cluster.running()[0])
    }

    /// A new connection of the root of `inside`.
    pub(crate) fn root(&self) -> Raw {
        self.cluster.raw(self.cluster.running()[0])
    }

    /// `holdfastctl` as a tenant's root.
    pub(crate) fn ctl(&self, tenant: Tenant, arguments: &str) -> Command {
        let running = self.cluster.running().into_iter();
        let endpoints: Vec<_> = running
            .map(|at| self.cluster.member(at).endpoint())
            .collect();
        let mut command = ctl(self.folder.path(), arguments);
        command.arg(format!("--endpoints={}", endpoints.join(",")));
        command.args(self.cluster.certificates().client_flags(tenant, "root"));
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, tenant: Tenant, arguments: &str) -> String {
        outcome(&mut self.ctl(tenant, arguments)).unwrap()
    }

    /// The flag for a move to this cluster.
    pub(crate) fn to(&self) -> String {
        format!("--to={}{}", self.gate.urls.join(","), self.flags)
    }

    /// `restore site` into this cluster, with a fleet certificate.
    #[cfg(feature = "all")]
    pub(crate) fn restore_site(&self, flags: &str) -> Command {
        self.restore_site_as("--cert=fleet.crt --key=fleet.key", flags)
    }

    #[cfg(feature = "all")]
    pub(crate) fn restore_site_as(&self, credentials: &str, flags: &str) -> Command {
        let access = format!("--endpoints={} --cacert=ca.crt", self.gate.urls.join(","));
        let arguments = format!("restore site {access} {credentials} {flags}");
        ctl(self.folder.path(), &arguments)
    }

    /// Starts `tenant move inside` with these flags.
    pub(crate) fn order(&self, flags: &str) -> Running {
        self.order_for("inside", flags)
    }

    pub(crate) fn order_for(&self, name: &str, flags: &str) -> Running {
        Running::start(&mut self.ctl(Tenant::Default, &format!("tenant move {name} {flags}")))
    }

    pub(crate) async fn move_to(&self, target: &Side) {
        succeeds(self.order(&target.to())).await;
        target.serves().await;
        self.refuses().await;
    }

    /// Starts a move that keeps the copy on `target` current, but waits before the fence.
    pub(crate) async fn hold_for(&self, target: &Side) {
        succeeds(self.order(&format!("{} --hold", target.to()))).await;
    }

    /// Starts a move, and cuts the link in `phase`. In RECEIVED the target has opened, but the
    /// source does not know it. Returns a command that waits for the end of the move.
    pub(crate) async fn stall(&self, target: &Side, phase: MovePhase) -> Running {
        let rule = match phase {
            MovePhase::Following => {
                self.hold_for(target).await;
                target.gate.set(Rule::Closed).await;
                let command = self.order("--finish");
                command.errors.wait_after(0, "following", PATIENCE).unwrap();
                return command;
            }
            MovePhase::Receiving | MovePhase::Received => {
                Rule::CloseIn(phase, Box::new(target.admin()))
            }
            _ => Rule::CloseIn(phase, Box::new(self.admin())),
        };
        target.gate.set(rule).await;
        let command = self.order(&target.to());
        target.gate.wait_closed().await;
        command
    }

    pub(crate) async fn reaches(&self, phase: MovePhase) {
        let admin = self.admin();
        let reached = async || (phase_at(&admin).await == phase).then_some(());
        eventually(3 * PATIENCE, phase.as_str_name(), reached).await;
    }

    pub(crate) async fn serves(&self) {
        Box::pin(self.cluster.wait_healthy()).await;
    }

    /// Asserts that every running member refuses writes and reads of `inside`.
    pub(crate) async fn refuses(&self) {
        for index in self.cluster.running() {
            let root = self.cluster.raw(index);
            // The error depends on the phase, and may be a closed connection. A timeout is no
            // refusal: the write could still be applied.
            let started_at = Instant::now();
            root.put(put("refused", "x")).await.unwrap_err();
            root.range(get("refused")).await.unwrap_err();
            assert!(started_at.elapsed() < PATIENCE, "a call has timed out");
        }
    }

    pub(crate) async fn remove_tenant(&self) {
        self.run(Tenant::Default, "tenant delete inside --force --grace=0s");
        let admin = self.admin();
        let is_gone = async || record(&admin).await.is_none().then_some(());
        eventually(PATIENCE, "the tenant is removed", is_gone).await;
    }

    /// Deletes a tenant without a grace period, and waits until it is gone.
    #[cfg(feature = "all")]
    pub(crate) async fn erase(&self, name: &str) {
        self.run(
            Tenant::Default,
            &format!("tenant delete {name} --force --grace=0s"),
        );
        let is_gone = || !self.run(Tenant::Default, "tenant list").contains(name);
        let removed = || ready(is_gone().then_some(()));
        eventually(PATIENCE, "the tenant is removed", removed).await;
    }

    /// A file in the working directory of [`Self::ctl`].
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Kills the only member, and starts it with the result of a restore. Returns its output.
    pub(crate) fn restore(&mut self, arguments: &str) -> String {
        self.restore_by(ctl(self.folder.path(), arguments))
    }

    /// Like [`Self::restore`], but keeps revisions and history.
    #[cfg(feature = "all")]
    pub(crate) fn restore_with_history(&mut self, arguments: &str) {
        let mut command = ctl(self.folder.path(), arguments);
        crate::data::with_history(&mut command);
        self.restore_by(command);
    }

    fn restore_by(&mut self, mut command: Command) -> String {
        if !self.cluster.running().is_empty() {
            self.cluster.kill(0);
        }
        self.cluster.wipe(0);
        let member = self.cluster.member(0);
        let (name, url) = (member.name(), member.peer_url());
        command
            .arg(format!("--name={name}"))
            .arg(format!("--initial-cluster={name}={url}"))
            .arg(format!("--initial-advertise-peer-urls={url}"))
            .arg(format!("--data-dir={}", member.data_dir().display()))
            .args(self.cluster.encryption_key());
        let output = outcome(&mut command).unwrap();
        self.cluster.restart(0);
        output
    }

    /// Kills and restarts the only member.
    pub(crate) fn crash(&mut self) {
        self.cluster.kill(0);
        self.cluster.restart(0);
    }
}

async fn is_successful(command: &mut Running) -> bool {
    let ended = || ready(command.process.try_wait().unwrap());
    let status = eventually(6 * PATIENCE, "the command ends", ended).await;
    command.errors.wait_closed(PATIENCE);
    status.success()
}

pub(crate) async fn succeeds(mut command: Running) {
    assert!(is_successful(&mut command).await, "the command failed");
}

pub(crate) async fn fails_with(mut command: Running, text: &str) {
    assert!(!is_successful(&mut command).await, "the command succeeded");
    let output = command.errors.lines().join(" ");
    assert!(output.contains(text), "no {text:?} in {output}");
}
