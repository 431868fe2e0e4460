# The operator and its objects. Tenants are in the namespace $ns, or else in `apps`.

previous_chart=$work/previous/deploy/helm/holdfast
scenario_flags=()

# use_release current|previous: selects the chart and the image that `configure` installs.
use_release() {
    release=$1 chart=$repository/deploy/helm/holdfast release_flags=()
    [[ $1 != current ]] || return 0
    [[ -e $previous_programs || -e $work/programs/previous ]] ||
        fail "the previous release is missing: set HOLDFAST_PREVIOUS_BIN, or run the suite kubernetes"
    chart=$previous_chart release_flags=(--set image.tag=previous)
}
apply_crds() { kubectl apply --server-side --force-conflicts -f "$chart/crds"; }

# configure [HELM-FLAG…]: applies values.yaml with these changes, and undoes earlier changes.
configure() {
    helm upgrade --install holdfast "$chart" -n holdfast -f "$here/values.yaml" \
        "${release_flags[@]}" "${scenario_flags[@]}" "$@" >/dev/null
    k rollout status deployment/holdfast-operator --timeout=2m
}
# The condition alone can be older than a fault.
is_healthy() {
    is_ready hfc "$1" && field '.status.readyReplicas == .spec.replicas' statefulset "$1" &&
        on "$1-0" endpoint health --cluster
}
wait_for_clusters() {
    local clusters cluster
    # One watch is much cheaper than polling.
    clusters=$(k wait hfc --all --for=condition=Ready --timeout=5m -o name) || return
    for cluster in $clusters; do within 300 is_healthy "${cluster#*/}"; done
}
add_namespace() {
    kubectl create namespace "$1"
    kubectl label namespace "$1" tenants=allowed
}
prepare_namespaces() {
    add_namespace apps
    add_namespace other
    kubectl create namespace holdfast
    kubectl label namespace holdfast pod-security.kubernetes.io/enforce=restricted
    k create secret generic s3 --from-env-file="$work/s3.env"
    k create secret generic holdfast-recovery --from-file=secret="$work/recovery-secret"
}
# use_clusters [HELM-FLAG…]: installs `main` and `second`. The flags also apply to each `configure`.
use_clusters() {
    scenario_flags=("$@")
    prepare_namespaces
    configure
    wait_for_clusters
    echo "The clusters are ready after $SECONDS s."
}
# The same without `second`.
use_cluster() { use_clusters --set clusters.second=null "$@"; }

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
# await_image TAG: waits until all members run this image, and are healthy.
await_image() {
    within 600 field ".items | length > 0 and all(.spec.containers[0].image | endswith(\":$1\"))" \
        pods -l statefulset.kubernetes.io/pod-name
    wait_for_clusters
}
has_voters() { on main-0 member list -w json | jq -e ".members | length == $1 and all(.isLearner | not)"; }
# Prints what changes when one of the first three members restarts.
processes() { field '[.items[].status.containerStatuses[0].containerID]' pod main-{0,1,2}; }
backups() { on main-0 backup "$@" --backup-url=s3://backups/shared-main --backup-key-file=/etc/holdfast/backup.key; }
is_backed_up() {
    prints "\"last_revision\": ?$(as "$1" get owner -w json | jq .header.revision)," \
        backups list --tenant="$(name_of "$1")" -w json
}

# Prints the elected replica.
operator_pod() { field .spec.holderIdentity lease holdfast-operator; }
# The operator gets no chance to clean up, and stays down until `start_operator`.
kill_operator() {
    local replicas pod id node
    operator_replicas=$(field .spec.replicas deployment holdfast-operator)
    replicas=$(field '.items[] | select(.metadata.deletionTimestamp | not) | [.metadata.name, .spec.nodeName,
        (.status.containerStatuses[0].containerID | values | ltrimstr("containerd://"))] | select(length == 3) | @tsv' \
        pods -l app.kubernetes.io/name=holdfast-operator)
    while read -r pod node id; do on_node "$node" ctr tasks kill --signal SIGSTOP "$id"; done <<<"$replicas"
    k scale deployment/holdfast-operator --replicas=0
    while read -r pod node id; do
        eventually field .metadata.deletionTimestamp pod "$pod"
        on_node "$node" ctr tasks kill --signal SIGKILL "$id"
    done <<<"$replicas"
}
start_operator() { k scale deployment/holdfast-operator --replicas="${operator_replicas:-1}"; }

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
        endpointslices -l "kubernetes.io/service-name=$(field .status.serviceName tenant "$1" -n apps)"
}

# Prints the blocks of these pages that are marked for tests/operator/run.
commands_of() {
    (cd "$repository" && awk '/^```/ { inside = marked; marked = 0; next } inside
        /^<!-- test: run by tests\/operator\/run/ { marked = 1 }' "$@")
}
# Runs the standard input in one shell.
type_commands() {
    grep '' >commands.sh
    ln -sf "$repository/deploy" "$work/s3.env" .
    timeout --foreground 25m bash -euxo pipefail commands.sh
}
