# Prints how soon clients leave a node without power, with 200 Tenants. Use an idle machine.
use_cluster
new_tenant hosted
for n in {1..199}; do object Tenant other "t$n" 'quota: 5Mi, connections: 10'; done | kubectl create -f - >/dev/null
all_are_ready() { (($(k -n other get tenants | grep -cw True) == 199)); }
within 900 all_are_ready
start_api_server hosted

# In the worst case, the node has the leader and the elected replica of the operator.
node=$(node_of "$(operator_pod)")
victim=$(field ".items[] | select(.spec.nodeName == \"$node\").metadata.name" pod main-{0,1,2})
[[ $(leader main) == "$victim" ]] || on "$(leader main)" move-leader "$victim"
eventually all_types_work
# A watch costs less than polling. Each line has the time at which a slice has lost the member.
k get endpointslices -l holdfast.io/tenant --watch-only -o json |
    jq --unbuffered -r 'select(any(.endpoints[]; .conditions.ready | not)) | "\(now * 1000 | floor) \(.metadata.name)"' >left &
throughout 5 eventually all_types_work

start=$(now_ms)
power_off "$node"
eventually all_types_work
say "20 resource types work after $(($(now_ms) - start)) ms (target: 15000)"
delays() { awk -v start="$start" '!seen[$2]++ { print $1 - start }' left; }
all_have_left() { (($(delays | wc -l) == 200)); }
eventually all_have_left
say "the member has left the first Service after $(delays | sed -n 1p) ms, and all 200 after $(delays | tail -n 1) ms"
