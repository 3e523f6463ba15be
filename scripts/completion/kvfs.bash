# bash completion for kvfs and mount.kvfs: store addresses, directories, and the mount options after -o.
_kvfs() {
    local cur=${COMP_WORDS[COMP_CWORD]} prev=${COMP_WORDS[COMP_CWORD - 1]} prefix
    local options='uid= gid= umask= soft hard timeo= password-file= allow_other noallow_other auto_unmount
        nonempty submounts cache-size= replica writeback ro nosuid nodev noexec sync async dirsync remount debug
        durability=memory durability=written durability=synced persistence=log+snapshots
        persistence=log persistence=snapshots persistence=none save= keep-snapshots= snapshot-at-exit=yes
        slowlog-threshold= slowlog-max-len= redis-allow-flush=yes redis-allow-scripts=no keep-history= at=
        snapshot-at-exit=no maxmemory= maxmemory-policy=noeviction maxmemory-policy=allkeys-lru
        maxmemory-policy=allkeys-lfu maxmemory-policy=volatile-ttl user= tls tls-ca-cert-file=
        tls-cert-file= tls-key-file= tls-protocols= http= sep= prefix= mountpoint= context= fscontext= defcontext=
        rootcontext= tls-skip-name-check'
    if [[ $prev == -o ]]; then
        prefix=${cur%"${cur##*,}"}
        mapfile -t COMPREPLY < <(compgen -P "$prefix" -W "$options" -- "${cur##*,}")
        compopt -o nospace
    elif [[ $cur == -* ]]; then
        mapfile -t COMPREPLY < <(compgen -W '-o -f -d -h --help -V --version' -- "$cur")
    else
        mapfile -t COMPREPLY < <(compgen -d -- "$cur" &&
            compgen -W 'kv:// kvs:// kv+sentinel:// kv+unix:// redis:// rediss:// redis+sentinel://' -- "$cur")
        compopt -o filenames
    fi
}

complete -F _kvfs kvfs mount.kvfs
