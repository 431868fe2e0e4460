# shellcheck shell=bash disable=SC2154
# Sourced by tests/drills/packages: the few commands of docker that docs/operations/install.md uses,
# on top of skopeo, umoci and runc. User, command, variables and volumes come from the image's
# configuration. All containers have a read-only root, no capabilities, and the drill's network.

bundle=$work/bundle
runc() { command runc --root "$work/runc" "$@"; }
# As root, skopeo keeps a cache in /var/lib.
skopeo() { unshare --mount sh -c 'mount -t tmpfs tmpfs /var/lib && exec skopeo "$@"' skopeo "$@"; }

docker() {
    case $1 in
    load) load_image "$3" ;;
    run) run_container "${@:2}" ;;
    exec) runc exec "${@:2}" ;;
    *) fail "docker $1 is not emulated" ;;
    esac
}

# Reads the file in the way of `docker load`, by the name that the image has in it.
load_image() {
    skopeo --insecure-policy copy --quiet "docker-archive:$1:$image" "oci:$work/layout:loaded"
    umoci unpack --image "$work/layout:loaded" "$bundle"
    skopeo inspect --config "oci-archive:$1" | jq .config >"$work/image.json"
}

# volume SOURCE:TARGET[:ro]: prints the mount. A new volume is a copy of the image's directory.
volume() {
    local source target mode
    IFS=: read -r source target mode <<<"$1"
    if [[ $source != /* ]]; then
        source=$work/volumes/$source
        mkdir -p "$work/volumes"
        [[ -e $source ]] || cp -a "$bundle/rootfs$target" "$source" || mkdir "$source"
    fi
    jq -n '{type: "bind", source: $ARGS.positional[0], destination: $ARGS.positional[1],
        options: ["bind", $ARGS.positional[2]]}' --args "$source" "$target" "${mode:-rw}"
}

# With -d, it returns when the server is ready. Its output is in $work/NAME.log.
run_container() {
    local name=once$RANDOM detach=false user path variables=() volumes=() anonymous=()
    user=$(jq -r .User "$work/image.json")
    while [[ $1 != "$image" ]]; do
        case $1 in
        -d) detach=true ;;
        --read-only) ;;
        --name) name=$2 && shift ;;
        --user) user=$2 && shift ;;
        -e) variables+=("$2") && shift ;;
        -v) volumes+=("$2") && shift ;;
        -p) shift ;;
        *) fail "docker run: $1 is neither emulated nor the image $image" ;;
        esac
        shift
    done
    shift
    [[ $user == *:* ]] || user+=:0
    for path in $(jq -r '.Volumes | keys[]' "$work/image.json"); do
        [[ "${volumes[*]} " == *":$path "* ]] || anonymous+=("$name${path//\//-}:$path")
    done
    mkdir -p "$work/containers/$name"
    for path in "${anonymous[@]}" "${volumes[@]}" /etc/{hosts:/etc/hosts,resolv.conf:/etc/resolv.conf}:ro; do
        volume "$path"
    done | jq -s --slurpfile spec "$bundle/config.json" --slurpfile image "$work/image.json" \
        --arg root "$bundle/rootfs" --arg user "$user" --arg env "$(printf '%s\n' "${variables[@]}")" \
        --arg command "$(printf '%s\n' "$@")" '. as $mounts | $image[0] as $image | $spec[0]
        | .root = {path: $root, readonly: true}
        | .mounts = [.mounts[] | select(.destination | test("^/(proc|dev)"))] + $mounts
        | .linux.namespaces |= map(select(.type != "network"))
        | .process += {terminal: false, capabilities: {}, rlimits: [],
            user: ($user | split(":") | map(tonumber) | {uid: .[0], gid: .[1]}),
            env: ($image.Env + ($env | split("\n"))),
            args: ($image.Entrypoint + if $command == "" then $image.Cmd else $command | split("\n") end)}
        ' >"$work/containers/$name/config.json"
    if [[ $detach == false ]]; then
        timeout -k 5 60 runc --root "$work/runc" run --bundle "$work/containers/$name" "$name"
        return
    fi
    : >"$work/$name.log"
    runc run --bundle "$work/containers/$name" "$name" >"$work/$name.log" 2>&1 &
    containers[$name]=$!
    [[ -n ${no_wait:-} ]] || wait_until_ready "$name"
}
declare -A containers=()

# Stops all containers with the image's signal. Each must end by itself and report success.
stop_containers() {
    local name
    for name in "${!containers[@]}"; do
        runc kill "$name" "$(jq -r .StopSignal "$work/image.json")"
        wait_for "$name does not stop" eval "! kill -0 ${containers[$name]}"
        wait "${containers[$name]}" || fail "$name has ended with status $?"
        rm "$work/$name.log"
    done
    containers=()
}

remove_containers() {
    local name
    for name in $(runc list --quiet); do runc delete --force "$name"; done
}
