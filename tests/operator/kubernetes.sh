# A Kubernetes cluster of three nodes, whose controllers have their default settings. It has no
# resource limits or network policies. The kubelets accept anonymous requests, so the network
# namespace must not be connected to another.

# Less garbage collection saves a tenth of the CPU time.
spawn() { GOGC=300 "$@" >"$1.log" 2>&1 & }

# Runs in the first process of new namespaces, and writes the id that `nsenter` needs to `pid`.
isolate() {
    (($$ == 1))
    # The old /proc still shows this process under that id.
    read -r pid _ </proc/self/stat
    echo "$pid" >pid
    mount -t proc proc /proc
    mkdir -p lib log
    for d in /run /opt /usr/libexec; do mount -t tmpfs tmpfs $d; mount --make-shared $d; done
    for d in lib log; do mount --bind $d /var/$d; mount --make-shared /var/$d; done
    # Cgroups and these sysctls belong to the whole machine, so nothing may write them.
    for d in $(awk '$2 ~ /^\/sys\/fs\/cgroup/ { print $2 }' /proc/mounts) /sys; do mount -o remount,bind,ro "$d"; done
    for d in /proc/sys/{vm,kernel,fs}; do mount --bind "$d" "$d"; mount -o remount,bind,ro "$d"; done
    # The kubelet sets these three at startup. It gets scratch files instead.
    for f in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
        t=$(mktemp -p /run); echo 0 >"$t"; mount --bind "$t" /proc/sys/$f
    done
}

start_network() {
    printf 'nameserver 10.77.0.1\nsearch cluster.local\noptions ndots:3\n' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
    ip link set lo up
    ip link add n0 up type bridge && ip address add 10.77.0.1/24 dev n0
    # This route drops packets silently. Service addresses need it, and so does `power_off`.
    ip route add default via 10.77.0.254
    ip neighbour add 10.77.0.254 lladdr 02:00:00:00:00:fe dev n0
    sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1 # Both are per namespace.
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
    spawn kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --root-ca-file=api.crt
    spawn kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
}

start_proxy() {
    cat >proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $KUBECONFIG}
mode: nftables
# The scenario's clients count as pods. Otherwise their connections would be masqueraded, and so be
# reset when the bridge of a node goes down.
clusterCIDR: 10.64.0.0/11
oomScoreAdj: 0
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}    # zero changes nothing
END
    spawn kube-proxy --config=proxy.yaml --hostname-override=node-1
    echo $! >kube-proxy.pid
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

# Adds 40 empty volumes. They follow their pods to any node, as network volumes do.
provide_volumes() {
    local name
    for _ in {1..40}; do
        name=local-$SRANDOM
        mkdir -p "$work/volumes/$name"
        echo "---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec: {storageClassName: local, capacity: {storage: 1Ti}, accessModes: [ReadWriteOnce],
  local: {path: $work/volumes/$name}, nodeAffinity: {required: {nodeSelectorTerms: [
    {matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}"
    done | kubectl create --validate=false -f -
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

# Several clusters with the default requests would not fit on a small machine. There is no registry
# either, so Kamaji's pods must not pull.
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
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: >-
        Object{spec: Object.spec{containers: object.spec.containers.map(it,
          Object.spec.containers{name: it.name, imagePullPolicy: "IfNotPresent"})}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: no-requests}
spec: {policyName: no-requests}
END
}

store() { etcdctl --endpoints=http://127.0.0.1:2379 --command-timeout=1m "$@"; }
stored_keys() { store get /registry/ --prefix --keys-only | grep .; }
# Deleting from the API server's store waits for no finalizer. Each key needs a revision of its own:
# a watcher that resumes would miss the rest of a transaction. Namespaces go first, so that
# controllers cannot create their objects again.
remove_objects() {
    local requests
    requests=$(stored_keys | { grep -vxFf "$work/initial-keys" || true; } | jq -Rnr '[inputs]
        | sort_by(startswith("/registry/namespaces/") | not)
        | map("url http://127.0.0.1:2379/v3/kv/deleterange\nfail\ndata \({key: @base64})") | join("\nnext\n")')
    [[ -z $requests ]] || curl -sS --fail-early --config - <<<"$requests" >/dev/null
}
# Leaves Kubernetes as it was at its start, without pods or data. The bucket stays.
destroy_kubernetes() {
    local node
    heal
    remove_objects
    for node in "${nodes[@]}"; do reset_node "$node"; done
    # Controllers may have written while the objects were listed.
    remove_objects
    # The kubelets have yet to unmount the directories themselves.
    eventually find "$work/volumes" -mindepth 2 -delete
    rm -rf "$work/.kube/cache"
    provide_volumes >/dev/null
}
wipe() {
    destroy_kubernetes
    rm -rf "$work"/s3/backups/*
}

start_kubernetes() {
    local node
    isolate
    mkdir logs programs volumes "${nodes[@]}"
    start_network
    start_control_plane
    ignore_requests
    for node in "${nodes[@]}"; do power_on "$node"; done
    start_proxy
    load_images
    start_dns
    start_storage
    openssl rand -hex 32 >recovery-secret
    eventually kubectl get serviceaccount/default configmap/kube-root-ca.crt
    stored_keys >initial-keys
}
