# shellcheck shell=bash disable=SC2154
# Sourced by `run`: the suites in which an HTTP/2 library or a proxy makes our own six checks.
# See docs/reference/clients.md, "HTTP/2 libraries and proxies".

# shellcheck disable=SC2034 # tests/clients/run reads it.
declare -A own_checks=(
    [grpc-go]=6 [grpc-go-3.5.0]=6 [grpcio]=18 [grpc-java]=6 [grpc-js]=6 [curl]=6
    [haproxy]=6 [nginx]=6 [envoy]=6
)
PATH=$PATH:/usr/sbin

# build_go PROGRAM MODULE-FILE
build_go() { go -C "$here/go" build -buildvcs=false -modfile="$2" -o "$cache/$1" .; }
install_grpc-go() { build_go grpc-go go.mod; }
test_grpc-go() { "$cache/grpc-go" "$url"; }
install_grpc-go-3.5.0() { build_go grpc-go-3.5.0 v3.5.0.mod; }
test_grpc-go-3.5.0() { "$cache/grpc-go-3.5.0" "$url"; }

install_grpcio() { install_requirements "$here/grpcio/requirements.txt" "$cache/grpcio"; }
# The C core sends an address list and a socket's path as `:authority`. Port 1 refuses connections.
test_grpcio() {
    "$cache/grpcio/bin/python" "$here/grpcio/calls.py" \
        "127.0.0.1:$port" "ipv4:127.0.0.1:1,127.0.0.1:$port" "unix://$work/clients.sock"
}

install_grpc-java() { install_jetcd; }
test_grpc-java() { java -cp "$(<"$cache/jetcd-class-path")" "$here/jetcd/Calls.java" "$url"; }

install_grpc-js() {
    mkdir -p "$cache/grpc-js"
    cp "$here"/etcd3-js/package{,-lock}.json "$cache/grpc-js"
    npm ci --prefix="$cache/grpc-js" --ignore-scripts --no-audit --no-fund --loglevel=error
}
test_grpc-js() { NODE_PATH=$cache/grpc-js/node_modules node "$here/etcd3-js/calls.js" "$url"; }

install_curl() { curl --version | grep -w HTTP2 >/dev/null || die 'curl with HTTP/2 is missing'; }
# A process of its own, because `set -e` has no effect where the suites are called.
test_curl() { "$here/curl" "$url"; }

# through_proxy FILE COMMAND…: starts the proxy, and runs the Go client through it.
through_proxy() {
    local proxy front deadline=$((SECONDS + 60))
    front=$(unused_port 12000)
    sed -e "s/PROXY_PORT/$front/" -e "s/SERVER_PORT/$port/" "$here/proxies/$1" >"$1"
    "${@:2}" &
    proxy=$!
    until is_listening "$front" || ((SECONDS > deadline)); do sleep 0.2; done
    "$cache/grpc-go" "http://127.0.0.1:$front"
    kill -9 "$proxy"
}
install_proxy() {
    command -v "$1" >/dev/null || die "$1 is not on PATH: install it"
    install_grpc-go
}
install_haproxy() { install_proxy haproxy; }
test_haproxy() { through_proxy haproxy.cfg haproxy -db -f haproxy.cfg; }
install_nginx() { install_proxy nginx; }
test_nginx() { through_proxy nginx.conf nginx -e stderr -p "$work" -c nginx.conf; }
install_envoy() { install_proxy envoy; }
test_envoy() { through_proxy envoy.yaml envoy --disable-hot-restart --concurrency 1 -c envoy.yaml; }
