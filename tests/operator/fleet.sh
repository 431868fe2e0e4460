# The operator and its objects. Tenants are in the namespace $ns, or else in `apps`.

chart=$repository/deploy/helm/holdfast

# configure [HELM-FLAG…]: applies values.yaml with these changes, and undoes earlier changes.
configure() {
    helm upgrade --install holdfast "$chart" -n holdfast -f "$here/values.yaml" "$@" >/dev/null
    k rollout status deployment/holdfast-operator --timeout=2m
}
# The condition alone can be older than a fault.
is_healthy() {
    is_ready hfc "$1" && field '.status.readyReplicas == .spec.replicas' statefulset "$1" &&
        on "$1-0" endpoint health --cluster
}
wait_for_clusters() {
    within 300 is_healthy main
    within 300 is_healthy second
}
add_namespace() {
    kubectl create namespace "$1"
    kubectl label namespace "$1" tenants=allowed
}
# Provides the shared clusters, without the objects of earlier scenarios.
use_clusters() {
    if ! kubectl get namespace apps &>/dev/null; then
        wipe
        add_namespace apps
        add_namespace other
        kubectl create namespace holdfast
        kubectl label namespace holdfast pod-security.kubernetes.io/enforce=restricted
        k create secret generic s3 --from-env-file="$work/s3.env"
    fi
    configure
    k -n apps delete pods --all
    wait_for_clusters
    kubectl delete tenantmoves,tenants --all -A --timeout=3m
    k -n apps delete secrets --all
}
# Removes everything, also if the operator does not work.
wipe() {
    local namespace kind name
    helm list -A -o json | jq -r '.[] | "\(.name) \(.namespace)"' |
        while read -r name namespace; do helm uninstall "$name" -n "$namespace"; done
    kubectl delete deployments,statefulsets,jobs,pods --all -A --grace-period=1
    if kubectl get crd tenants.holdfast.io &>/dev/null; then
        kubectl get holdfast -A -o json | jq -r '.items[] | "\(.metadata.namespace) \(.kind) \(.metadata.name)"' |
            while read -r namespace kind name; do
                k -n "$namespace" patch "$kind" "$name" --type=merge -p '{"metadata": {"finalizers": null}}'
            done
        kubectl delete -f "$chart/crds"
    fi
    kubectl delete datastores --all
    kubectl delete namespaces --timeout=5m \
        -l 'kubernetes.io/metadata.name notin (default, kube-system, kube-public, kube-node-lease)'
    rm -rf "$work"/s3/backups/*
    provide_volumes >/dev/null
}

# on POD ARGUMENT…: runs holdfastctl as the platform's root.
on() { k exec "$1" -- holdfastctl "${@:2}"; }
metric() { curl -fsS --max-time 5 "http://$(address "$1"):2381/metrics" | awk -v name="$2" '$1 == name { print $2 }'; }
leader() {
    local pod
    for pod in "$1"-{0,1,2}; do
        if [[ $(metric "$pod" etcd_server_is_leader) == 1 ]]; then echo "$pod" && return; fi
    done
    return 1
}
has_voters() { on main-0 member list -w json | jq -e ".members | length == $1 and all(.isLearner | not)"; }
# Prints what changes when one of the first three members restarts.
processes() { field '[.items[].status.containerStatuses[0].containerID]' pod main-{0,1,2}; }
backups() { on main-0 backup "$@" --backup-url=s3://backups/shared-main --backup-key-file=/etc/holdfast/backup.key; }
is_backed_up() {
    prints "\"last_revision\": ?$(as "$1" get owner -w json | jq .header.revision)," \
        backups list --tenant="$(name_of "$1")" -w json
}

operator_pod() {
    field '.items[].metadata | select(.deletionTimestamp | not).name' pods -l app.kubernetes.io/name=holdfast-operator
}
# The operator gets no chance to clean up, and stays down until `start_operator`.
kill_operator() {
    local pod id
    pod=$(operator_pod) id=$(container "$pod")
    signal STOP "$pod"
    k scale deployment/holdfast-operator --replicas=0
    eventually field .metadata.deletionTimestamp pod "$pod"
    ctr tasks kill --signal SIGKILL "$id"
}
start_operator() { k scale deployment/holdfast-operator --replicas=1; }

# object KIND NAMESPACE NAME FIELDS
object() {
    printf '%s\n' --- 'apiVersion: holdfast.io/v1alpha1' "kind: $1" "metadata: {namespace: $2, name: $3}" "spec: {$4}"
}
apply() { object "$@" | kubectl apply -f -; }
# change FIELDS OBJECT…
change() { k patch "${@:2}" --type=merge -p "spec: {$1}"; }
# order_tenant NAME [FIELDS]: a Tenant for the cluster `main`.
order_tenant() {
    apply Tenant "${ns:-apps}" "$1" \
        "quota: 200Mi, deletionPolicy: Delete, clusterSelector: {matchLabels: {name: main}}, ${2:-}"
}
# Waits until `as NAME` works.
await_tenant() {
    eventually is_ready tenant "$1" -n "${ns:-apps}"
    fetch "$1" "${ns:-apps}"
    eventually as "$1" get owner
}
# A working tenant with one key, which `has_key TENANT [WRITER]` looks for.
new_tenant() {
    order_tenant "$@"
    await_tenant "$1"
    as "$1" put owner "of-$1"
}
has_key() { prints "of-${2:-$1}\$" as "$1" get owner; }
name_of() { field .status.tenantName tenant "$1" -n apps; }
is_in() { field ".status.cluster == \"$2\"" tenant "$1" -n apps; }

# order_move TENANT TARGET [FIELDS]: sets $move. The cluster `second` has no backup.
order_move() {
    move=tenantmove/$1-$SRANDOM
    apply TenantMove holdfast "${move#*/}" "tenant: {namespace: apps, name: $1}, targetCluster: $2, accept: [backup], ${3:-}"
}
await_phase() { eventually prints "^($1)\$" field .status.phase "$move"; }
# Waits until the tenant's Service leads only to this cluster.
await_route() {
    eventually is_in "$1" "$2"
    eventually field "[.items[].endpoints[]?.targetRef.name] | sort == [\"$2-\(range(3))\"]" \
        endpointslices -l "kubernetes.io/service-name=$(name_of "$1")"
}

# Prints the blocks of these pages that are marked for tests/operator/run.
commands_of() {
    (cd "$repository" && awk '/^```/ { inside = marked; marked = 0; next } inside
        /^<!-- test: run by tests\/operator\/run/ { marked = 1 }' "$@")
}
# Runs the standard input in one shell, on an empty Kubernetes cluster.
type_commands() {
    grep '' >commands.sh
    wipe
    ln -sf "$repository/deploy" "$work/s3.env" .
    timeout --foreground 15m bash -euxo pipefail commands.sh
}
