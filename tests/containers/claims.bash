# The steps of tests/containers/kubernetes that test mount.claims. Each namespace enforces the `restricted` standard.

# The names a-b/c and a/b-c would collide if the chart joined them with a dash.
CLAIMS=(app/kvfs/20Mi a-b/c/10Mi a/b-c/10M)

# claims_option NAMESPACE/NAME/SIZE...
claims_option() {
    local list entry='{"namespace": "\1", "name": "\2", "size": "\3"}'
    list=$(printf '%s\n' "$@" | sed -E "s|(.*)/(.*)/(.*)|$entry|" | paste -sd ,)
    echo "--set-json=mount.claims=[$list]"
}

set_claims() { upgrade --wait "$(claims_option "$@")"; }

# in_pod NAMESPACE/POD SCRIPT
in_pod() { timeout 120 kubectl -n "${1%/*}" exec "${1#*/}" -- bash -ec "cd /data; $2"; }

# start_idle_pod NAMESPACE POD CLAIM UID
start_idle_pod() {
    eventually start_pod "$@" 'catatonit, -P'
    kubectl -n "$1" wait --timeout 5m --for condition=Ready "pod/$2"
}

# has_size NAMESPACE/POD BYTES: df counts whole blocks of 4 KiB.
has_size() { prints "^ *$(($2 / 4096))\$" in_pod "$1" 'df -B 4096 --output=size .'; }

# fill NAMESPACE/POD: writes 30 files of 1 MiB.
fill() { in_pod "$1" 'for i in {1..30}; do openssl rand 1048576 | cat >"fill-$i"; done'; }

install_with_claims() {
    for _ in 1 2 3; do add_volume; done
    for namespace in a a-b; do create_namespace $namespace; done
    fails_with 'cannot be combined' install_chart "$(claims_option "${CLAIMS[@]}")"
    install_chart --set mount.namespaces=null "$(claims_option "${CLAIMS[@]}")" --wait
    prints 'limit: 20' in_node kv policy claims/app/kvfs
    fails_with 'not found' kubectl get pvc kvfs
    start_application writer
    expect_ready
}

separate_two_namespaces() {
    start_idle_pod a one b-c 1001
    start_idle_pod a two b-c 1002
    start_idle_pod a-b other c 1001
    in_pod a/one 'mkdir shared; echo one >shared/file'
    in_pod a/two 'echo two >>shared/file; echo two >shared/second'
    [ "$(in_pod a/one 'cat shared/*' | xargs)" = 'one two two' ]

    in_pod a-b/other 'echo other >private'
    [ "$(in_pod a-b/other 'shopt -s dotglob; echo *')" = private ]
    [ "$(in_pod a/one 'shopt -s dotglob; echo *')" = shared ]
    in_pod a/one 'test ! -e .kvfs; test ! -e ../../a-b'
}

fill_a_claim() {
    has_size a/one 10000000
    has_size a-b/other $((10 << 20))
    fails_with 'Disk quota exceeded' fill a-b/other
    in_pod a-b/other 'test -s private; test -s fill-1; test ! -e fill-11'
    in_pod a/one 'echo more >shared/third'
    expect_ready
}

change_add_and_remove_claims() {
    set_claims app/kvfs/20Mi a-b/c/40Mi a/ccache/50Mi
    has_size a-b/other $((40 << 20))
    prints '^40Mi$' kubectl get pv default.kvfs.a-b.c -o 'jsonpath={.spec.capacity.storage}'
    fill a-b/other
    start_idle_pod a added ccache 1001
    has_size a/added $((50 << 20))

    # Kubernetes keeps the removed claim while pods use it.
    fails_with 'is being deleted' set_claims "${CLAIMS[@]}"
    delete -n a pods one two
    kubectl wait --timeout 5m --for delete pv/default.kvfs.a.b-c
    prints '^more$' in_node kv get claims/a/b-c/shared/third
    expect_ready
}

add_a_removed_claim_again() {
    set_claims app/kvfs/20Mi a-b/c/40Mi a/ccache/50Mi a/b-c/10M
    start_idle_pod a one b-c 1001
    prints '^more$' in_pod a/one 'cat shared/third'
}

replace_a_released_volume() {
    delete namespace a-b
    create_namespace a-b
    upgrade --wait
    upgrade --wait # keeps the claim's new volume
    start_idle_pod a-b other c 1001
    prints '^other$' in_pod a-b/other 'cat private'
}

keep_a_claim_from_becoming_the_whole_store() {
    fails_with 'app/kvfs exists with another directory' upgrade --set-json 'mount={"claims":[],"namespaces":["app"]}'
}

evict_within_a_claim() {
    in_node kv config set maxmemory-policy allkeys-lru
    fill a/one
    in_pod a/one 'test -s fill-30; files=(fill-*); [ ${#files[@]} -lt 10 ]'
    in_pod a-b/other 'test -s private; files=(fill-*); [ ${#files[@]} -eq 30 ]'
    expect_ready
}

# The second job has another user ID, and gets the first one's result.
run_the_ccache_job_of_the_guide() {
    local uid hits=0
    sed -n '/^apiVersion: batch/,/^```/p' /src/docs/operating/containers.md | sed '$d' >job
    for uid in 1000 1001; do
        sed "s/namespace: ci/namespace: a/; s/runAsUser: 1000/runAsUser: $uid/" job | kubectl create -f -
        eventually prints '^(Succeeded|Failed)' kubectl -n a get pods -l job-name=build -o 'jsonpath={..status.phase}'
        kubectl -n a logs job/build | tee job.log
        grep -E "Hits: +$hits / +1" job.log
        delete -n a job build
        hits=1
    done
}

restart_no_pod_of_a_claim_without_the_mount() {
    uninstall_under_the_application
    kill -KILL "$(pgrep -ox writer)"
    eventually prints CreateContainerError kubectl -n app get pod writer
    [ -z "$(find /run/kvfs-helm -name claims)" ]

    delete namespace a a-b
    delete -n app pod writer
    delete pvc,pv --all
    has_no_process
}

# Follows the guide, on a store whose application has used the whole store.
switch_to_claims() {
    delete -n app pod writer
    fails_with 'app/kvfs exists with another directory' \
        upgrade --set-json 'mount.namespaces=[]' "$(claims_option app/kvfs/20Mi)"
    upgrade --wait --set-json 'mount.namespaces=[]' "$(claims_option app/data/20Mi)"
    kubectl wait --timeout 5m --for delete pv/default.kvfs.app
    in_node kv mv files claims/app/data/files
    start_idle_pod app writer data 1000
    prints '^1$' in_writer cat /data/files/1
}

test_claims() {
    local writer_directory=claims/app/kvfs/
    step install_with_claims
    step separate_two_namespaces
    step fill_a_claim
    step delete_the_pod_of_the_mount
    step change_add_and_remove_claims
    step add_a_removed_claim_again
    step replace_a_released_volume
    step keep_a_claim_from_becoming_the_whole_store
    step evict_within_a_claim
    step run_the_ccache_job_of_the_guide
    step restart_no_pod_of_a_claim_without_the_mount
}
