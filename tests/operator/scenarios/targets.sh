# Prints measurements beside their targets. Use release builds on an idle machine.
use_clusters
start=$(now_ms)
new_tenant large
say "a Secret works after $(($(now_ms) - start)) ms (target: 5000)"

change 'quota: 2Gi' tenant large -n apps
await_tenant large
fill large -megabytes=1000
start_checker large
start=$SECONDS
order_move large second
k wait "$move" --for=condition=Complete --timeout=15m
finish_checker "1 GB moved in $((SECONDS - start)) s (target: a pause of 3000 ms)"

start=$SECONDS
for n in {1..500}; do object Tenant other "t$n" 'quota: 5Mi, connections: 10'; done | kubectl create -f - >/dev/null
all_are_ready() { (($(k -n other get tenants | grep -cw True) == 500)); }
within 600 all_are_ready
say "500 tenants are ready after $((SECONDS - start)) s (target: 120)"
node=$(node_of "$(operator_pod)")
pid=$(on_node "$node" ctr tasks list | awk -v id="$(container "$(operator_pod)")" '$1 == id { print $2 }')
say "the operator's peak is $(on_node "$node" cat "/proc/$pid/status" | awk '/VmHWM/ { print int($2 / 1024) }') MiB (target: 128)"
