# Clients of a tenant. They take its plain Secret, which `fetch` has copied to a directory.

# fetch SECRET [NAMESPACE]: writes the entries to files in the directory SECRET.
fetch() {
    local key value
    mkdir -p "$1"
    field '.data | to_entries[] | "\(.key) \(.value)"' secret "$1" -n "${2:-apps}" |
        while read -r key value; do base64 -d <<<"$value" >"$1/$key"; done
    chmod 0600 "$1"/*
}
# as TENANT ARGUMENT…: runs holdfastctl, against $via if that is set.
as() {
    holdfastctl --endpoints="${via:-$(<"$1/endpoint")}" --cacert="$1/ca.crt" --cert="$1/tls.crt" \
        --key="$1/tls.key" "${@:2}"
}
url() { echo "https://$1.holdfast.svc.cluster.local:2379"; }

# fill TENANT -megabytes=N|-leases=N
fill() { "$work/continuity" -secret "$@"; }
# start_checker TENANT [FLAG…]: see tests/clients/go-clients/continuity.
start_checker() {
    : >checker.out
    "$work/continuity" -secret "$@" >checker.out &
    checker=$!
    eventually grep -x running checker.out
}
# finish_checker TITLE: fails if a promise was broken, and sets $pause_ms.
finish_checker() {
    kill "$checker"
    wait "$checker"
    say "$1: $(tail -n 1 checker.out)"
    pause_ms=$(grep -oP 'longest write pause \K\d+' checker.out)
}

# start_api_server TENANT: sets $api, and logs to api.log. The server runs outside the nodes, so that
# their faults reach only its store.
start_api_server() {
    kube-apiserver --etcd-servers="$(<"$1/endpoint")" --etcd-cafile="$1/ca.crt" --etcd-certfile="$1/tls.crt" \
        --etcd-keyfile="$1/tls.key" --token-auth-file="$work/tokens.csv" --authorization-mode=RBAC \
        --tls-cert-file="$work/api.crt" --tls-private-key-file="$work/api.key" --secure-port=7443 \
        --service-account-issuer=hosted --service-account-key-file="$work/api.crt" --advertise-address=10.77.0.1 \
        --service-account-signing-key-file="$work/api.key" --service-cluster-ip-range=10.97.0.0/24 &>>api.log &
    api_server=$! api=https://10.77.0.1:7443
    API_TOKEN=$(cut -d, -f1 "$work/tokens.csv")
    export API_TOKEN
    eventually hosted --fail "$api/readyz" "$api/api/v1/namespaces/default" --fail-early
}
stop_api_server() {
    kill -KILL "$api_server"
    wait "$api_server" || true
}
hosted() { curl --no-progress-meter --insecure --max-time 2 -H "Authorization: Bearer $API_TOKEN" "$@"; }

# An API server has a connection for each resource type. "Not found" takes a linearizable read.
all_types_work() {
    local ns=namespaces/default paths
    paths=(
        "api/v1/$ns"/{configmaps,secrets,pods,services,serviceaccounts,limitranges,resourcequotas,podtemplates}
        api/v1/{nodes,persistentvolumes} "apis/batch/v1/$ns"/{jobs,cronjobs}
        "apis/apps/v1/$ns"/{deployments,statefulsets,daemonsets,replicasets}
        "apis/rbac.authorization.k8s.io/v1/$ns"/{roles,rolebindings}
        "apis/networking.k8s.io/v1/$ns"/{ingresses,networkpolicies}
    )
    paths=("${paths[@]/%//absent}")
    hosted --parallel "${paths[@]/#/$api/}" | grep -o '"name": *"absent"' | wc -l | prints '^20$' cat
}
