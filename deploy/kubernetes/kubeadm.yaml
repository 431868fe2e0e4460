# A control plane that keeps its data in the tenant `acme` of a Holdfast cluster, for
# `kubeadm init --config`. `holdfastctl tenant create acme --out acme` creates the tenant and these
# files.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
clusterName: acme
etcd:
  external:
    # A load balancer, or each member. The server's certificate must be valid for these names.
    endpoints:
      - https://holdfast.example:2379
    # Every machine of the control plane needs these three files.
    caFile: /etc/kubernetes/pki/acme/server-ca.crt
    certFile: /etc/kubernetes/pki/acme/client-kube-apiserver.crt
    keyFile: /etc/kubernetes/pki/acme/client-kube-apiserver.key
