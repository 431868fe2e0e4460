# With one member cut off from its peers, all resource types work again within 15 s.
use_cluster
new_tenant hosted
start_api_server hosted
eventually all_types_work
victim=$(leader main)
prints '^[1-9]' metric "$victim" "holdfast_tenant_connections{tenant=\"$(name_of hosted)\"}"

cut_off "$victim"
start=$(now_ms)
eventually all_types_work
elapsed=$(($(now_ms) - start))
say "20 resource types work after $elapsed ms"
((elapsed <= 15000))
throughout 5 all_types_work

# An administrator still reaches the member, and the operator does not replace it.
eventually on "$victim" endpoint status
reports Degraded hfc main
before=$(processes)
heal
wait_for_clusters
[[ $(processes) == "$before" ]]
