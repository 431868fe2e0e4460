# A cluster on one node keeps running there, although its record was lost and its spec no longer says
# that members may share a node. It also does so through the upgrade of its members.
kubectl cordon node-2 node-3
use_release previous
use_cluster --set clusters.main.pod.shutdownDelaySeconds=1,clusters.main.pod.distinctNodes=false
stop_operator
k delete configmap main-bootstrap
start_operator
eventually field '.data.distinctNodes == "false"' configmap main-bootstrap

use_release current
apply_crds
scenario_flags=(--set 'clusters.second=null,clusters.main.pod.shutdownDelaySeconds=1')
configure
within 300 field 'all(.items[]; .spec.containers[0].image | endswith(":previous") | not)' pod main-{0,1,2}
wait_for_clusters
field 'any(.status.conditions[]; .reason == "QuorumOnOneNode")' hfc main
