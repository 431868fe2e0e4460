# A drain never puts two members on one node, unless the cluster opts out. A condition reports that.
use_cluster --set clusters.main.pod.shutdownDelaySeconds=1
spread() { field '.status.conditions[] | select(.type == "Spread") | "\(.status) \(.reason) \(.message)"' hfc main; }
node=$(node_of main-1)

drain "$node"
eventually field 'any(.status.conditions[]?; .type == "PodScheduled")' pod main-1
field '.spec.nodeName == null' pod main-1 || fail "main-1 shares $(node_of main-1) with another member"
reports 'Degraded.*anti-affinity' hfc main
refuses 'disruption budget' k create --raw /api/v1/namespaces/holdfast/pods/main-0/eviction -f - \
    <<<'{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "main-0"}}'
kubectl uncordon "$node"
wait_for_clusters
prints '^True Spread' spread

kubectl label node node-2 topology.kubernetes.io/zone=a --overwrite
eventually prints '^False QuorumInOneZone the zone a has 2 of 3' spread

# The opt-out also works while a member waits for a node.
drain "$node"
configure --set clusters.main.pod.distinctNodes=false
wait_for_clusters
prints '^False QuorumOnOneNode' spread
