#include "kvcore/redis/paths.h"

#include "kvcore/resp/keymap.h"

/* What the native encoding adds to a request, which is needed when the request is queued or forwarded. */
enum { ENVELOPE_BYTES = 256, REF_ENVELOPE_BYTES = 3 };

void redis_paths_close(struct redis_paths *paths)
{
    buf_close(&paths->refs);
    buf_close(&paths->text);
}

static struct kv_ref *refs_of(const struct redis_paths *paths) { return (struct kv_ref *)(void *)paths->refs.data; }

static bool add_key(struct redis_paths *paths, struct bytes key, uint32_t database, struct resp_writer *errors)
{
    char space[KEY_BYTES_MAX];
    struct bytes path;
    if (resp_key_to_path(key, database, space, &path) < 0) {
        resp_write_error(errors, "ERR key too long");
        return false;
    }
    struct kv_ref ref = kv_ref_key(bytes_make(NULL, path.len));
    errors->failed |= buf_reserve(&paths->refs, sizeof ref) < 0 || buf_append(&paths->text, path.data, path.len) < 0 ||
                      buf_append(&paths->refs, &ref, sizeof ref) < 0;
    return !errors->failed;
}

static bool check_size(const struct redis_paths *paths, size_t other_bytes, struct resp_writer *errors)
{
    size_t bytes = ENVELOPE_BYTES + other_bytes + paths->text.len + redis_paths_count(paths) * REF_ENVELOPE_BYTES;
    if (bytes > MESSAGE_BYTES_MAX)
        resp_write_error(errors, "ERR a command or transaction may have at most %u MiB; send less at a time",
                         MESSAGE_BYTES_MAX >> 20);
    return bytes <= MESSAGE_BYTES_MAX;
}

bool redis_paths_add(struct redis_paths *paths, const struct resp_spec *spec, const struct bytes *args, size_t count,
                     uint32_t database, size_t other_bytes, struct resp_writer *errors)
{
    size_t before = redis_paths_count(paths), keys = resp_spec_key_count(spec, args, count);
    if (before + keys > REFS_MAX) {
        resp_write_error(errors, "ERR a command or transaction may have at most %d keys; send fewer at a time",
                         REFS_MAX);
        return false;
    }
    bool is_valid = check_size(paths, other_bytes, errors);
    for (size_t i = 0; is_valid && i < keys; i++)
        is_valid = add_key(paths, args[spec->first_key + i * spec->key_step], database, errors) &&
                   check_size(paths, other_bytes, errors);
    if (!is_valid)
        redis_paths_truncate(paths, before);
    return is_valid;
}

void redis_paths_truncate(struct redis_paths *paths, size_t count)
{
    for (size_t i = count; i < redis_paths_count(paths); i++)
        paths->text.len -= refs_of(paths)[i].name.len;
    paths->refs.len = count * sizeof(struct kv_ref);
}

const struct kv_ref *redis_paths_refs(struct redis_paths *paths) { return redis_paths_refs_from(paths, 0); }

const struct kv_ref *redis_paths_refs_from(struct redis_paths *paths, size_t first)
{
    struct kv_ref *refs = refs_of(paths);
    for (size_t i = redis_paths_count(paths), at = paths->text.len; i > first; i--) {
        at -= refs[i - 1].name.len;
        refs[i - 1].name.data = paths->text.data + at;
    }
    return first ? refs + first : refs;
}

struct bytes redis_paths_first(const struct redis_paths *paths)
{
    return bytes_make(paths->text.data, redis_paths_count(paths) ? refs_of(paths)->name.len : 0);
}
