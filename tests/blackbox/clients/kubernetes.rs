//! Kubernetes API servers in two tenants, connected with nothing but the files that `holdfastctl
//! tenant create --out` has written. `tests/clients/kubernetes-client` uses both of them, and
//! checks that neither notices the other, even while one compacts and while Holdfast restarts. A
//! further API server moves from a real etcd to Holdfast, and its informer notices nothing.
//!
//! The test takes minutes, because it compiles a Kubernetes API server: the one for custom
//! resources, which is a Go module that can be built on its own.
//! `KUBE_APISERVER_BIN` names a real `kube-apiserver` to use instead.

use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    AuthServer, PATIENCE, Proxy, Route, Running, Server, ServerOptions,
    access::{binding, merging, trusting},
    bad_token, denied, eventually, free_port, go_build, holdfast_only, outcome, reference_etcd,
    require_program,
    security::{Site, TlsServer, holdfastctl},
    wire::put,
};
use std::{
    env, fs,
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

/// The API server that is built here. Its module has the same version as Kubernetes.
const API_SERVER: &str = "k8s.io/apiextensions-apiserver";
/// Without optimisation and debug information, Go needs two thirds of the time.
pub(crate) const BUILD_FLAGS: [&str; 2] = ["-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"];

/// `API_SERVER` is an extension of a `kube-apiserver`, and needs credentials for one. It does not
/// use them, because its flags switch off everything that would.
const UNUSED_CREDENTIALS: &str = r#"{
    "apiVersion": "v1",
    "kind": "Config",
    "clusters": [{"name": "none", "cluster": {"server": "https://127.0.0.1:1"}}],
    "users": [{"name": "none"}],
    "contexts": [{"name": "none", "context": {"cluster": "none", "user": "none"}}],
    "current-context": "none"
}"#;

/// The programs, and the certificates of the API servers and their administrator.
struct Kubernetes {
    folder: tempfile::TempDir,
    /// The real `kube-apiserver` in `KUBE_APISERVER_BIN`, if that is set.
    complete: Option<PathBuf>,
}

impl Kubernetes {
    fn build() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let complete = env::var_os("KUBE_APISERVER_BIN").map(PathBuf::from);
        let mut arguments = [&BUILD_FLAGS[..], &["."]].concat();
        if complete.is_none() {
            arguments.push(API_SERVER);
        }
        go_build("clients/kubernetes-client", &arguments, folder.path());
        let ca = TestCa::new("Kubernetes").unwrap();
        ca.write_cert(folder.path(), "ca").unwrap();
        let administrator = TestLeaf {
            // The group that may do everything.
            organization: "system:masters".to_owned(),
            ..TestLeaf::client("administrator")
        };
        for (name, leaf) in [
            ("server", TestLeaf::server(&["127.0.0.1"])),
            ("administrator", administrator),
        ] {
            let issued = ca.issue(&leaf).unwrap();
            issued.write(folder.path(), name).unwrap();
        }
        fs::write(folder.path().join("unused.json"), UNUSED_CREDENTIALS).unwrap();
        Self { folder, complete }
    }

    /// Starts the API server of a tenant, and returns it with its URL.
    fn serve(&self, tenant: &Path, more: &[&str]) -> (Running, String) {
        let port = free_port();
        let own = match self.complete {
            Some(_) => [
                "--authorization-mode=RBAC",
                // The API server refuses to publish a loopback address.
                "--endpoint-reconciler-type=none",
                "--service-account-issuer=https://kubernetes.default.svc",
                "--service-account-key-file=server.crt",
                "--service-account-signing-key-file=server.key",
                "--service-cluster-ip-range=10.0.0.0/24",
            ],
            None => [
                "--authentication-kubeconfig=unused.json",
                "--authentication-skip-lookup",
                "--authorization-kubeconfig=unused.json",
                "--kubeconfig=unused.json",
                "--enable-priority-and-fairness=false",
                "--disable-admission-plugins=NamespaceLifecycle,MutatingAdmissionWebhook,\
                 ValidatingAdmissionWebhook,ValidatingAdmissionPolicy,MutatingAdmissionPolicy",
            ],
        };
        let built = self.folder.path().join("apiextensions-apiserver");
        let flags = fs::read_to_string(tenant.join("kube-apiserver.flags")).unwrap();
        let mut command = Command::new(self.complete.as_ref().unwrap_or(&built));
        command
            .current_dir(self.folder.path())
            .args(flags.lines())
            .args(own)
            .args(["--bind-address=127.0.0.1", "--client-ca-file=ca.crt"])
            .args(["--tls-cert-file=server.crt"])
            .args(["--tls-private-key-file=server.key"])
            .arg(format!("--secure-port={port}"))
            .args(more);
        let url = format!("https://127.0.0.1:{port}");
        (Running::start(&mut command), url)
    }

    /// Starts the client, which expects a directory and a URL for each tenant.
    fn client(&self, tenants: &[(&Path, &str)]) -> Running {
        let mut command = Command::new(self.folder.path().join("kubernetes-client"));
        command
            .current_dir(self.folder.path())
            .args(["-cacert=ca.crt", "-cert=administrator.crt"])
            .arg("-key=administrator.key");
        for (dir, url) in tenants {
            command.arg(dir).arg(url);
        }
        Running::start(&mut command)
    }
}

fn succeed(command: &mut Command) -> String {
    outcome(command).unwrap()
}

/// Creates a tenant as the platform's administrator, and returns the directory of its files.
fn create_tenant(site: &Site, server: &TlsServer<'_>, name: &str) -> PathBuf {
    site.client("root").write(&site.path(""), "root").unwrap();
    let dir = site.path(name);
    succeed(
        Command::new(holdfastctl())
            .env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{}", server.port))
            .env("ETCDCTL_CACERT", site.path("ca.crt"))
            .env("ETCDCTL_CERT", site.path("root.crt"))
            .env("ETCDCTL_KEY", site.path("root.key"))
            .args(["tenant", "create", name, "--out"])
            .arg(&dir),
    );
    dir
}

/// Debian's etcdctl, with the variables of `etcdctl.env`, sees the tenant's own keys only.
fn check_etcdctl(tenants: [&Path; 2]) {
    let etcdctl = |dir: &Path, arguments: &str| {
        let script = format!(". '{}/etcdctl.env' && etcdctl {arguments}", dir.display());
        succeed(Command::new("sh").args(["-c", &script]))
    };
    for dir in tenants {
        etcdctl(dir, &format!("put greeting 'from {}'", dir.display()));
    }
    for dir in tenants {
        let greeting = format!("greeting\nfrom {}\n", dir.display());
        assert_eq!(etcdctl(dir, "get greeting"), greeting);
        let all = etcdctl(dir, "get '' --prefix");
        let owner = |dir: &Path| format!("\"owner\":{:?}", dir.file_name().unwrap());
        for other in tenants {
            assert_eq!(all.contains(&owner(other)), other == dir, "{dir:?}");
        }
    }
}

#[test]
#[ignore = "long suite kubernetes"]
fn kubernetes_api_servers_in_two_tenants_do_not_notice_each_other() {
    holdfast_only!();
    let kubernetes = Kubernetes::build();
    let site = Site::new();
    let mut server = site.strict(&[]);
    let acme = create_tenant(&site, &server, "acme");
    let umbrella = create_tenant(&site, &server, "umbrella");
    let (_first, acme_url) = kubernetes.serve(&acme, &["--etcd-compaction-interval=2s"]);
    // With the default, an API server compacts for the first time after 10 minutes.
    let (_second, umbrella_url) = kubernetes.serve(&umbrella, &[]);
    let mut client = kubernetes.client(&[(&acme, &acme_url), (&umbrella, &umbrella_url)]);

    client.wait_for_line("the store may restart");
    require_program("etcdctl");
    check_etcdctl([&acme, &umbrella]);
    server.server.kill();
    server.server.restart();
    resume(&mut client);
    client.wait_for_line("passed");
}

/// Lets the client continue, which waits for a line of input between its phases.
fn resume(client: &mut Running) {
    client
        .process
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"\n")
        .unwrap();
}

#[test]
#[ignore = "long suite kubernetes"]
fn an_api_server_moves_from_etcd_without_a_relist() {
    holdfast_only!();
    let etcd = reference_etcd();
    let kubernetes = Kubernetes::build();
    let mut source = Server::start_with(ServerOptions::etcd().binary(etcd));
    let target = Server::etcd();
    // Like a Service or a load balancer, whose address the API server keeps.
    let store = Proxy::start(Route::To(source.port()));
    let folder = target.folder();
    let flags = format!("--etcd-servers=http://127.0.0.1:{}", store.port);
    fs::write(folder.join("kube-apiserver.flags"), flags).unwrap();
    let (api_server, url) = kubernetes.serve(folder, &[]);
    let mut client = kubernetes.client(&[(folder, &url)]);
    let migrate = |arguments: &[&str]| {
        let mut command = Command::new(holdfastctl());
        command
            .current_dir(folder)
            .args(["--endpoints", &target.endpoint(), "migrate"])
            .args(arguments);
        command
    };

    client.wait_for_line("the migration may start");
    let running = Running::start(&mut migrate(&["start", "--from", &source.endpoint()]));
    resume(&mut client);
    running.wait_for_line("Following the source");
    client.wait_for_line("the store may move");
    resume(&mut client);
    store.set(Route::To(target.port()));
    succeed(&mut migrate(&["finish", "--observe=0s"]));
    source.kill();
    client.wait_for_line("passed");
    for text in [
        "will reinitialize",
        "reinitializing",
        "too old resource version",
        "Too large resource version",
    ] {
        assert!(!api_server.errors.contains(text), "{text}");
    }
}

/// Starts a real `kube-apiserver` that issues tokens under its own URL, and returns it with the URL.
fn serve_tokens(site: &Site, store: &Server) -> (Running, String) {
    let port = free_port();
    let url = format!("https://127.0.0.1:{port}");
    let flags = format!(
        "--etcd-servers={} --authorization-mode=RBAC --endpoint-reconciler-type=none \
         --service-account-issuer={url} --service-account-jwks-uri={url}/openid/v1/jwks \
         --service-account-key-file=server.crt --service-account-signing-key-file=server.key \
         --service-cluster-ip-range=10.0.0.0/24 --bind-address=127.0.0.1 --secure-port={port} \
         --client-ca-file=ca.crt --tls-cert-file=server.crt --tls-private-key-file=server.key",
        store.endpoint()
    );
    let mut command = Command::new(require_program("kube-apiserver"));
    command.current_dir(site.path("")).args(flags.split(' '));
    (Running::start(&mut command), url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long suite kubernetes"]
async fn the_token_of_a_service_account_has_the_roles_of_its_binding() {
    holdfast_only!();
    let (site, store) = (Site::new(), Server::start());
    let (_api_server, url) = serve_tokens(&site, &store);
    let administrator = site.issue(&TestLeaf {
        organization: "system:masters".to_owned(),
        ..TestLeaf::client("administrator")
    });
    administrator.write(&site.path(""), "admin").unwrap();
    let kubectl = |arguments: &str| {
        let mut command = Command::new(require_program("kubectl"));
        command
            .env_clear()
            .env("HOME", site.path(""))
            .current_dir(site.path(""))
            .args(["--server", &url, "--certificate-authority=ca.crt"])
            .args(["--client-certificate=admin.crt", "--client-key=admin.key"]);
        outcome(command.args(arguments.split(' ')))
    };
    for arguments in [
        "get --raw=/readyz",
        "create serviceaccount app",
        // Members fetch the keys without credentials.
        "create clusterrolebinding discovery --group=system:unauthenticated \
         --clusterrole=system:service-account-issuer-discovery",
        "get --raw=/openid/v1/jwks --as=system:anonymous",
    ] {
        eventually(6 * PATIENCE, arguments, async || kubectl(arguments).ok()).await;
    }
    let options = ServerOptions::new()
        .flag(format!("--oidc-allowed-origins={url}"))
        .flag(format!("--oidc-ca-file={}", site.path("ca.crt").display()));
    let auth_server = AuthServer::start_with(options).await;
    let mut spec = trusting("kubernetes", &url);
    spec.issuers[0].subjects = vec![binding("system:serviceaccount:default:app", "app")];
    auth_server.root.access_apply(merging(spec)).await.unwrap();
    let client = |arguments: &str| {
        auth_server
            .root
            .with_token(kubectl(arguments).unwrap().trim())
    };
    let app = client("create token app --audience=holdfast");
    app.put(put("a", "1")).await.unwrap();
    denied(app.put(put("b", "1")).await);
    // By default, the audience is the API server.
    bad_token(client("create token app").put(put("a", "2")).await);
}
