//! The pods of members, and what Jobs that read a cluster's backup share with them.

use super::names::{self, FOUNDER_ANNOTATION};
use super::{record::BootstrapRecord, spread};
use crate::api::cluster::{HoldfastCluster, HoldfastClusterSpec};
use crate::api::tenant::CONNECTION_LIMIT_FACTOR;
use crate::archive::{jobs, task::Task};
use crate::error::{Error, Result};
use crate::objects::{CLIENT_PORT, FLEET_PORT, METRICS_PORT, PEER_PORT, labels, member_host};
use crate::settings::Settings;
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Connections beyond the tenants' reservations: administrators, and clients that reconnect.
const SPARE_CONNECTIONS: u64 = 1000;
/// The time from SIGTERM to SIGKILL. It is Kubernetes' default for a pod without a preStop hook.
const STOP_TIMEOUT_SECONDS: i64 = 30;
/// The beginnings of flags that `settings` must not have, besides those that the operator passes.
const RESERVED_FLAGS: [&str; 10] = [
    "auto-tls",
    "backup-url",
    "config-file",
    "discovery",
    "force-new-cluster",
    "initial-cluster",
    "peer-auto-tls",
    "port",
    "profile",
    "wal-dir",
];

/// What a container needs to read a cluster's backup with `holdfastctl backup`.
pub(crate) struct BackupAccess {
    /// The fields of a pod's spec without `containers`, including `volumes`.
    pub(crate) pod: Value,
    /// The fields of a container without `name` and `command`. It can write to /tmp.
    pub(crate) container: Value,
    /// The backup's URL and keys.
    pub(crate) flags: Vec<String>,
}

/// `None` if the cluster has no backup.
pub(crate) fn backup_access(
    cluster: &HoldfastCluster,
    settings: &Settings,
) -> Option<BackupAccess> {
    cluster.spec.backup.as_ref()?;
    let mut flags = backup_flags(&cluster.spec);
    flags.extend(setting(&cluster.spec, "backup-key"));
    let key = key_source(&names::backup_key(cluster), "backup.key");
    let mut pod = base_pod(cluster, settings, &[key]);
    let mut container = base_container(&cluster.spec, settings);
    use_operator_image(cluster, settings, &mut pod, &mut container);
    Some(BackupAccess {
        pod,
        container,
        flags,
    })
}

/// The members may run another release, which has other commands.
fn use_operator_image(
    cluster: &HoldfastCluster,
    settings: &Settings,
    pod: &mut Value,
    container: &mut Value,
) {
    container["image"] = json!(settings.image);
    if !cluster.spec.pod.image_pull_secrets.is_empty() {
        let secrets = settings.image_pull_secrets.iter();
        append(
            &mut pod["imagePullSecrets"],
            secrets.map(|name| json!({"name": name})),
        );
    }
}

/// The template of a Job that executes `task` with the members' access to the archive.
pub(super) fn archive_template(
    cluster: &HoldfastCluster,
    settings: &Settings,
    task: &Task,
) -> Result<Value> {
    let (spec, options) = (&cluster.spec, &cluster.spec.pod);
    let keys = match task {
        Task::List { .. } => Vec::new(),
        _ => vec![key_source(&names::backup_key(cluster), "backup.key")],
    };
    let mut args = backup_flags(spec);
    args.extend(setting(spec, "backup-key"));
    // The kubelet would expand $(VARIABLE).
    args.push(serde_json::to_string(task)?.replace('$', "$$"));
    let mut container = base_container(spec, settings);
    container["name"] = jobs::CONTAINER.into();
    container["command"] = json!(["/usr/local/bin/holdfast-operator", "archive"]);
    container["args"] = args.into();
    container["resources"]["requests"] = json!({"cpu": "50m", "memory": "64Mi"});
    let mut pod = base_pod(cluster, settings, &keys);
    use_operator_image(cluster, settings, &mut pod, &mut container);
    pod["restartPolicy"] = "Never".into();
    // The task can be interrupted anywhere, and has no handler for SIGTERM.
    pod["terminationGracePeriodSeconds"] = 1.into();
    pod["containers"] = json!([container]);
    // Some clouds grant a pod its identity by a label or an annotation.
    let mut all_labels = options.labels.clone();
    all_labels.extend(labels(&[(names::COMPONENT_LABEL, "archive")]));
    Ok(json!({"metadata": {"labels": all_labels, "annotations": options.annotations}, "spec": pod}))
}

/// The template of the StatefulSet. Neither scaling nor a renewed certificate changes it.
pub(super) fn template(
    cluster: &HoldfastCluster,
    settings: &Settings,
    record: &BootstrapRecord,
) -> Result<Value> {
    let (name, options) = (cluster.name_any(), &cluster.spec.pod);
    // The pods of a StatefulSet cannot have different Secrets, and a mount with subPath would
    // never get renewed files. So each pod has the certificates of all members.
    let mut keys = vec![
        json!({"secret": {"name": names::certificates(&name)}}),
        key_source(&names::backup_key(cluster), "backup.key"),
    ];
    keys.extend(names::encryption_key(cluster).map(|secret| key_source(&secret, "encryption.key")));
    let mut pod = base_pod(cluster, settings, &keys);
    pod["containers"] = json!([server(cluster, settings, record)?]);
    let mut annotations = options.annotations.clone();
    annotations.insert(
        "kubectl.kubernetes.io/default-container".to_owned(),
        names::CONTAINER.to_owned(),
    );
    if record.is_founded {
        // A client that is routed to a vanished pod gets no answer, and gRPC then waits for 20 s.
        let delay = options.shutdown_delay_seconds();
        pod["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": delay}}});
        pod["terminationGracePeriodSeconds"] = (delay + STOP_TIMEOUT_SECONDS).into();
    } else {
        annotations.insert(FOUNDER_ANNOTATION.to_owned(), "true".to_owned());
        let mut restore = restore(cluster, settings, record);
        if let Some(container) = &mut restore {
            use_operator_image(cluster, settings, &mut pod, container);
        }
        pod["initContainers"] = restore.into_iter().collect();
    }
    let mut labels = options.labels.clone();
    labels.extend(names::member_labels(&name));
    let mut template =
        json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": pod});
    spread::place(&mut template, cluster, record)?;
    Ok(template)
}

fn key_source(secret: &str, key: &str) -> Value {
    json!({"secret": {"name": secret, "items": [{"key": key, "path": key}]}})
}

fn append(list: &mut Value, more: impl IntoIterator<Item = Value>) {
    if let Some(list) = list.as_array_mut() {
        list.extend(more);
    }
}

/// The fields of a pod's spec that members and Jobs share. `keys` are projected into one volume.
fn base_pod(cluster: &HoldfastCluster, settings: &Settings, keys: &[Value]) -> Value {
    let options = &cluster.spec.pod;
    let mut pod = json!({
        // A Service named holdfast would set variables that look like settings: HOLDFAST_PORT.
        "enableServiceLinks": false,
        "automountServiceAccountToken": false,
        "serviceAccountName": options.service_account_name.as_deref().unwrap_or("default"),
        "priorityClassName": options.priority_class_name.as_deref().unwrap_or_default(),
        "imagePullSecrets": options.image_pull_secrets,
        "nodeSelector": options.node_selector,
        "tolerations": options.tolerations,
        "volumes": options.volumes,
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 65532, "runAsGroup": 65532, "fsGroup": 65532,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    if let Some(own) = &options.security_context {
        pod["securityContext"] = json!(own);
    }
    // By default, each mount lets the group read all files, also the keys.
    pod["securityContext"]["fsGroupChangePolicy"] = "OnRootMismatch".into();
    if options.image_pull_secrets.is_empty() {
        let secrets = settings.image_pull_secrets.iter();
        pod["imagePullSecrets"] = secrets.map(|name| json!({"name": name})).collect();
    }
    let keys = json!({"name": "keys", "projected": {"defaultMode": 0o440, "sources": keys}});
    // `holdfastctl backup` downloads to /tmp.
    append(
        &mut pod["volumes"],
        [keys, json!({"name": "tmp", "emptyDir": {}})],
    );
    pod
}

fn base_container(spec: &HoldfastClusterSpec, settings: &Settings) -> Value {
    let credentials = spec
        .backup
        .iter()
        .flat_map(|backup| &backup.credentials_secret);
    let credentials: Value = credentials
        .map(|name| json!({"secretRef": {"name": name}}))
        .collect();
    let mut container = json!({
        "image": spec.image.as_ref().unwrap_or(&settings.image),
        "imagePullPolicy": settings.image_pull_policy,
        // The image's own directory is writable, and files there would vanish with the pod.
        "workingDir": "/",
        "env": spec.pod.env,
        "envFrom": credentials,
        "volumeMounts": spec.pod.volume_mounts,
        "resources": {"requests": {"cpu": "250m", "memory": "512Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    if let Some(own) = &spec.pod.resources {
        container["resources"] = json!(own);
    }
    let keys = json!({"name": "keys", "mountPath": "/etc/holdfast", "readOnly": true});
    append(
        &mut container["volumeMounts"],
        [keys, json!({"name": "tmp", "mountPath": "/tmp"})],
    );
    container
}

/// What the server and the restore have in common.
fn member_container(cluster: &HoldfastCluster, settings: &Settings) -> Value {
    let mut container = base_container(&cluster.spec, settings);
    let record = names::record(&cluster.name_any());
    let recorded = ["members", "token", "state"].map(|key| {
        let source = json!({"configMapKeyRef": {"name": record, "key": key}});
        json!({"name": format!("BOOTSTRAP_{}", key.to_uppercase()), "valueFrom": source})
    });
    append(&mut container["env"], recorded);
    let name =
        json!({"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    append(&mut container["env"], [name]);
    let mounts = [
        ("data", "/var/lib/holdfast"),
        ("audit", "/var/log/holdfast"),
    ];
    append(
        &mut container["volumeMounts"],
        mounts.map(|(name, path)| json!({"name": name, "mountPath": path})),
    );
    container
}

fn server(
    cluster: &HoldfastCluster,
    settings: &Settings,
    record: &BootstrapRecord,
) -> Result<Value> {
    let mut container = member_container(cluster, settings);
    container["name"] = names::CONTAINER.into();
    container["command"] = json!(["/usr/local/bin/holdfast"]);
    container["args"] =
        with_settings(server_flags(cluster, settings, record), &cluster.spec)?.into();
    // Configures `holdfastctl` as root for `kubectl exec`. That gives no new access, because a user
    // who can execute commands in the pod could also run `holdfastctl recover root`.
    let client = [
        ("ETCDCTL_ENDPOINTS", "https://localhost:2379"),
        ("ETCDCTL_CACERT", "/etc/holdfast/server-ca.crt"),
        ("ETCDCTL_CERT", "/etc/holdfast/root.crt"),
        ("ETCDCTL_KEY", "/etc/holdfast/root.key"),
        ("HOLDFASTCTL_EPHEMERAL", "1"),
    ];
    append(
        &mut container["env"],
        client.map(|(name, value)| json!({"name": name, "value": value})),
    );
    // A degraded member may refuse clients, because the Services lead them to the others. Existing
    // pods have this as a variable, so a change to a flag would restart all members.
    if !cluster
        .spec
        .settings
        .0
        .contains_key("refuse-clients-when-degraded")
    {
        let name = "HOLDFAST_REFUSE_CLIENTS_WHEN_DEGRADED";
        append(
            &mut container["env"],
            [json!({"name": name, "value": "true"})],
        );
    }
    let ports = [
        ("client", CLIENT_PORT),
        ("peer", PEER_PORT),
        ("metrics", METRICS_PORT),
        ("fleet", FLEET_PORT),
    ];
    container["ports"] =
        json!(ports.map(|(name, port)| json!({"name": name, "containerPort": port})));
    // /livez needs no quorum, so a member is not restarted for the failure of others. The start
    // may take half an hour, because a member first reads the index of all keys.
    container["startupProbe"] = probe("/livez", 1, 5, 1800);
    container["livenessProbe"] = probe("/livez", 10, 10, 6);
    // A member that is cut off must soon leave the Services, or its clients return to it.
    container["readinessProbe"] = probe("/readyz", 1, 2, 3);
    Ok(container)
}

fn probe(path: &str, period_seconds: u32, timeout_seconds: u32, failures: u32) -> Value {
    json!({
        "httpGet": {"path": path, "port": "metrics"}, "periodSeconds": period_seconds,
        "timeoutSeconds": timeout_seconds, "failureThreshold": failures,
    })
}

/// The init container that restores the backup, if the cluster is founded from one.
fn restore(
    cluster: &HoldfastCluster,
    settings: &Settings,
    record: &BootstrapRecord,
) -> Option<Value> {
    if record.restore.is_empty() {
        return None;
    }
    let mut flags = identity_flags(cluster, settings);
    flags.extend(record.restore.lines().map(str::to_owned));
    flags.extend(setting(&cluster.spec, "backup-key"));
    flags.extend(setting(&cluster.spec, "encryption-recovery-key-file"));
    let mut container = member_container(cluster, settings);
    container["name"] = names::RESTORE_CONTAINER.into();
    container["command"] = json!(["/usr/local/bin/holdfastctl", "restore", "cluster"]);
    container["args"] = flags.into();
    Some(container)
}

fn backup_flags(spec: &HoldfastClusterSpec) -> Vec<String> {
    let url = spec
        .backup
        .iter()
        .map(|backup| format!("--backup-url={}", backup.url));
    url.chain(["--backup-key-file=/etc/holdfast/backup.key".to_owned()])
        .collect()
}

/// The flags that the server and the restore must agree on.
fn identity_flags(cluster: &HoldfastCluster, settings: &Settings) -> Vec<String> {
    let keys = match cluster.spec.encryption.keys.as_slice() {
        [] => names::ENCRYPTION_KEY_FILE.to_owned(),
        keys => keys.join(","),
    };
    let url = names::peer_url("$(POD_NAME)", settings);
    let mut flags = vec![
        "--name=$(POD_NAME)".to_owned(),
        // A member must own its directory, and the volume's root belongs to the system's root.
        "--data-dir=/var/lib/holdfast/data".to_owned(),
        format!("--initial-advertise-peer-urls={url}"),
        "--initial-cluster=$(BOOTSTRAP_MEMBERS)".to_owned(),
        "--initial-cluster-token=$(BOOTSTRAP_TOKEN)".to_owned(),
        format!("--encryption-key={keys}"),
    ];
    flags.extend(backup_flags(&cluster.spec));
    flags
}

fn server_flags(
    cluster: &HoldfastCluster,
    settings: &Settings,
    record: &BootstrapRecord,
) -> Vec<String> {
    let any = if cluster.spec.pod.ipv6 {
        "[::]"
    } else {
        "0.0.0.0"
    };
    let host = member_host("$(POD_NAME)", &cluster.name_any(), &settings.namespace);
    let state = if record.is_founded {
        "existing"
    } else {
        "$(BOOTSTRAP_STATE)"
    };
    let mut flags = identity_flags(cluster, settings);
    flags.extend([
        format!("--initial-cluster-state={state}"),
        format!("--advertise-client-urls=https://{host}:{CLIENT_PORT}"),
        format!("--listen-client-urls=https://{any}:{CLIENT_PORT}"),
        format!("--listen-peer-urls=https://{any}:{PEER_PORT}"),
        format!("--listen-fleet-url=https://{any}:{FLEET_PORT}"),
        // Probes have no client certificate. This listener serves health and metrics, and no RPC.
        format!("--listen-metrics-urls=http://{any}:{METRICS_PORT}"),
        "--allow-plaintext".to_owned(),
        "--client-cert-auth".to_owned(),
        "--peer-client-cert-auth".to_owned(),
    ]);
    for (prefix, pair, ca) in [
        ("", "server", "client"),
        ("peer-", "$(POD_NAME)", "peer"),
        ("fleet-", "fleet", "fleet"),
    ] {
        flags.push(format!("--{prefix}cert-file=/etc/holdfast/{pair}.crt"));
        flags.push(format!("--{prefix}key-file=/etc/holdfast/{pair}.key"));
        flags.push(format!(
            "--{prefix}trusted-ca-file=/etc/holdfast/{ca}-ca.crt"
        ));
    }
    flags
}

/// Adds `spec.settings`, and the defaults that they can override.
fn with_settings(mut flags: Vec<String>, spec: &HoldfastClusterSpec) -> Result<Vec<String>> {
    // After restarts, one member can have all connections.
    let tenant_limits = u64::from(spec.capacity.connections) * u64::from(CONNECTION_LIMIT_FACTOR);
    let connections = tenant_limits * 5 / 4 + SPARE_CONNECTIONS;
    let mut values = BTreeMap::from([
        ("audit-log", json!("file:/var/log/holdfast/audit/audit.log")),
        ("max-connection-age", json!("10m")),
        ("max-connections", json!(connections)),
        // The alerts about the latency of requests need this.
        ("metrics", json!("extensive")),
    ]);
    for (name, value) in &spec.settings.0 {
        let is_passed =
            |flag: &String| flag.trim_start_matches('-').split('=').next() == Some(name);
        let problem = if name.is_empty() || name.starts_with('-') || name.contains('=') {
            "must be the name of a flag, without \"--\""
        } else if flags.iter().any(is_passed)
            || RESERVED_FLAGS.iter().any(|it| name.starts_with(it))
        {
            "is determined by the operator: remove it"
        } else if value.is_array() || value.is_object() || value.is_null() {
            "must be a string, a number or a boolean"
        } else {
            values.insert(name, value.clone());
            continue;
        };
        return Err(Error::blocked(
            "Invalid",
            format!("spec.settings.{name} {problem}"),
        ));
    }
    flags.extend(values.iter().map(|(name, value)| flag(name, value)));
    Ok(flags)
}

fn setting(spec: &HoldfastClusterSpec, name: &str) -> Option<String> {
    spec.settings.0.get(name).map(|value| flag(name, value))
}

fn flag(name: &str, value: &Value) -> String {
    match value {
        Value::String(text) => format!("--{name}={text}"),
        other => format!("--{name}={other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn rendered(spec: Value, is_founded: bool) -> Result<String> {
        let cluster = HoldfastCluster::new("main", serde_json::from_value(spec)?);
        let settings = Settings::parse_from(["run", "--namespace=db", "--image=holdfast"]);
        let record = BootstrapRecord {
            is_founded,
            restore: "--timeline=7".to_owned(),
            ..BootstrapRecord::new(&cluster)
        };
        Ok(template(&cluster, &settings, &record)?.to_string())
    }

    #[test]
    fn the_pods_of_a_founded_cluster_can_neither_found_nor_restore() {
        let spec = json!({"backup": {"url": "s3://b"}, "restore": {"timeline": "7"}});
        assert!(
            rendered(spec.clone(), false)
                .unwrap()
                .contains("--timeline=7")
        );
        let founded = rendered(spec, true).unwrap();
        assert!(founded.contains("--initial-cluster-state=existing"));
        assert!(!founded.contains("restore") && !founded.contains(FOUNDER_ANNOTATION));
    }

    #[test]
    fn only_the_server_of_a_restored_cluster_has_the_members_image() {
        let spec = json!({"image": "previous", "backup": {"url": "s3://b"}, "restore": {}});
        let template: Value = serde_json::from_str(&rendered(spec, false).unwrap()).unwrap();
        assert_eq!(template["spec"]["containers"][0]["image"], "previous");
        assert_ne!(template["spec"]["initContainers"][0]["image"], "previous");
    }

    #[test]
    fn the_shutdown_delay_does_not_shorten_the_time_to_stop() {
        let pod = rendered(json!({"pod": {"shutdownDelaySeconds": 55}}), true).unwrap();
        assert!(pod.contains(r#""preStop":{"sleep":{"seconds":55}}"#));
        assert!(pod.contains(r#""terminationGracePeriodSeconds":85"#));
    }

    #[test]
    fn scaling_and_larger_volumes_restart_no_pod() {
        let larger = json!({"members": 5, "storage": {"size": "20Gi"}});
        assert_eq!(
            rendered(larger, true).unwrap(),
            rendered(json!({}), true).unwrap()
        );
    }

    #[test]
    fn a_member_has_room_for_the_drained_connections_of_all_tenants() {
        let pod = rendered(json!({"capacity": {"connections": 4000}}), true).unwrap();
        assert!(pod.contains("--max-connections=11000"), "{pod}");
    }

    #[test]
    fn settings_override_defaults_but_not_identity_or_security() {
        let pod = rendered(json!({"settings": {"max-connections": 77}}), true).unwrap();
        assert_eq!(pod.matches("--max-connections=").count(), 1);
        assert!(pod.contains("--max-connections=77"));
        for name in [
            "force-new-cluster",
            "client-cert-auth",
            "fleet-key-file",
            "name=a",
        ] {
            assert!(rendered(json!({"settings": {name: true}}), true).is_err());
        }
    }
}
