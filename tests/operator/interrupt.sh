# Holds a move in a phase, and kills a process there.

# Copying sends the data, and only Fenced sends the leases. So `stall_moves` can hold either.
enter_phase() {
    [[ $1 != Copying ]] || stall_moves
    order_move mover "$to" 'hold: true'
    if [[ $1 == Fenced || $1 == Aborting ]]; then
        await_phase Following
        stall_moves
        change 'hold: false' "$move"
        await_phase Fenced
    fi
    [[ $1 == Following ]] || eventually moves_are_stalled
    if [[ $1 == Aborting ]]; then
        filter tcp dport 2382 drop
        change 'abort: true' "$move"
    fi
    await_phase "$1"
}

accepts_write() { via=$(url "$1") as mover put probe '' --command-timeout=1s; }
# refuses_write CLUSTER: the cluster responds that it does not serve the tenant, or does not know the
# tenant's CA. A timeout proves nothing, so the write is repeated. One accepted write is a failure.
refuses_write() {
    local deadline=$((SECONDS + 180)) output
    while ((SECONDS < deadline)); do
        if output=$(via=$(url "$1") as mover put probe '' 2>&1); then
            fail "$1 has accepted a write"
        fi
        [[ ! $output =~ 'tenant is not served here'|'server does not trust the CA' ]] || return 0
        sleep 0.5
    done
    fail "$1 has neither accepted nor refused a write: $output"
}

# interrupt_move PHASE VICTIM: moves from $from to $to, and swaps the two if the tenant has moved.
interrupt_move() {
    echo "== $1: killing the $2"
    start_checker mover -source "$(url "$from")" -target "$(url "$to")"
    enter_phase "$1"
    case $2 in
    operator) kill_operator ;;
    source) crash "$(leader "$from")" ;;
    target) crash "$(leader "$to")" ;;
    esac
    eventually as bystander put probe ''
    eventually leader "$from"
    if [[ $1 == Fenced || $1 == Aborting ]]; then
        refuses_write "$from"
        reports fenced "$move"
    else
        eventually accepts_write "$from"
    fi
    refuses_write "$to"
    heal
    # The tenant does not need the operator to get out of any phase.
    eventually as mover put probe ''
    [[ $2 != operator ]] || start_operator
    change 'hold: false' "$move"
    await_phase 'Moved|Aborted'
    outcome=$(field .status.phase "$move")
    if [[ $outcome == Moved ]]; then
        [[ $1 != Aborting ]]
        read -r from to <<<"$to $from"
    fi
    await_route mover "$from"
    finish_checker "$2 killed, $outcome"
    refuses_write "$to"
    (($(as mover lease list | wc -l) > 10000))
    wait_for_clusters
}

interrupt_moves() {
    local victim outcome from=main to=second
    use_clusters
    new_tenant bystander
    new_tenant mover
    fill mover -megabytes=2 -leases=10000
    for victim in operator source target; do interrupt_move "$1" "$victim"; done
}
