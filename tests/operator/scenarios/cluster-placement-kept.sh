# A cluster of the previous release keeps running on one node, through the upgrade of its members.
kubectl cordon node-2 node-3
use_release previous
use_cluster --set clusters.main.pod.shutdownDelaySeconds=1

use_release current
apply_crds
configure
within 300 field 'all(.items[]; .spec.containers[0].image | endswith(":previous") | not)' pod main-{0,1,2}
wait_for_clusters
field 'any(.status.conditions[]; .reason == "QuorumOnOneNode")' hfc main
