# Kamaji's real controller, its control planes, and the etcd from which they migrate.

# Also adds the fields of later releases, which the controller of v1.0.0 ignores.
install_kamaji_crds() {
    kubectl create --dry-run=client -o json -f "$kamaji/chart/crds" | jq '
        .spec.names.kind as $kind | {type: "string"} as $text
        | .spec.versions[0].schema.openAPIV3Schema.properties.spec.properties +=
            if $kind == "DataStore" then {exclusive: {type: "boolean"}}
            else {dataStoreUsername: $text, dataStoreOverrides:
                {type: "array", items: {type: "object", properties: {resource: $text, dataStore: $text}}}} end' |
        kubectl create -f -
    await_crds
}

# Installs Kamaji. Its default DataStore `etcd` is a real etcd outside the nodes.
use_kamaji() {
    local host=kamaji-webhook-service.kamaji-system.svc kind entries
    install_kamaji_crds
    kubectl create namespace kamaji-system
    # Kamaji reads only PKCS #1. The one certificate of etcd is also its CA.
    openssl genrsa -traditional -out etcd.key 2048
    openssl req -x509 -key etcd.key -days 2 -subj /CN=root -addext subjectAltName=IP:10.77.0.1 -out etcd.crt
    # Holdfast's programs include one that is named etcd.
    PATH=${PATH//"$programs":/} spawn etcd --data-dir=etcd --{listen,advertise}-client-urls=https://10.77.0.1:3379 \
        --listen-peer-urls=http://127.0.0.1:3380 --client-cert-auth --{cert,trusted-ca}-file=etcd.crt --key-file=etcd.key
    entries="{certificate: {content: $(base64 -w0 etcd.crt)}, privateKey: {content: $(base64 -w0 etcd.key)}}"
    foreign_data_store etcd "$entries"

    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=kamaji -addext "subjectAltName=DNS:$host" \
        -keyout tls.key -out tls.crt 2>/dev/null
    k -n kamaji-system create secret generic kamaji-webhook-server-cert --from-file={tls.key,tls.crt,ca.crt=tls.crt}
    helm install kamaji "$kamaji/chart" -n kamaji-system --skip-crds -f - >/dev/null <<END
{etcd: {deploy: false}, datastore: {enabled: false, nameOverride: etcd}, telemetry: {disabled: true},
  image: {tag: v1.0.0}, extraArgs: [--migrate-image=clastix/kamaji:v1.0.0]}
END
    for kind in mutating validating; do
        field ".webhooks[].clientConfig.caBundle = \"$(base64 -w0 tls.crt)\"" \
            "${kind}webhookconfiguration" "kamaji-$kind-webhook-configuration" | kubectl replace -f -
    done
    k -n kamaji-system rollout status deployment/kamaji --timeout=3m
    eventually kubectl replace --dry-run=server -f <(k get datastore etcd -o json)
}
# foreign_data_store NAME KEY-PAIR
foreign_data_store() {
    kubectl create -f - <<END
---
{apiVersion: kamaji.clastix.io/v1alpha1, kind: DataStore, metadata: {name: $1},
  spec: {driver: etcd, endpoints: ["10.77.0.1:3379"], tlsConfig: {certificateAuthority: $2, clientCertificate: $2}}}
END
}

# A Tenant for Kamaji, with this deletion policy. `as NAME` works afterwards.
kamaji_tenant() {
    apply Tenant "${ns:-apps}" "$1" \
        "deletionPolicy: $2, secret: {format: Kamaji}, clusterSelector: {matchLabels: {name: ${3:-main}}}"
    await_tenant "$1"
}
data_store_of() { field .status.serviceName tenant "$1" -n "${ns:-apps}"; }

# control_plane NAME DATASTORE [FIELDS]: prints a manifest. $replicas=0 saves the pods.
control_plane() {
    cat <<END
---
{apiVersion: kamaji.clastix.io/v1alpha1, kind: TenantControlPlane, metadata: {namespace: ${ns:-apps}, name: $1}, spec: {
  dataStore: $2, ${3:+$3,} networkProfile: {port: 6443}, kubernetes: {version: v1.30.2, kubelet: {cgroupfs: systemd}},
  controlPlane: {deployment: {replicas: ${replicas:-1}}, service: {serviceType: ClusterIP}}}}
END
}
# add_control_plane NAME DATASTORE: returns when Kamaji has its user, and so would clean up.
add_control_plane() {
    control_plane "$@" | kubectl create -f -
    eventually field '.metadata.finalizers | index("finalizer.kamaji.clastix.io")' tcp "$1" -n "${ns:-apps}"
}
# await_control_plane NAME DATASTORE: afterwards, `inside NAME` is kubectl for its API server.
await_control_plane() {
    within 300 field ".status | .kubernetesResources.version.status == \"Ready\" and .storage.dataStoreName == \"$2\"" \
        tcp "$1" -n "${ns:-apps}"
    k -n "${ns:-apps}" rollout status "deployment/$1" --timeout=3m
    fetch "$1-admin-kubeconfig" "${ns:-apps}"
    eventually inside "$1" get configmap kube-root-ca.crt
}
migration_job() { echo "job/migrate-$(field .metadata.uid tcp "$1" -n apps)"; }
# await_migration NAME DATASTORE: Kamaji v1.0.0 looks only at the first condition of its Job.
await_migration() {
    within 300 k -n kamaji-system wait "$(migration_job "$1")" --for=condition=Complete --timeout=5s
    k -n kamaji-system patch "$(migration_job "$1")" --subresource=status --type=json \
        -p '[{op: move, from: /status/conditions/1, path: /status/conditions/0}]'
    await_control_plane "$@"
}
inside() { kubectl --kubeconfig "$1-admin-kubeconfig/admin.conf" --request-timeout=20s "${@:2}"; }
# write_config_maps NAME PREFIX COUNT
write_config_maps() {
    jq -n "range($3) | {apiVersion: \"v1\", kind: \"ConfigMap\", metadata: {name: \"$2-\(.)\"}}" |
        inside "$1" apply --server-side --validate=false -f - >/dev/null
}

start_informer() { "$kamaji/informer" "$1-admin-kubeconfig/admin.conf" cached 2>informer.log & }
informer_agrees() {
    inside "$1" get configmaps -o json | jq -r '.items[].metadata | "\(.name) \(.resourceVersion)"' | LC_ALL=C sort >listed &&
        test -s listed && diff listed cached
}
