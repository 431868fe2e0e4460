# A cluster grows to five members and shrinks to three, without a restart of the first three.
use_cluster --set clusters.main.pod.distinctNodes=false
new_tenant shop
before=$(processes)
start_checker shop

configure --set clusters.main.members=5
wait_for_clusters
has_voters 5
via=$(url main-4.main-members) eventually has_key shop

lag_services
configure
wait_for_clusters
has_voters 3
eventually refuses NotFound k get pod main-3
rm lag
finish_checker '3, 5, 3'
# A route to a vanished pod pauses writes for 20 s.
((pause_ms < 10000))
[[ $(processes) == "$before" ]]
