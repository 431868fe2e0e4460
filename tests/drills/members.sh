# shellcheck shell=bash
# Sourced by the drills that kill and restart members 1 to 3 of a `holdfastctl dev-cluster` in $work.
# The variables HOLDFAST and HOLDFASTCTL name the programs, unless they are on PATH.

# shellcheck source=tests/drills/checks.sh
. "$(dirname "${BASH_SOURCE[0]}")/checks.sh"
holdfast=$(require "${HOLDFAST:-holdfast}" Holdfast)
holdfastctl=$(require "${HOLDFASTCTL:-holdfastctl}" Holdfast)

members=()
# Further flags of all members.
member_flags=()
remove_cluster() {
    stop KILL "${members[@]}"
    rm -rf "$work"
}
trap remove_cluster EXIT

is_listening() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
# A run of unused ports, below those of outgoing connections. The members take numbers 0, 10 and 20
# of it for clients, and 1, 11 and 21 for peers.
ports=()
for ((port = 20000 + RANDOM % 10000; ${#ports[@]} < 22; port++)); do
    if is_listening "$port"; then ports=(); else ports+=("$port"); fi
done
client_url() { echo "https://127.0.0.1:${ports[$1 * 10 - 10]}"; }
peer_url() { echo "https://127.0.0.1:${ports[$1 * 10 - 9]}"; }

must 'cannot create the cluster' "$holdfastctl" dev-cluster --no-start --dir="$work" \
    --base-port="${ports[0]}" --holdfast="$holdfast"
certs=$work/certs

# ctl_as USER ENDPOINTS ARGUMENT…
ctl_as() {
    "$holdfastctl" --cacert="$certs/ca.crt" --cert="$certs/client-$1.crt" \
        --key="$certs/client-$1.key" --endpoints="$2" "${@:3}"
}
ctl() { ctl_as root "$(client_url 1),$(client_url 2),$(client_url 3)" "$@"; }
# curl_as USER ARGUMENT…
curl_as() {
    curl -sS --max-time 10 --cacert "$certs/ca.crt" --cert "$certs/client-$1.crt" \
        --key "$certs/client-$1.key" "${@:2}"
}
is_ready() { curl_as anyone --fail "$(client_url "$1")/readyz"; }

# start_member NUMBER [FLAG…]
start_member() {
    "$work/start-m$1" "${member_flags[@]}" "${@:2}" 2>>"$work/m$1.log" &
    members[$1]=$!
}
# stop_member SIGNAL NUMBER
stop_member() {
    stop "$1" "${members[$2]}"
    unset "members[$2]"
}
rejoin() {
    start_member "$1"
    wait_for "member $1 does not become ready" is_ready "$1"
}
start_cluster() {
    local n
    for n in 1 2 3; do start_member "$n"; done
    for n in 1 2 3; do wait_for "member $n does not become ready" is_ready "$n"; done
}

password=$(openssl rand -hex 16)
# add_user NAME PREFIX: a user with $password and a certificate, who may use only this prefix.
add_user() {
    must 'cannot create the role' ctl role add "$1"
    must 'cannot create the role' ctl role grant-permission "$1" readwrite --prefix "$2"
    must 'cannot create the user' ctl user add "$1:$password"
    must 'cannot create the user' ctl user grant-role "$1" "$1"
    must 'cannot create the certificate' "$holdfastctl" cert create-client "$1" --out="$certs"
}
