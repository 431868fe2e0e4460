# The images have libraries, and links to /programs, where each container has $work/programs. That
# saves importing hundreds of megabytes on each node, and again after each build.

on_all_nodes() {
    local node
    for node in "${nodes[@]}"; do on_node "$node" "$@"; done
}

# import_image NAME CONFIG: makes an image of the directory `root`, and removes that.
import_image() {
    tar -C root -cf layer.tar .
    jq -n --arg layer "sha256:$(openssl sha256 -r layer.tar | cut -c1-64)" --argjson config "$2" \
        --arg architecture "$(dpkg --print-architecture)" \
        '{$architecture, os: "linux", $config, rootfs: {type: "layers", diff_ids: [$layer]}}' >config.json
    jq -n --arg name "$1" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >manifest.json
    tar -cf image.tar layer.tar config.json manifest.json
    on_all_nodes ctr images import "$PWD/image.tar"
    rm -r root layer.tar image.tar
}

# link_programs DIRECTORY NAME…: for programs in that directory of /programs.
link_programs() {
    local name library
    mkdir -p root/usr/local/bin
    for name in "${@:2}"; do ln -s "/programs/$1/$name" root/usr/local/bin; done
    # conda-forge's Kubernetes programs need the dynamic loader, although ldd calls them static.
    for library in $(ldd /bin/sh programs/*/* 2>/dev/null | grep -oP '\s\K/\S+' | sort -u); do
        install -D "$library" "root$library"
    done
    # Without it, the loader does not find the libraries of a compiler outside /usr.
    install -D /etc/ld.so.cache root/etc/ld.so.cache
}

# Running containers keep their programs.
load_programs() {
    install -CD -t "$work/programs/current" "$programs"/holdfast{,ctl,-operator}
    [[ ! -e $previous_programs ]] || install -CD -t "$work/programs/previous" "$previous_programs"/holdfast{,ctl,-operator}
}

load_images() {
    local tag name=registry.example/holdfast:current
    load_programs
    for tag in current previous; do
        link_programs "$tag" holdfast{,ctl,-operator}
        install -D -m 0644 {,root}/etc/ssl/certs/ca-certificates.crt
        install -d -m 1777 root/tmp root/var/lib/etcd
        import_image "registry.example/holdfast:$tag" "$(jq -n --arg user 65532:65532 --arg created '' --arg architecture '' \
            --arg version '' --arg commit '' --arg layer '' -f "$repository/deploy/packaging/image-config.jq" | jq .config)"
    done
    if [[ $image ]]; then
        on_all_nodes ctr images import "$image"
        name=docker.io/library/$(tar -xOf "$image" manifest.json | jq -r '.[0].RepoTags[0]')
    fi
    on_all_nodes ctr images tag --force "$name" registry.example/holdfast:0.{3,4}.0

    install -D -t root/usr/local/bin "$(command -v busybox)"
    import_image registry.example/pause:1 '{"Cmd": ["/usr/local/bin/busybox", "sleep", "9999999"]}'
    # shellcheck disable=SC2046
    install -CD -t programs/kubernetes $(command -v kube-{apiserver,controller-manager,scheduler}) "$kamaji/kamaji"
    link_programs kubernetes kube-{apiserver,controller-manager,scheduler}
    ln -s /programs/kubernetes/kamaji root/kamaji
    install -d -m 1777 root/tmp
    name=registry.example/kube-apiserver:v1.34.3
    import_image "$name" '{"Env": ["PATH=/usr/local/bin"], "User": "65532:65532"}'
    # Kamaji v1.0.0 accepts no newer Kubernetes than v1.30.2, but its flags work with these programs.
    on_all_nodes ctr images tag "$name" registry.k8s.io/kube-{apiserver,controller-manager,scheduler}:v1.30.2 \
        docker.io/clastix/kamaji:v1.0.0
}
