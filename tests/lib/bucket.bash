# A small cache with a bucket: `load ../lib/bucket`, after `load ../lib/common`.
#
#     start_bucket_server
#     kv set big <"$T/big"
#     make_cold
#
# The data directory is $T/data, and the bucket $T/bucket.

# start_cache_server [ARGUMENT...]: starts a cache of 16 MiB without a bucket. A later option overrides an earlier one.
start_cache_server() { start_server --dir "$T/data" --maxmemory 16mb --maxmemory-policy allkeys-lru "$@"; }

# start_bucket_server [ARGUMENT...]: likewise, with a bucket that extends the cache to 256 MiB.
start_bucket_server() { start_cache_server --bucket "$T/bucket" --max-size 256mb "$@"; }

# bucket_field NAME: prints a field of `kv info bucket`, such as objects.
bucket_field() { kv info bucket | sed -n "s/^\(bucket\.\)\?$1://p"; }

bucket_field_is() { [ "$(bucket_field "$1")" = "$2" ]; }

bucket_field_reaches() { [ "$(bucket_field "$1")" -ge "$2" ]; }

# Prints the path of each object.
bucket_objects() { find "$T/bucket" -type f -path '*/kvfs-*/??/????????????????'; }

# make_cold: moves the files above 4 KiB that exist now to the bucket. The oldest writes are uploaded first, so this
# writes as much as the memory holds, and removes it again.
make_cold() {
    local i
    for i in {1..16}; do head -c 1M /dev/zero | tr '\0' x | kv set "filler$i" >/dev/null || return; done
    wait_until bucket_has_no_upload_due || return
    kv rm filler{1..16} >/dev/null || return
    wait_until bucket_has_no_garbage
}

bucket_has_no_upload_due() { [ "$(bucket_field backlog_bytes)" -le $((8 << 20)) ]; }

bucket_has_no_garbage() { bucket_field_is objects "$(bucket_objects | wc -l)"; }
