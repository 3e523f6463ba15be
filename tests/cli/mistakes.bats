#!/usr/bin/env bats
# The daemons' help, and the messages for common mistakes in options, settings and files.

load ../lib/common
load ../lib/expect

setup() {
    setup_kvfs
    cd "$T"
}

@test "a daemon's help is one screen with examples, and names only options that --help=all has" {
    local program option
    for program in kvfs kvcored kvsentinel kvproxy; do
        $program --help >short
        $program --help=all >all
        [ "$(wc -l <short)" -le 32 ]
        grep -A 1 '^Examples:' short | grep "^  $program "
        for option in $(grep -oE -- '--[a-z][a-z-]+' short); do grep -qe "$option\\b" all; done
        exits 2 'other than all' $program --help=most
    done
    kvcored -\? | cmp - <(kvcored --help)
}

@test "a mistyped option gets the nearest name" {
    exits 2 'did you mean allow_other\?' kvfs data mnt -o ro,allow-other
    exits 2 'did you mean maxmemory-policy\?' kvfs data mnt -o maxmemory_policy=noeviction
    exits 2 'did you mean -o writeback\?' kvfs --writeback data mnt
    exits 2 'did you mean --restart\?' kvfs --restrat mnt
    exits 2 'did you mean --maxmemory-policy\?' kvcored --maxmemory_policy=noeviction
    exits 2 'did you mean --listen\?' kvproxy --lsiten 127.0.0.1:0
    exits 2 'did you mean --check-config\?' kvsentinel --check_config none.conf
}

@test "kv config suggests the nearest setting" {
    start_server --dir data
    exits 1 'did you mean maxmemory-policy\?' kv config get maxmemory_policy
    exits 4 'did you mean maxmemory-policy\?' kv config set maxmemory_policy noeviction
    exits 4 'did you mean maxmemory-policy\?' kv config set --save maxmemory_policy noeviction
    exits 4 'did you mean maxmemory\?' kv config reset max-memory
}

@test "a password file with more than a password causes a warning" {
    local text
    for text in '# comment\nsecret\n' 'K\0secret' 'K\rsecret' 'secret\n\nother'; do
        printf '%b' "$text" >password
        exits 0 'warning: password file password has more' kvcored --unix s.sock --password-file password --check-config
    done
    for text in secret 'secret\r\n' 'secret\n\n'; do
        printf '%b' "$text" >password
        exits 0 'is valid' kvcored --unix s.sock --password-file password --check-config
        fails grep warning last.out
    done
}

@test "a list on a command line may contain spaces" {
    start_server --listen '{127.0.0.1:0, 127.0.0.1:0}'
    [ "$(tcp_address | wc -l)" = 2 ]
    is PONG kv -s "kv://$(tcp_address | cut -c 6- | paste -sd, | sed 's/,/, /')" ping
    exits 0 . kv bench -q -n 1 -c 1 -t 'set, get'
    exits 2 'quote a list' kvcored --members a, b, c
    exits 2 'b:7400 is named for two shards' kv cluster create a, b 'c, b'
    kv setup init a, 'b, c'
    is a,b,c jq -r .servers kvfs-setup/store.json
}

@test "a member that is listed twice in different letter case is rejected" {
    exits 1 'lists a:7400 twice; host names ignore letter case' kvcored --unix s.sock --dir data --members a,b,A \
        --listen 127.0.0.1:0 --check-config
}

@test "the message for a broken store.json names the cause, but no secret" {
    mkdir -m 700 kvfs-setup
    printf '{\n"format": 1,\n"password": "secret' >kvfs-setup/store.json
    exits 4 'store.json .*invalid JSON in line 3.*init --from' kv setup renew
    fails grep secret last.out
    echo '{"format": 1, "servers": ["a"]}' >kvfs-setup/store.json
    exits 4 'the field "servers" is invalid' kv setup renew
    echo '{"format": 1}' >kvfs-setup/store.json
    exits 4 'the field "servers" is missing' kv setup renew
}
