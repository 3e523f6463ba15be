#!/usr/bin/env bats
# An operator runs a random sequence of the guides' jobs. Commands are interrupted, hosts are absent, clients are
# forgotten, and old copies of the setup directory are used. After each attempt, either `kv sentinel check` fails, or
# the store and all clients survive the death of the primary. Following the advice must make the check succeed.
#
# KV_TEST_SEED chooses the sequence, and KV_TEST_STEPS its length.

load ../lib/common
load ../lib/expect
load store_hosts

SERVER_HOSTS=(a b c d e)
JOBS=(add_host remove_host replace_lost_host renew rotate save_setting use_old_copy)

# These set PICKED instead of printing it, because a subshell would not advance RANDOM.
pick() { local choices=("$@") && PICKED=${choices[RANDOM % $#]}; }
pick_member() { list_members && pick "${MEMBERS[@]}"; }
pick_free_host() {
    local host free=()
    list_members
    for host in "${SERVER_HOSTS[@]}"; do [[ " ${MEMBERS[*]} " = *" $host "* ]] || free+=("$host"); done
    ((${#free[@]})) && pick "${free[@]}"
}

list_members() { IFS=, read -ra MEMBERS < <(jq -r .servers "$T/admin/home/kvfs-setup/store.json"); }

# Makes admin's ssh lose its connection at the call whose number is in $T/calls-left, before or after the command. Its
# output starts with a greeting, as from a .bashrc.
install_faulty_ssh() {
    mkdir "$T/faulty"
    cat >"$T/faulty/ssh" <<'END'
#!/bin/bash
left=$(<"$T/calls-left")
echo $((left - 1)) >"$T/calls-left"
echo "Welcome"
[ "$left" = 0 ] || exec /run/bin/ssh "$@"
[ ! -e "$T/drops-late" ] || /run/bin/ssh "$@"
exit 255
END
    chmod +x "$T/faulty/ssh"
    echo -1 >"$T/calls-left"
    run_on admin 'PATH=$T/faulty:$PATH'
}

attempt() { echo "kv setup $*" && run_on admin "kv setup $*"; }

# run_job ARGUMENT...: runs kv setup, and repeats it after an interruption, as its message advises.
run_job() {
    local status=0
    rm -f "$T/drops-late"
    ((RANDOM % 2)) || touch "$T/drops-late"
    echo $((RANDOM % 24)) >"$T/calls-left"
    attempt "$@" || status=$?
    local was_interrupted=$(($(<"$T/calls-left") < 0))
    echo -1 >"$T/calls-left"
    ((status != 0)) || return 0
    ((was_interrupted))
    if run_on admin 'kv sentinel check'; then survives_failover; fi
    attempt "$@"
}

# f has the team's file, and admin the main password.
update_client() {
    local file=client
    [ "$1" = admin ] || file=web.client
    run_on "$1" "kv setup client /mnt/kv <$T/admin/home/kvfs-setup/$file"
}

clients_work() {
    WRITES=$((WRITES + 2))
    run_on admin 'timeout -s KILL 30 sh -c "echo admin >>/mnt/kv/web/log"'
    run_on f 'timeout -s KILL 30 sh -c "echo team >>/mnt/kv/web/log"'
    run_on admin "[ \$(kv get web/log | wc -l) = $WRITES ]"
}

survives_failover() {
    store_status '.shards[0].primary | split(":")[0]'
    local primary
    primary=$(<"$T/output")
    run_on "$primary" 'systemctl kill -s KILL kvcored'
    clients_work
    run_on "$primary" 'systemctl start kvcored'
    wait_until store_is_healthy
}

# The output has one row if all members agree.
all_members_have() { run_on admin "kv config get $1 | grep -E '^all +$1 +[a-z]+ +$2 '" || pause_and_fail; }

check_store() {
    local host
    list_members
    wait_until store_is_healthy
    wait_until store_status ".shards[0].members | length == ${#MEMBERS[@]}"
    wait_until all_members_have durability "$DURABILITY"
    wait_until all_members_have min-in-sync 2
    for host in "${SERVER_HOSTS[@]}"; do
        [[ " ${MEMBERS[*]} " = *" $host "* ]] || run_on "$host" '[ ! -e /etc/kvfs/node.pem ]'
    done
    survives_failover
}

add_host() {
    pick_free_host || return 0
    local host=$PICKED
    attempt add "$host"
    run_job apply "$host"
}

remove_host() {
    pick_member
    ((${#MEMBERS[@]} > 3)) || return 0
    run_job remove --delete-data "$PICKED"
}

replace_lost_host() {
    pick_free_host || return 0
    local new=$PICKED lost
    pick_member
    lost=$PICKED
    run_on "$lost" 'systemctl kill -s KILL kvcored'
    touch "$T/$lost/absent"
    clients_work
    run_on admin '! kv setup rotate 2>errors && grep "Start that host" errors'
    attempt add "$new"
    run_job apply "$new"
    run_job remove "$lost"
    rm "$T/$lost/absent"
    run_on "$lost" 'kv setup reset --server --delete-data'
}

renew() {
    attempt renew
    run_job apply
}

rotate() {
    local forgotten host option
    pick '' --ca
    option=$PICKED
    pick admin f none
    forgotten=$PICKED
    run_job rotate "$option"
    for host in admin f; do [ $host = "$forgotten" ] || update_client $host; done
    if [[ $forgotten = admin || $forgotten$option = f--ca ]]; then
        fails attempt rotate --finish
        grep 'lacks the new credentials' "$T/output"
        wait_until store_is_healthy
        survives_failover
        update_client "$forgotten"
    fi
    run_job rotate --finish
}

save_setting() {
    pick written synced
    DURABILITY=$PICKED
    run_on admin "kv config set --save durability $DURABILITY"
}

# The operator continues with a backup of the directory, and updates it if a command asks for that.
use_old_copy() {
    local home=$T/admin/home members
    list_members
    members=$(printf '%s\n' "${MEMBERS[@]}" | sort)
    pick "$home"/backup.*
    mv "$home/kvfs-setup" "$home/current"
    cp -a "$PICKED" "$home/kvfs-setup"
    if ! attempt apply; then
        grep -E 'is outdated|older than a rotation' "$T/output"
        if ! attempt init --from "${MEMBERS[0]}"; then
            grep 'has another CA' "$T/output"
            rm -r "$home/kvfs-setup"
            cp -a "$home/current" "$home/kvfs-setup"
        fi
        attempt apply
    fi
    rm -r "$home/current"
    list_members
    [ "$(printf '%s\n' "${MEMBERS[@]}" | sort)" = "$members" ]
}

@test "random jobs leave a store that survives the next failure" {
    local host step
    RANDOM=$KV_TEST_SEED WRITES=0 DURABILITY=written
    for host in "${STORE_HOSTS[@]}"; do start_store_host "$host"; done
    install_faulty_ssh
    pick a a,b a,b,c
    attempt init "$PICKED"
    attempt apply
    attempt team web
    update_client admin
    update_client f
    cp -a "$T/admin/home/kvfs-setup" "$T/admin/home/backup.0"
    attempt add a,b,c
    run_job apply
    check_store
    for ((step = 1; step <= ${KV_TEST_STEPS:-4}; step++)); do
        pick "${JOBS[@]}"
        echo "step $step: $PICKED"
        $PICKED
        check_store
        cp -a "$T/admin/home/kvfs-setup" "$T/admin/home/backup.$step"
    done
}
