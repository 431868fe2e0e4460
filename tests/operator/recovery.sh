# Keys, restores and recoveries.

# A single member suffices where no quorum is at stake.
one_member=(--set 'clusters.main.members=1,clusters.main.pod.shutdownDelaySeconds=1,operator.replicas=1')

# await_condition TYPE REGEX [CLUSTER]: waits for "STATUS REASON MESSAGE" of the present generation.
await_condition() {
    within 300 prints "^($2)" field ".metadata.generation as \$now | .status.conditions[]
        | select(.type == \"$1\" and .observedGeneration == \$now) | \"\(.status) \(.reason) \(.message)\"" hfc "${3:-main}"
}
# manifests OBJECT…: prints several objects without status, UID and finalizers.
manifests() { field '.items[] |= (del(.status) | .metadata |= {name, namespace, labels})' "$@"; }
set_recovery_secret() {
    k create secret generic holdfast-recovery "$@" --dry-run=client -o json | k replace -f -
}
