# No program repeats the password of a URL, wherever that URL is misplaced or mistyped.

load ../lib/common
load ../lib/expect

# hides COMMAND...: asserts that the command fails with a message that lacks the password.
hides() {
    local message status=0
    message=$(timeout 20 "$@" 2>&1 </dev/null) || status=$?
    if [[ $status != [1-4] || -z $message || $message == *hunter* ]]; then
        echo "$*: status $status: $message" >>"$T/shown"
    fi
}

@test "no message repeats the password of a URL" {
    is_long
    local url setting
    cd "$T"
    export KV_STORE=kv+unix://$T/none
    for url in kv://user:hunter2@127.0.0.1:0 kv://:hunter2,hunter3@127.0.0.1:0 'http://user:hunter2@hunter/3@[::1' \
        user:hunter2@127.0.0.1:0 kvs+sentinel://user:hunter2@127.0.0.1:0/name; do
        hides kv -s "$url" ping
        hides kv replicaof "$url"
        hides kv forget "$url"
        hides kv failover "$url"
        hides kv sentinel add "$url"
        hides kv cluster create "$url"
        hides kv cluster create --sentinels "$url" 127.0.0.1:0
        hides "$KV_BIN/kvfs" "$url" "$T/none"
        hides "$KV_BIN/kvproxy" "$url"
        for setting in listen replica-of announce http; do hides "$KV_BIN/kvcored" "--$setting" "$url"; done
        for setting in listen sentinels etcd 'monitor cache { nodes'; do
            echo "$setting = {\"$url\"} ${setting//[a-z ]/}" | sed 's/{$/}/' >sentinel.conf
            hides "$KV_BIN/kvsentinel" -c sentinel.conf
        done
        [[ $url == kv://user* ]] || continue
        hides kv "$url" ping
        hides kv "--stor3=$url" ping
        hides kv --timeout "$url" ping
        hides kv --password-file "$url" ping
        hides kv ping "$url"
        hides kv get "$url"
        hides kv import "$url"
        hides kv load "$url"
        hides kv sentinel check "$url"
        hides kv help "$url"
        hides "$KV_BIN/kvfs" "$T/none" "$url"
        hides "$KV_BIN/kvfs" "$T/none" "$T/none" "$url"
        hides "$KV_BIN/kvfs" "--store=$url" "$T/none"
        hides "$KV_BIN/kvcored" "$url"
        hides "$KV_BIN/kvcored" "--store=$url"
        hides "$KV_BIN/kvcored" --config "$url"
        hides "$KV_BIN/kvcored" --maxmemory "$url"
        hides "$KV_BIN/kvproxy" "--stor3=$url"
        hides "$KV_BIN/kvsentinel" "$url"
        hides "$KV_BIN/kvsentinel" "--etcd=$url"
        hides "$KV_BIN/kvsentinel" none "$url"
        echo "$url" >sentinel.conf
        hides "$KV_BIN/kvsentinel" sentinel.conf
    done
    fails cat "$T/shown"
}

@test "a server's error for a URL in place of a key does not repeat the password" {
    start_server
    hides kv get kv://user:hunter2@127.0.0.1:0/key
    hides kv mv key kv://user:hunter2@127.0.0.1:0/key
    fails cat "$T/shown"
}
