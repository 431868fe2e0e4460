# Assertions. `set -e` does not apply inside a function that these call: join its steps with `&&`.

# Prints to the scenario's log, and to the terminal.
say() { echo "$*" && echo "               $*" >&3; }
fail() { echo "$*" >&2 && exit 1; }
now_ms() { date +%s%3N; }

# within SECONDS COMMAND…: repeats the command until it succeeds. Long waits poll less often.
within() {
    local began=$SECONDS output
    until output=$("${@:2}" 2>&1); do
        ((SECONDS - began < $1)) || fail "$output"$'\n'"not within $1 s: ${*:2}"
        sleep "$((SECONDS - began < 4 ? 500 : SECONDS - began < 20 ? 1000 : 2000))e-3"
    done
}
eventually() { within 180 "$@"; }
# `kubectl wait` fails, instead of waiting, for a definition that has no conditions yet.
await_crds() { eventually kubectl wait crd --all --for=condition=Established; }
# throughout SECONDS COMMAND…: for what must not happen, which has no event to wait for.
throughout() {
    local deadline=$((SECONDS + $1))
    while ((SECONDS < deadline)); do
        "${@:2}" || fail "not for $1 s: ${*:2}"
        sleep 0.5
    done
}
# Unlike `!`, this stops a script. It accepts any failure, even a timeout, so prefer `refuses`.
not() { ! "$@"; }
# prints REGEX COMMAND…: the command succeeds with such an output.
prints() {
    local output status=0
    output=$("${@:2}" 2>&1) || status=$?
    echo "$output"
    [[ $status == 0 && $output =~ $1 ]]
}
# refuses REGEX COMMAND…: the command fails with such an output.
refuses() { prints "$1" not "${@:2}"; }

# A further `-n` selects another namespace. Garbage collection is a quarter of kubectl's CPU time.
k() { GOGC=1000 kubectl -n holdfast "$@"; }
# field FILTER OBJECT…: prints the result of jq's filter, and fails if that is false or null.
field() { k get "${@:2}" -o json | jq -er "$1"; }
# condition OBJECT…: prints "STATUS REASON MESSAGE" for the object's present generation.
condition() {
    field 'select(.status.observedGeneration == .metadata.generation) | .status.conditions[]
        | select(.type == "Ready" or .type == "Complete") | "\(.status) \(.reason) \(.message)"' "$@"
}
is_ready() { prints ^True condition "$@"; }
# reports REGEX OBJECT…: waits until the object is not ready, for such a reason.
reports() { eventually prints "^False .*($1)" condition "${@:2}"; }

diagnose() {
    local namespace pod
    kubectl get nodes,pods,pvc,endpointslices -A -o wide | head -n 70
    kubectl get holdfastclusters,tenants,tenantmoves -A -o json |
        jq -c '.items[:40][] | [.kind, .metadata.name, .status.phase, (.status.conditions[]? | .reason, .message)]'
    kubectl events -A | tail -n 20
    kubectl get pods -A --no-headers | while read -r namespace pod _; do
        echo "== $namespace/$pod"
        kubectl -n "$namespace" logs "$pod" --all-containers --previous --tail=5 2>/dev/null
        kubectl -n "$namespace" logs "$pod" --all-containers --tail=15
    done
}
