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
# start_checker TENANT [FLAG…]: see tests/go-clients/continuity.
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

# start_api_server TENANT: starts the pod apps/TENANT, and sets $api. It is never restarted.
start_api_server() {
    k -n apps create secret generic "$1-api" --from-file="$work"/{api.crt,api.key,tokens.csv}
    k -n apps create -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  volumes: [{name: etcd, secret: {secretName: $1}}, {name: api, secret: {secretName: $1-api}}]
  containers:
  - name: api
    image: registry.example/kube-apiserver:v1.34.3
    volumeMounts: [{name: etcd, mountPath: /etcd}, {name: api, mountPath: /api}]
    command: [kube-apiserver, "--etcd-servers=$(<"$1/endpoint")", --etcd-cafile=/etcd/ca.crt,
      --etcd-certfile=/etcd/tls.crt, --etcd-keyfile=/etcd/tls.key, --token-auth-file=/api/tokens.csv,
      --tls-cert-file=/api/api.crt, --tls-private-key-file=/api/api.key, --authorization-mode=RBAC,
      --service-account-issuer=hosted, --service-account-key-file=/api/api.crt,
      --service-account-signing-key-file=/api/api.key, --service-cluster-ip-range=10.97.0.0/24]
END
    eventually field .status.podIP pod "$1" -n apps
    api=https://$(field .status.podIP pod "$1" -n apps):6443
    API_TOKEN=$(cut -d, -f1 "$work/tokens.csv")
    export API_TOKEN
    eventually hosted --fail "$api/readyz" "$api/api/v1/namespaces/default" --fail-early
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
