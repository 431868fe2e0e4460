# Faults of the network, of processes and of volumes.

# Ends all faults of the network.
heal() {
    nft 'add table ip faults; delete table ip faults'
    kill -CONT "$(<"$work/kube-proxy.pid")"
}
# Adds a rule for packets between pods. Those of the scenario and the kubelet are not forwarded.
filter() {
    nft "add table ip faults; add chain ip faults pods { type filter hook forward priority -10; }
        add rule ip faults pods $*"
}
address() { field .status.podIP pod "$1"; }

# cut_off POD [PORTS]: by default, the member reaches its clients, but no other member.
cut_off() {
    local ip side port
    ip=$(address "$1")
    for side in saddr daddr; do
        for port in sport dport; do filter "ip $side $ip tcp $port ${2:-2380} drop"; done
    done
}
# Stops a move within its next bulk transfer, at any speed. The small rounds of Following pass.
stall_moves() { filter 'tcp dport 2382 meta length > 1400 quota over 64 kbytes counter drop'; }
moves_are_stalled() { prints 'packets [1-9]' nft list table ip faults; }

# Divides the pods among eight caches of 30 s, as if they were on nodes with a cache each.
cache_dns() {
    local n
    nft 'add table ip faults; add chain ip faults dns { type nat hook prerouting priority -150; }'
    for n in {0..7}; do
        nft "add rule ip faults dns ip saddr & 0.0.0.7 == 0.0.0.$n udp dport 53 dnat to 10.77.0.1:530$n"
    done
}

# Delays changes of Services by seconds, as in a busy cluster, until the file `lag` is removed.
lag_services() {
    local proxy
    proxy=$(<"$work/kube-proxy.pid")
    touch lag
    while [[ -e lag ]]; do
        kill -STOP "$proxy" && sleep 3
        # It applies changes at most once a second.
        kill -CONT "$proxy" && sleep 1.2
    done &
}

container() { field '.status.containerStatuses[0].containerID | ltrimstr("containerd://")' pod "$@"; }
signal() { on_node "$(node_of "$2")" ctr tasks kill --signal "SIG$1" "$(container "$2")"; }
# The pod is deleted too, because the kubelet would wait longer before each further restart.
crash() {
    signal KILL "$1"
    k delete pod "$1" --grace-period=1
}

# Prints the directory of a claim.
volume() { echo "$work/volumes/$(field .spec.volumeName pvc "$1")"; }
lose_volumes() {
    k delete pvc --wait=false "${@/#/data-}"
    k delete pod --ignore-not-found --grace-period=1 "$@"
}
