# A change waits while the cluster is paused, and its restart then waits for the disruption budget.
use_cluster --set clusters.main.members=1,clusters.main.podDisruptionBudget=false,clusters.main.pod.shutdownDelaySeconds=1
uid=$(field .metadata.uid pod main-0)
is_untouched() { field ".metadata | .uid == \"$uid\" and .deletionTimestamp == null" pod main-0; }

change 'paused: true, pod: {annotations: {restart: now}}' hfc main
reports Paused hfc main
k delete networkpolicy/main service/main configmap/main-bootstrap
eventually k get service/main configmap/main-bootstrap
new_tenant shop
throughout 12 is_untouched
refuses NotFound k get networkpolicy main

k create poddisruptionbudget own --selector=holdfast.io/cluster=main --min-available=1
change 'paused: false' hfc main
reports EvictionPending hfc main
is_untouched
k get networkpolicy main
k delete poddisruptionbudget own
wait_for_clusters
field .metadata.annotations.restart pod main-0
eventually has_key shop
