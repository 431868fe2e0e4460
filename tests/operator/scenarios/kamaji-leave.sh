# A control plane that is too large for one response leaves by the way that the error names. The
# smallest memory budget makes 7 MiB too large.
use_clusters "${one_member[@]}" --set clusters.second.members=1 --set-string clusters.main.settings.memory-budget-bytes=16777216
use_kamaji
kamaji_tenant shop Delete
kamaji_tenant elsewhere Delete second
add_control_plane shop tenant--apps--shop
await_control_plane shop tenant--apps--shop
head -c 750000 /dev/urandom | base64 -w0 >large
for number in {1..10}; do inside shop create configmap "large-$number" --from-file=large; done

change 'dataStore: tenant--apps--elsewhere' tcp shop -n apps
job=$(migration_job shop)
eventually prints 'raise --memory-budget-bytes' k -n kamaji-system logs "$job"
configure --set-string clusters.main.settings.memory-budget-bytes=33554432
wait_for_clusters
# Kamaji starts the Job again, also if it has failed for good.
k -n kamaji-system delete "$job" --ignore-not-found
await_migration shop tenant--apps--elsewhere
eventually inside shop get configmap large-10 -o name
eventually write_config_maps shop later 1
