# An API server with writers and watchers loses nothing through a drain of each node, and a power loss.
use_cluster
new_tenant hosted
start_api_server hosted

start_checker hosted -api "$api"
for node in "${nodes[@]}"; do
    drain "$node"
    eventually all_types_work
    kubectl uncordon "$node"
    wait_for_clusters
    field '[.items[].spec.nodeName] | unique | length == 3' pod main-{0,1,2}
done
finish_checker 'three drains'

start_checker hosted -api "$api"
node=$(node_of "$(leader main)")
power_off "$node"
start=$SECONDS
eventually all_types_work
say "20 resource types work $((SECONDS - start)) s after the leader's power loss"
power_on "$node"
wait_for_clusters
finish_checker 'power loss'
