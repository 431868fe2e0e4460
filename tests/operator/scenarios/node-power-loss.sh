# A member without power leaves the Services before Kubernetes notices, and returns without the operator.
use_cluster
new_tenant shop
service=$(grep -oP '//\K[^.]+' shop/endpoint)
has_endpoints() {
    field "[.items[].endpoints[] | select(.conditions.ready)] | length == $1" \
        endpointslices -l "kubernetes.io/service-name=$service"
}
start_checker shop

# An operator that cannot reach one, two or all members takes none out.
operators=$(field '[.items[].status.podIP] | join(",")' pods -l app.kubernetes.io/name=holdfast-operator)
for pod in main-{0,1,2}; do
    filter "ip saddr { $operators } ip daddr $(address "$pod") drop"
    throughout 7 has_endpoints 3
done
reports NoQuorum hfc main
heal
k logs -l app.kubernetes.io/name=holdfast-operator --tail=-1 >operator.log
not grep 'silent member' operator.log
wait_for_clusters

# The elected replica of the operator fails with the member.
node=$(node_of "$(operator_pod)")
power_off "$node"
start=$(now_ms)
eventually has_endpoints 2
say "the member has left the Service after $(($(now_ms) - start)) ms"
field 'any(.status.conditions[]; .type == "Ready" and .status == "True")' node "$node" ||
    fail 'the member stayed in the Service until Kubernetes gave up on its node'
eventually has_key shop

k scale deployment/holdfast-operator --replicas=0
power_on "$node"
eventually has_endpoints 3
finish_checker 'power loss'

# After a short outage of the network, the pod has not restarted. Its kubelet still removes the mark.
k patch pod main-0 --subresource=status -p 'status: {conditions: [{type: Ready, status: "False"}]}'
k wait pod main-0 --for=condition=Ready --timeout=3m
eventually has_endpoints 3
