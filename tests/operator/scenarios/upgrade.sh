# With DNS caches of 30 s and a slow kube-proxy, an upgrade restarts the leader last, and hardly
# pauses writes.
use_cluster
cache_dns
new_tenant hosted
start_api_server hosted
last=$(leader main)

start_checker hosted
lag_services
configure --set clusters.main.image=registry.example/holdfast:0.4.0,clusters.main.settings.max-connection-age=15s
wait_for_clusters
rm lag
finish_checker upgrade
field 'all(.items[].spec.containers[0].image; endswith(":0.4.0"))' pod main-{0,1,2}
prints "$last" field '.items | max_by(.metadata.creationTimestamp).metadata.name' pod main-{0,1,2}
# A stale address pauses writes for 20 to 30 s. One request that times out takes 5 s.
((pause_ms < 10000))
# The checker's few connections can miss a stale route, but hardly all those of the API server.
not grep -E 'dial tcp [0-9.]+:2379: (i/o timeout|connect: )' api.log

# The API server has about 60 connections for new calls, and the last member starts without any. Its
# watches stay on up to 60 old connections to the other members.
is_balanced() {
    for pod in main-{0,1,2}; do
        metric "$pod" "holdfast_tenant_connections{tenant=\"$(name_of hosted)\"}"
    done | jq -ces '., length == 3 and min > add / 10'
}
eventually is_balanced
eventually all_types_work
