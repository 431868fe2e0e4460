# A Kubernetes cluster of one node. It has no resource limits, evictions or network policies. The
# kubelet accepts anonymous requests, so its network namespace must not be connected to another.

spawn() { "$@" >"$1.log" 2>&1 & }

isolate() {
    (($$ == 1))
    mkdir cni lib
    for d in /run /var/log /opt /usr/libexec; do mount -t tmpfs tmpfs $d; mount --make-shared $d; done
    mount --bind lib /var/lib && mount --make-shared /var/lib
    # Cgroups and these sysctls belong to the whole machine, so nothing may write them.
    for d in $(awk '$2 ~ /^\/sys\/fs\/cgroup/ { print $2 }' /proc/mounts) /sys; do mount -o remount,bind,ro "$d"; done
    for d in /proc/sys/{vm,kernel,fs}; do mount --bind "$d" "$d"; mount -o remount,bind,ro "$d"; done
    # The kubelet sets these three at startup. It gets scratch files instead.
    for f in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
        t=$(mktemp -p /run); echo 0 >"$t"; mount --bind "$t" /proc/sys/$f
    done

    hostname node
    printf 'nameserver 10.77.0.1\nsearch cluster.local\noptions ndots:3\n' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
    ip link set lo up
    ip link add n0 up type bridge && ip address add 10.77.0.1/24 dev n0
    ip route add default via 10.77.0.254 # It leads nowhere. Service addresses need some route.
    ip link add cni0 address 02:00:00:00:00:01 up type bridge # A fixed MAC address outlives the pods.
    sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1 # Both are per namespace.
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
conf_dir = "$work/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
BinaryName = "$work/runc"
END
    jq -n '{cniVersion: "0.4.0", name: "pods", plugins: [{type: "bridge", bridge: "cni0", isDefaultGateway: true,
        hairpinMode: true, ipam: {type: "host-local", subnet: "10.88.0.0/16"}}]}' >cni/pods.conflist
    spawn containerd -c containerd.toml
    eventually ctr version
}

# import_image NAME CONFIG: makes an image of the directory `root`, and removes that.
import_image() {
    tar -C root -cf layer.tar .
    jq -n --arg layer "sha256:$(openssl sha256 -r layer.tar | cut -c1-64)" --argjson config "$2" \
        --arg architecture "$(dpkg --print-architecture)" \
        '{$architecture, os: "linux", $config, rootfs: {type: "layers", diff_ids: [$layer]}}' >config.json
    jq -n --arg name "$1" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >manifest.json
    tar -c layer.tar config.json manifest.json | ctr images import -
    rm -r root layer.tar
}

# conda-forge's Kubernetes programs need the dynamic loader, although ldd calls them static.
add_programs() {
    install -D -t root/usr/local/bin "$@"
    for library in $(ldd /bin/sh "$@" 2>/dev/null | grep -oP '\s\K/\S+' | sort -u); do
        install -D "$library" "root$library"
    done
}

load_holdfast() {
    local name=registry.example/holdfast:test
    if [[ $image ]]; then
        ctr images import "$image"
        name=docker.io/library/$(tar -xOf "$image" manifest.json | jq -r '.[0].RepoTags[0]')
    else
        add_programs "$programs"/holdfast{,ctl,-operator}
        strip --strip-debug root/usr/local/bin/*
        install -D -m 0644 {,root}/etc/ssl/certs/ca-certificates.crt
        install -d -m 1777 root/tmp root/var/lib/etcd
        import_image "$name" "$(jq -n --arg user 65532:65532 --arg created '' --arg architecture '' \
            --arg version '' --arg commit '' --arg layer '' -f "$repository/deploy/packaging/image-config.jq" | jq .config)"
    fi
    ctr images tag --force "$name" registry.example/holdfast:0.{1,2}.0
}

load_images() {
    load_holdfast
    add_programs "$(command -v busybox)"
    import_image registry.example/pause:1 '{"Cmd": ["/usr/local/bin/busybox", "sleep", "9999999"]}'
    add_programs "$(command -v kube-apiserver)"
    import_image registry.example/kube-apiserver:v1.34.3 '{"Env": ["PATH=/usr/local/bin"]}'
}

start_control_plane() {
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens.csv
    # rustls refuses a server certificate that is a CA.
    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=kubernetes -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=IP:10.77.0.1,IP:10.96.0.1 -keyout api.key -out api.crt 2>/dev/null
    kubectl config set-cluster test --server=https://10.77.0.1:6443 --certificate-authority=api.crt
    kubectl config set-credentials admin --token="$token"
    kubectl config set-context test --cluster=test --user=admin
    kubectl config use-context test
    spawn holdfast --profile=etcd --data-dir=store --unsafe-no-fsync --{listen,advertise}-client-urls=http://127.0.0.1:2379
    spawn kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.77.0.1 \
        --tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens.csv --authorization-mode=RBAC \
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=api.crt \
        --service-account-signing-key-file=api.key --service-cluster-ip-range=10.96.0.0/16 \
        --kubelet-preferred-address-types=InternalIP --feature-gates=MutatingAdmissionPolicy=true \
        --runtime-config=admissionregistration.k8s.io/v1beta1=true
    eventually kubectl get --raw /readyz
    spawn kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --root-ca-file=api.crt \
        --kube-api-qps=200 --pvclaimbinder-sync-period=2s
    spawn kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
}

start_kubelet() {
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}    # tolerates read-only sysctls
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
    cat >proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $KUBECONFIG}
mode: nftables
clusterCIDR: 10.88.0.0/16
oomScoreAdj: 0
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}    # zero changes nothing
END
    spawn kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --node-ip=10.77.0.1
    spawn kube-proxy --config=proxy.yaml
    echo $! >kube-proxy.pid
    eventually kubectl wait node/node --for=condition=Ready --timeout=1s
}

# Port 53 has no cache. The others are those of `cache_dns`.
start_dns() {
    for port in 53 530{0..7}; do
        printf '%s\n' ".:$port {" 'bind 10.77.0.1' 'kubernetes cluster.local in-addr.arpa {' \
            "kubeconfig $KUBECONFIG" 'ttl 30' '}'
        ((port == 53)) || echo 'cache 30'
        echo '}'
    done >Corefile
    spawn coredns -conf Corefile
    eventually getent hosts kubernetes.default.svc.cluster.local
}

# Removes released volumes, and adds empty ones until 40 are available.
provide_volumes() {
    local name n
    kubectl get pv -o json >"$work/volumes.json"
    for name in $(jq -r '.items[] | select(.status.phase == "Released").metadata.name' "$work/volumes.json"); do
        kubectl delete pv "$name" --wait=false
        rm -rf "$work/volumes/$name"
    done
    n=$(jq '[.items[] | select(.spec.claimRef | not)] | length' "$work/volumes.json")
    ((n < 40)) || return 0
    for (( ; n < 40; n++)); do
        name=local-$SRANDOM
        mkdir -p "$work/volumes/$name"
        echo "---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec: {storageClassName: local, capacity: {storage: 1Ti}, accessModes: [ReadWriteOnce],
  local: {path: $work/volumes/$name}, nodeAffinity: {required: {nodeSelectorTerms: [
    {matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}"
    done | kubectl create -f -
}

start_storage() {
    kubectl create -f "$here/custom-resources.yaml" -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    mkdir -p s3/backups
    MINIO_ROOT_USER=test MINIO_ROOT_PASSWORD=$token spawn minio server s3 --address 10.77.0.1:9000
    printf 'AWS_%s\n' ACCESS_KEY_ID=test "SECRET_ACCESS_KEY=$token" REGION=us-east-1 \
        ENDPOINT=http://10.77.0.1:9000 ALLOW_HTTP=true >s3.env
    eventually curl -fsS http://10.77.0.1:9000/minio/health/ready
}

# Several clusters with the default requests would not fit on a small machine.
ignore_requests() {
    kubectl create -f - <<END
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: no-requests}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]}
  reinvocationPolicy: Never
  mutations:
  - patchType: JSONPatch
    jsonPatch: {expression: '[JSONPatch{op: "remove", path: "/spec/containers/0/resources"}]'}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: no-requests}
spec: {policyName: no-requests}
END
}

start_node() {
    isolate
    start_runtime
    load_images
    start_control_plane
    ignore_requests
    start_kubelet
    start_dns
    start_storage
    kubectl label node node topology.kubernetes.io/zone=a
}
