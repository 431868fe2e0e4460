# The page's commands continue a cluster that has no backup from its last member.
use_clusters
apply Tenant apps shop 'deletionPolicy: Delete, clusterSelector: {matchLabels: {name: second}}'
await_tenant shop
as shop put owner of-shop
new_tenant stray
# After a linearizable read, the survivor has that write.
on second-1 get owner
# Otherwise the operator could replace the first member before the second is lost.
kill_operator
lose_volumes second-0 second-2
start_operator
reports NoQuorum hfc second

# A tenant that is missing from its cluster may have been moved to the unavailable one.
on main-0 tenant rename "$(name_of stray)" elsewhere
k -n apps delete tenant stray --wait=false
reports ClusterUnavailable tenant stray -n apps

commands_of "$clusters_page" | sed -En 's/main/second/g; /^(ready|ctl)\(/p; /^survivor=/,/^ready$/p' >commands.sh
timeout --foreground 10m bash -euxo pipefail commands.sh
wait_for_clusters
field '.status.readyMembers == 3' hfc second
eventually has_key shop
eventually refuses NotFound k -n apps get tenant stray
