# The nodes. Each has its own processes, mounts, container runtime, kubelet and bridge for pods.
# They share the network namespace, which routes between the bridges. So one kube-proxy serves all
# nodes and the scenario, and one table of nftables sees all packets.

nodes=(node-1 node-2 node-3)

zone_of() { tr 123 abc <<<"${1#node-}"; }
node_of() { field .spec.nodeName pod "$@"; }
# on_node NODE COMMAND…
on_node() { nsenter -t "$(<"$work/$1/pid")" -m -p "${@:2}"; }
has_power() { [[ -e $work/$1/pid ]]; }
drain() { kubectl drain --delete-emptydir-data --timeout=5m "$@"; }

power_on() {
    ip link add "$1" address "02:00:00:00:00:0${1#node-}" up type bridge # A fixed address outlives the pods.
    ip address add "10.88.${1#node-}.1/24" dev "$1"
    setsid --fork unshare --mount --pid --uts --ipc --fork "$here/run" --inside "$work" --do run_node "$1" \
        </dev/null &>"$work/$1.log" 3>&-
    # After a short outage, the condition is still that of the last kubelet.
    eventually curl -fsS --insecure "https://10.88.${1#node-}.1:10250/healthz"
    eventually kubectl wait "node/$1" --for=condition=Ready --timeout=30s
}
# The network ends first, so that no peer learns of the end of a connection. Unlike in a real power
# loss, the page cache survives.
power_off() {
    local pid link
    pid=$(<"$work/$1/pid")
    ip link set "$1" down
    for link in $(ip -json link show master "$1" | jq -r '.[].ifname | values'); do
        ip link delete "$link" || true # Its pod may just have ended.
    done
    kill -KILL "$pid"
    ip link delete "$1"
    rm "$work/$1/pid"
    eventually test ! -e "/proc/$pid"
}
# Kills all containers, and undoes what a scenario did to the node.
reset_node() {
    # A kubelet registers its node only when it starts.
    if has_power "$1" && [[ -z $(store get "/registry/minions/$1" --keys-only) ]]; then power_off "$1"; fi
    has_power "$1" || power_on "$1"
    on_node "$1" ctr tasks list | awk '$3 == "RUNNING" { print $2 }' | on_node "$1" xargs -r kill -KILL || true
    kubectl patch node "$1" --type=json -p "[{op: add, path: /spec, value: {}}, {op: add, path: /metadata/labels,
        value: {kubernetes.io/os: linux, kubernetes.io/hostname: $1, topology.kubernetes.io/zone: $(zone_of "$1")}}]"
}

run_node() {
    cd "$work/$1" || return
    isolate
    hostname "$1"
    start_runtime "$1"
    start_kubelet "$1"
    wait
}

# The runtime uses no cgroups, and lowers no OOM score.
start_runtime() {
    printf '#!/bin/sh\nexec %s --rootless=true "$@"\n' "$(command -v runc)" >runc && chmod +x runc
    cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example/pause:1"
restrict_oom_score_adj = true
disable_cgroup = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "$PWD/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "$PWD/container.json"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
BinaryName = "$PWD/runc"
END
    mkdir -p cni
    jq -n --arg bridge "$1" --arg subnet "10.88.${1#node-}.0/24" '{cniVersion: "0.4.0", name: "pods", plugins: [{$bridge,
        type: "bridge", isDefaultGateway: true, hairpinMode: true, ipam: {type: "host-local", $subnet}}]}' >cni/pods.conflist
    # See images.sh. The rest is what containerd does without this file.
    ctr oci spec | jq --arg source "$work/programs" 'del(.process.rlimits)
        | .mounts += [{$source, destination: "/programs", type: "bind", options: ["bind", "ro"]}]' >container.json
    spawn containerd -c containerd.toml
    eventually ctr version
}

start_kubelet() {
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}    # tolerates read-only sysctls
address: 10.88.${1#node-}.1
healthzPort: 0
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
syncFrequency: 10s                              # how soon pods see a changed Secret
oomScoreAdj: 0
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100                # a deleted image could not be pulled again
evictionHard: {memory.available: "0%"}
clusterDNS: [10.77.0.1]
clusterDomain: cluster.local
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
END
    spawn kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --node-ip="10.88.${1#node-}.1" \
        --node-labels="topology.kubernetes.io/zone=$(zone_of "$1")"
}
