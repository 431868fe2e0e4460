//! The programs that tests need, and their installation.

use crate::{
    Result,
    process::{command, run, succeeds, tools_dir},
};
use std::{fs, os::unix::fs::PermissionsExt};

/// A program or a library.
pub(crate) struct Tool {
    /// A line of `sh` that succeeds if the tool is there, however it was installed.
    check: &'static str,
    source: Source,
}

enum Source {
    /// Names of packages.
    Debian(&'static str),
    /// Names of packages, and a command that builds the tool if there is no micromamba.
    CondaForge(&'static str, Option<&'static str>),
    /// `cargo install`, `go install` or `npm install`, with arguments.
    Build(&'static str),
    /// A file of requirements for pip, which go into the virtual environment `target/tools/python`.
    PyPi(&'static str),
}

const fn debian(packages: &'static str, check: &'static str) -> Tool {
    let source = Source::Debian(packages);
    Tool { check, source }
}

pub(crate) const NEXTEST: Tool = Tool {
    check: "hash cargo-nextest",
    source: Source::CondaForge(
        "cargo-nextest=0.9.132",
        Some("cargo install --locked cargo-nextest@0.9.132"),
    ),
};
pub(crate) const DENY: Tool = Tool {
    check: "hash cargo-deny",
    source: Source::CondaForge(
        "cargo-deny=0.19.0",
        Some("cargo install --locked cargo-deny@0.19.0"),
    ),
};
pub(crate) const MDBOOK: Tool = Tool {
    check: "hash mdbook",
    source: Source::CondaForge("mdbook=0.5.2", Some("cargo install --locked mdbook@0.5.2")),
};
pub(crate) const LYCHEE: Tool = Tool {
    check: "hash lychee",
    source: Source::CondaForge(
        "lychee=0.23.0",
        Some("cargo install --locked lychee@0.23.0"),
    ),
};
/// For `.ci/lint`. Other versions report other findings, so linters that are installed elsewhere on
/// the machine are ignored.
pub(crate) const LINTERS: Tool = Tool {
    check: "cd target/tools/conda/bin && ls actionlint docker-compose shellcheck",
    source: Source::CondaForge(
        "actionlint=1.7.12 docker-compose=5.5.1 shellcheck=0.11.0",
        None,
    ),
};
pub(crate) const MINIO: Tool = Tool {
    check: "hash minio",
    source: Source::CondaForge(
        "minio-server",
        Some("go install github.com/minio/minio@v0.0.0-20260212201848-7aac2a2c5b7c"),
    ),
};
/// Needs [`NPM`].
const AZURITE: Tool = Tool {
    check: "hash azurite-blob",
    source: Source::Build("npm install --global --ignore-scripts --no-audit azurite@3.38.0"),
};
const GRPCURL: Tool = Tool {
    check: "hash grpcurl",
    source: Source::CondaForge(
        "grpcurl=1.9.3",
        Some("go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3"),
    ),
};
pub(crate) const KUBERNETES: Tool = Tool {
    check: "hash helm kubectl kubeadm kube-apiserver kube-controller-manager kube-scheduler",
    source: Source::CondaForge(
        "kubernetes-helm kubernetes-client=1.34 kubernetes-node=1.34 kubernetes-server=1.34",
        None,
    ),
};
/// What a node with real pods needs besides [`KUBERNETES`].
pub(crate) const KUBERNETES_NODE: &[Tool] = &[
    debian("busybox-static", "hash busybox"),
    debian("nftables procps", "hash nft sysctl"),
    debian(
        "containerd containernetworking-plugins runc",
        "hash containerd ctr runc && ls /usr/lib/cni/bridge",
    ),
    Tool {
        check: "hash coredns",
        source: Source::CondaForge("coredns=1.8", None),
    },
];
pub(crate) const VAULT: Tool = Tool {
    check: "hash vault",
    source: Source::CondaForge("vault=2.0", None),
};
pub(crate) const BBOLT: Tool = Tool {
    check: "hash bbolt",
    source: Source::Build("go install go.etcd.io/bbolt/cmd/bbolt@v1.4.3"),
};
/// Needed even if `ETCD_BIN` names another etcd, because Debian's etcd still has the v2 API.
pub(crate) const ETCD: Tool = debian("etcd-server etcd-client", "hash etcd etcdctl");
/// From version 1.21, Go fetches the toolchain that a module asks for. Debian 12 has 1.19.
pub(crate) const GO: Tool = Tool {
    check: "go env GOTOOLCHAIN | grep .",
    source: Source::CondaForge("go-nocgo=1.26", None),
};
pub(crate) const CHROMIUM: Tool = debian("chromium", "hash chromium");
pub(crate) const JAVA: Tool = Tool {
    check: "javac --release 25 --version && hash mvn",
    source: Source::CondaForge("openjdk=25 maven", None),
};
pub(crate) const NPM: Tool = Tool {
    check: "hash npm && node -e 'process.exit(+(parseInt(process.versions.node) < 26))'",
    source: Source::CondaForge("nodejs=26", None),
};
pub(crate) const PYTHON: Tool = Tool {
    check: "python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))'",
    source: Source::CondaForge("python=3.15", None),
};
/// Needs [`PYTHON`]. Without an index, pip succeeds only if the pinned versions are installed.
const PYTHON_EXAMPLE: Tool = Tool {
    check: "target/tools/python/bin/python -m pip install --no-index \
            -r docs/examples/python/requirements.txt",
    source: Source::PyPi("docs/examples/python/requirements.txt"),
};
pub(crate) const PROMETHEUS: Tool = debian(
    "prometheus python3-yaml",
    "hash prometheus promtool && /usr/bin/python3 -c 'import yaml'",
);
pub(crate) const PROXIES: Tool = debian(
    "haproxy nginx libnginx-mod-stream",
    "hash haproxy nginx && ls /usr/lib*/nginx/modules/ngx_stream_module.so",
);
pub(crate) const PATRONI: Tool = debian(
    "patroni postgresql python3-etcd python3-idna",
    "hash patroni && ls /usr/lib/postgresql/*/bin/postgres && \
     /usr/bin/python3 -c 'import etcd, idna'",
);
pub(crate) const PACKAGING: Tool = debian(
    "binutils ca-certificates dnsmasq-base python3 runc skopeo systemd umoci xz-utils",
    "hash readelf update-ca-certificates dnsmasq python3 runc skopeo systemd-analyze umoci xz",
);
pub(crate) const DEBIAN_ROOT: Tool = debian("mmdebstrap procps", "hash mmdebstrap pgrep");
/// What the drills and the pages of the documentation use.
pub(crate) const SCRIPTING: Tool = debian(
    "curl etcd-client iproute2 jq openssl",
    "hash curl etcdctl ip jq openssl",
);

/// What the tests of tier 2 and `deploy/prometheus/check` need.
pub(crate) const TIER_2: &[Tool] = &[
    AZURITE,
    CHROMIUM,
    ETCD,
    GO,
    GRPCURL,
    MINIO,
    NPM,
    PROMETHEUS,
    PYTHON,
    PYTHON_EXAMPLE,
    SCRIPTING,
    VAULT,
    debian("e2fsprogs", "hash mkfs.ext4"),
    debian("faketime", "hash faketime"),
    debian("fish zsh", "hash fish zsh"),
    debian("python3-etcd", "/usr/bin/python3 -c 'import etcd'"),
];

/// Installs those of `tools` that are missing.
pub(crate) fn install<'a>(tools: impl IntoIterator<Item = &'a Tool>) -> Result {
    let missing: Vec<_> = tools
        .into_iter()
        .filter(|tool| !succeeds(tool.check))
        .collect();
    let has_micromamba = succeeds("hash micromamba");
    let (mut debian, mut conda, mut builds) = (Vec::new(), Vec::new(), Vec::new());
    let mut pypi = Vec::new();
    for tool in &missing {
        match tool.source {
            Source::Debian(packages) => debian.push(packages),
            Source::PyPi(requirements) => pypi.push(requirements),
            Source::CondaForge(packages, _) if has_micromamba => conda.push(packages),
            Source::CondaForge(_, Some(line)) | Source::Build(line) => builds.push(line),
            Source::CondaForge(packages, None) => {
                return Err(format!("install micromamba, or the programs of {packages}").into());
            }
        }
    }
    if !debian.is_empty() {
        install_from_debian(&debian.join(" "))?;
    }
    if !conda.is_empty() {
        install_from_conda_forge(&conda.join(" "))?;
    }
    for requirements in pypi {
        run(&mut command("python3 -m venv target/tools/python"))?;
        run(command("target/tools/python/bin/python -m pip install -q -r").arg(requirements))?;
    }
    for line in builds {
        run(command(line)
            .env("CARGO_INSTALL_ROOT", tools_dir())
            .env("npm_config_prefix", tools_dir())
            .env("GOBIN", tools_dir().join("bin")))?;
    }
    match missing.iter().find(|tool| !succeeds(tool.check)) {
        Some(tool) => Err(format!("`{}` fails even after the installation", tool.check).into()),
        None => Ok(()),
    }
}

fn install_from_debian(packages: &str) -> Result {
    /// Keeps the packages from starting services. etcd would occupy port 2379.
    const POLICY: &str = "/usr/sbin/policy-rc.d";
    if !succeeds("hash apt-get && test $(id -u) = 0") {
        return Err(format!("install these packages, or run as root on Debian: {packages}").into());
    }
    let apt = |arguments: &str| {
        let mut apt = command("apt-get -q -y -o Acquire::Retries=3 -o Dpkg::Use-Pty=0");
        run(apt
            .args(arguments.split(' '))
            .env("DEBIAN_FRONTEND", "noninteractive"))
    };
    apt("update")?;
    let had_policy = fs::exists(POLICY)?;
    if !had_policy {
        fs::write(POLICY, "#!/bin/sh\nexit 101\n")?;
        fs::set_permissions(POLICY, fs::Permissions::from_mode(0o755))?;
    }
    let installed = apt(&format!("install --no-install-recommends {packages}"));
    if !had_policy {
        fs::remove_file(POLICY)?;
    }
    installed
}

fn install_from_conda_forge(packages: &str) -> Result {
    println!("installing {packages}");
    let prefix = tools_dir().join("conda");
    let action = if prefix.exists() { "install" } else { "create" };
    let line = format!("micromamba {action} -q -y -c conda-forge {packages} -p");
    run(command(&line).arg(prefix))
}
