# A bad image reaches only one cluster, and a good one reaches one cluster after the other.
use_clusters --set clusters.main.pod.shutdownDelaySeconds=1,clusters.second.pod.shutdownDelaySeconds=1
images() { configure --set "clusters.main.image=$1,clusters.second.image=$1" "${@:2}"; }
reason_is() { field ".status.conditions[] | select(.type == \"Finalized\") | .reason == \"$2\"" hfc "$1"; }
waiting_cluster() { field '.items[] | select(any(.status.conditions[]; .reason == "WaitingForCluster")).metadata.name' hfc; }
members_with() { field "[.items[] | select(.spec.containers[0].image == \"$2\")] | length == $1" pod {main,second}-{0,1,2}; }

bad=registry.example/holdfast:missing
images "$bad"
eventually members_with 1 "$bad"
eventually waiting_cluster
spared=$(waiting_cluster)
# Neither a new operator nor a new pod gives it the image.
# Given both pods, kubectl can miss that the second one was replaced, and wait for ever.
k delete pod "$(operator_pod)"
k delete pod "$spared-0"
within 300 is_healthy "$spared"
members_with 1 "$bad"

good=registry.example/holdfast:0.4.0
images "$good"
within 600 members_with 6 "$good"
wait_for_clusters
field "[.items | sort_by(.metadata.creationTimestamp)[3:][].metadata.name] | all(startswith(\"$spared\"))" pod {main,second}-{0,1,2}

if [[ $image ]]; then
    echo 'skipped: the finalization needs the test level of a debug build' >&3
    return
fi
# One cluster is finalized on request, and the other after its period.
eventually reason_is main Finalized
level=$(($(field .status.formatLevel hfc main) + 1))
variable='[{"name": "TEST_HOLDFAST_NEXT_LEVEL", "value": "1"}]'
next_release() { images "$good" --set-json "clusters.main.pod.env=$variable,clusters.second.pod.env=$variable" "$@"; }
next_release
within 300 reason_is main Reversible
within 300 reason_is second Reversible
next_release --set "clusters.main.upgrade.finalizeLevel=$level"
eventually reason_is main Finalized
prints "Format level: $level," on main-0 upgrade status
prints 'can still be undone' on second-0 upgrade status
next_release --set clusters.second.upgrade.finalizeAfter=30s
eventually field ".status.formatLevel == $level" hfc second
