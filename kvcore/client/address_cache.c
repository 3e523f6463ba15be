#include "kvcore/client/address_cache.h"

#include "kvcore/base/log.h"
#include "kvcore/os/random.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <xxhash.h>

#define SYSTEM_DIR "/var/cache/kvfs"

enum { HEX_BYTES = 16, NAME_BYTES = 2 * HEX_BYTES + 2, LINE_BYTES = sizeof(struct cached_store) + 64 };

/* An ordinary user's directory is not below $XDG_CACHE_HOME, which is often on the store itself. */
void address_cache_init(struct address_cache *cache, bool logs_errors)
{
    const char *dir = getenv("KV_ADDRESS_CACHE"), *state = getenv("XDG_STATE_HOME"), *suffix = "";
    *cache = (struct address_cache){.logs_errors = logs_errors};
    if (!dir && geteuid() == 0) {
        dir = SYSTEM_DIR;
    } else if (!dir) {
        bool has_state = state && state[0] == '/';
        dir = has_state ? state : getenv("HOME");
        suffix = has_state ? "/kvfs" : "/.local/state/kvfs";
        cache->system_dir = SYSTEM_DIR;
    }
    if (!dir || !dir[0] || (dir[0] == '/' && snprintf(cache->dir, PATH_MAX, "%s%s", dir, suffix) < PATH_MAX))
        return;
    cache->dir[0] = '\0';
    if (logs_errors)
        log_warning("cannot cache the store's addresses in %s; set $KV_ADDRESS_CACHE to an absolute path", dir);
}

static uint64_t hash_address(const struct address *address, uint64_t seed)
{
    char node[MEMBER_ADDRESS_BYTES];
    uint64_t sum = XXH3_64bits_withSeed(address->monitor, strlen(address->monitor),
                                        seed + address->is_secure + 2u * address->by_sentinels);
    for (int i = -1; i < address->other_count; i++) {
        member_address_format(i < 0 ? address->host : address->others[i].host,
                              i < 0 ? address->port : address->others[i].port, node);
        for (char *at = node; *at; at++)
            *at = (char)tolower((unsigned char)*at);
        sum += XXH3_64bits_withSeed(node, strlen(node), seed);
    }
    return sum;
}

bool address_cache_applies(const struct address_cache *cache, const struct address *address)
{
    return cache && cache->key && address->kind == ADDRESS_TCP && !address->by_hash &&
           cache->key == hash_address(address, cache->seed);
}

static uint64_t hash_machine_id(void)
{
    char id[64];
    int fd = open("/etc/machine-id", O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    ssize_t len = read(fd, id, sizeof id);
    close(fd);
    return len > 0 ? XXH3_64bits(id, (size_t)len) : 0;
}

/* Returns a descriptor, or -EPERM if another user except root could have changed the file, or the error of open(2). */
static int open_trusted(int dir_fd, const char *path, int flags, struct stat *ret_status)
{
    int fd = openat(dir_fd, path, flags | O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    if (fstat(fd, ret_status) == 0 && (ret_status->st_uid == 0 || ret_status->st_uid == geteuid()) &&
        !(ret_status->st_mode & (S_IWGRP | S_IWOTH)))
        return fd;
    close(fd);
    return -EPERM;
}

static const char *explain(int error)
{
    return error == -EPERM ? "another user can write to it" : error == -EBADMSG ? "it is corrupt" : strerror(-error);
}

static size_t encode(const struct cached_store *store, uint64_t key, char ret_line[LINE_BYTES])
{
    char checksum[HEX_BYTES + 1], *rest = ret_line + HEX_BYTES;
    size_t len = (size_t)sprintf(rest, " %" PRIu64 " %" PRIu64 " %s\n", store->cluster, store->shard, store->nodes);
    snprintf(checksum, sizeof checksum, "%016" PRIx64, (uint64_t)XXH3_64bits_withSeed(rest, len, key));
    memcpy(ret_line, checksum, HEX_BYTES);
    return HEX_BYTES + len;
}

static int read_store(int fd, uint64_t key, struct cached_store *store)
{
    char line[LINE_BYTES] = "", expected[LINE_BYTES], *at = line + HEX_BYTES;
    if (read(fd, line, sizeof line - 2) < 0)
        return -errno;
    store->cluster = strtoull(at, &at, 10);
    store->shard = strtoull(at, &at, 10);
    snprintf(store->nodes, sizeof store->nodes, "%.*s", (int)strcspn(at + 1, "\n"), at + 1);
    encode(store, key, expected);
    return strcmp(line, expected) == 0 ? 0 : -EBADMSG;
}

/* Takes the directory's file if it was written after *newest_ns. */
static void load_from(struct address_cache *cache, const char *dir, int64_t *newest_ns)
{
    char name[NAME_BYTES];
    struct stat status = {0};
    struct cached_store store;
    snprintf(name, sizeof name, "%016" PRIx64, cache->key);
    int dir_fd = open_trusted(AT_FDCWD, dir, O_DIRECTORY, &status);
    int fd = dir_fd < 0 ? dir_fd : open_trusted(dir_fd, name, O_NOFOLLOW, &status);
    int rc = fd < 0 ? fd : read_store(fd, cache->key, &store);
    int64_t written_ns = (int64_t)status.st_mtim.tv_sec * 1000000000 + status.st_mtim.tv_nsec;
    if (rc == 0 && written_ns > *newest_ns) {
        cache->store = store;
        *newest_ns = written_ns;
    } else if (rc < 0 && rc != -ENOENT && cache->logs_errors) {
        log_warning("ignoring the cached addresses in %s/%s: %s", dir, dir_fd < 0 ? "" : name, explain(rc));
    }
    if (fd >= 0)
        close(fd);
    if (dir_fd >= 0)
        close(dir_fd);
}

void address_cache_load(struct address_cache *cache, const struct address *address)
{
    int64_t newest_ns = INT64_MIN;
    if (address->kind != ADDRESS_TCP || address->by_hash || (!cache->dir[0] && !cache->system_dir))
        return;
    cache->seed = hash_machine_id();
    cache->key = hash_address(address, cache->seed);
    if (cache->dir[0])
        load_from(cache, cache->dir, &newest_ns);
    if (cache->system_dir)
        load_from(cache, cache->system_dir, &newest_ns);
}

/* Every user reads root's files, whatever root's umask is. open_trusted reports a directory that is still missing. */
static void create_dirs(char *path)
{
    mode_t mode = geteuid() == 0 ? 0755 : 0700;
    for (char *end = path; *end;) {
        end = strchrnul(end + 1, '/');
        char separator = *end;
        *end = '\0';
        if (mkdir(path, mode) == 0)
            (void)chmod(path, mode);
        *end = separator;
    }
}

static int replace_file(int dir_fd, const struct address_cache *cache)
{
    char name[NAME_BYTES], temporary[NAME_BYTES], line[LINE_BYTES];
    size_t len = encode(&cache->store, cache->key, line);
    snprintf(name, sizeof name, "%016" PRIx64, cache->key);
    snprintf(temporary, sizeof temporary, "%016" PRIx64 ".%016" PRIx64, cache->key, random_nonzero());
    int fd = openat(dir_fd, temporary, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;
    errno = ENOSPC; /* for a short write */
    bool is_written = write(fd, line, len) == (ssize_t)len && fchmod(fd, 0644) == 0;
    int rc = close(fd) == 0 && is_written && renameat(dir_fd, temporary, dir_fd, name) == 0 ? 0 : -errno;
    if (rc < 0)
        unlinkat(dir_fd, temporary, 0);
    return rc;
}

static void save(struct address_cache *cache)
{
    struct stat status;
    create_dirs(cache->dir);
    int dir_fd = open_trusted(AT_FDCWD, cache->dir, O_DIRECTORY, &status);
    int rc = dir_fd < 0 ? dir_fd : replace_file(dir_fd, cache);
    if (dir_fd >= 0)
        close(dir_fd);
    if (rc < 0 && rc != cache->save_error && cache->logs_errors)
        log_warning("cannot cache the addresses of further nodes in %s: %s; set $KV_ADDRESS_CACHE to another "
                    "directory, or add these nodes to the store's address: %s",
                    cache->dir, rc == -ENOENT ? "it cannot be created" : explain(rc), cache->store.nodes);
    cache->save_error = rc;
}

/* The order of the nodes changes with each failover, so it must not matter. */
static uint64_t hash_nodes(const char *nodes)
{
    uint64_t sum = 0;
    for (size_t len; *nodes; nodes += len + (nodes[len] == ' ')) {
        len = strcspn(nodes, " ");
        sum += XXH3_64bits(nodes, len);
    }
    return sum;
}

void address_cache_update(struct address_cache *cache, const struct cached_store *store)
{
    const struct cached_store *old = &cache->store;
    bool is_same_store = store->cluster == old->cluster && store->shard == old->shard;
    if (hash_nodes(store->nodes) == hash_nodes(old->nodes) && (is_same_store || !store->nodes[0]) && !cache->save_error)
        return;
    cache->store = *store;
    if (cache->dir[0])
        save(cache);
}
