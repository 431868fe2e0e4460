# A member with a damaged raft log is replaced, but not while its cluster is paused.
use_cluster
new_tenant shop
claim() { field .metadata.uid pvc data-main-1; }
old=$(claim)
start_checker shop

change 'paused: true' hfc main
reports Paused hfc main
signal STOP main-1
find "$(volume data-main-1)" -name '0*.log' -print -exec shred --iterations=1 --size=1M {} + | grep .
signal KILL main-1
reports 'Paused.*main-1 has a damaged raft log' hfc main
throughout 12 has_voters 3
[[ $(claim) == "$old" ]]

change 'paused: false' hfc main
wait_for_clusters
finish_checker replacement
has_voters 3
[[ $(claim) != "$old" ]]
via=$(url main-1.main-members) eventually has_key shop
