# bash completion for kvcored: options, taken from `kvcored --help=all`, and their values.
_kvcored() {
    local cur=${COMP_WORDS[COMP_CWORD]} prev=${COMP_WORDS[COMP_CWORD - 1]}
    case $prev in
    --config | -c | --*-file | --s3-credentials | --unix | --sentinel) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    --dir | -d) mapfile -t COMPREPLY < <(compgen -d -- "$cur") ;;
    --tls-auth-clients) mapfile -t COMPREPLY < <(compgen -W 'no optional required' -- "$cur") ;;
    --tls-plaintext) mapfile -t COMPREPLY < <(compgen -W 'loopback nowhere anywhere' -- "$cur") ;;
    --log-level) mapfile -t COMPREPLY < <(compgen -W 'error warning info debug' -- "$cur") ;;
    --maxmemory-policy)
        mapfile -t COMPREPLY < <(compgen -W 'noeviction allkeys-lru allkeys-lfu volatile-ttl' -- "$cur")
        ;;
    --s3-addressing) mapfile -t COMPREPLY < <(compgen -W 'auto path host' -- "$cur") ;;
    --s3-endpoint | --s3-region) ;;
    --durability) mapfile -t COMPREPLY < <(compgen -W 'memory written replicated synced' -- "$cur") ;;
    --persistence) mapfile -t COMPREPLY < <(compgen -W 'log+snapshots log snapshots none' -- "$cur") ;;
    --snapshot-at-exit | --shard-member | --first-shard | --sub-replica | --restored | --io-uring | --busy-poll | \
        --tls-replication)
        mapfile -t COMPREPLY < <(compgen -W 'yes no' -- "$cur")
        ;;
    --slowlog-threshold | --slowlog-max-len) ;;
    --save | --keep-snapshots | --listen | -l | --maxmemory | --max-connections | --lease | --watch-history | \
        --cache-lease | --max-leases | \
        --keep-history | --down-after | \
        --members | --replica-of | --announce | --min-in-sync | --priority | --replica-timeout | --primary-lease | \
        --sentinel-port | --announce-sentinel-port | --http) ;;
    *) mapfile -t COMPREPLY < <(compgen -W "$(command kvcored --help=all | grep -oE -- '--[a-z][a-z0-9-]*')" -- "$cur") ;;
    esac
}

complete -o filenames -F _kvcored kvcored
