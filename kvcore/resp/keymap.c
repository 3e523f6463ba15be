/* A path is decoded leniently, and the resulting key is then mapped again and compared with the path. The encoder alone
 * therefore defines which paths are keys, and the two directions cannot disagree.
 */
#include "kvcore/resp/keymap.h"

#include "kvcore/base/check.h"

#include <errno.h>

enum { PIECE_BYTES = NAME_BYTES_MAX - 2 }; /* of a long part, after "%+" or "%-" */

/* A path under construction. `len` keeps counting when the path no longer fits. */
struct output {
    char *data;
    size_t len;
};

struct bytes resp_db_name(unsigned db)
{
    static const char *const names[RESP_DATABASES] = {"",      "@db1",  "@db2",  "@db3", "@db4",  "@db5",
                                                      "@db6",  "@db7",  "@db8",  "@db9", "@db10", "@db11",
                                                      "@db12", "@db13", "@db14", "@db15"};
    CHECK(db < RESP_DATABASES);
    return bytes_of(names[db]);
}

unsigned resp_db_of_name(struct bytes name)
{
    if (name.len < 4 || memcmp(name.data, "@db", 3) != 0)
        return 0;
    for (unsigned db = 1; db < RESP_DATABASES; db++)
        if (bytes_equal(name, resp_db_name(db)))
            return db;
    return 0;
}

static const struct bytes slash = {"/", 1};

static const char *find_separator(const char *text, size_t len, struct bytes separator)
{
    if (separator.len == 1)
        return memchr(text, separator.data[0], len);
    return separator.len ? memmem(text, len, separator.data, separator.len) : NULL;
}

/* Returns the part of `text` from *offset to the next separator, and advances *offset past that separator. After the
 * last part, *offset exceeds text.len. */
static struct bytes next_part(struct bytes text, struct bytes separator, size_t *offset)
{
    size_t rest = text.len - *offset;
    const char *start = rest ? text.data + *offset : "", *end = find_separator(start, rest, separator);
    size_t len = end ? (size_t)(end - start) : rest;
    *offset += len + (end ? separator.len : 1);
    return bytes_make(start, len);
}

static const char *escape_of(char c) { return c == '\0' ? "%00" : c == '%' ? "%25" : c == '/' ? "%2F" : NULL; }

/* Decodes %00, %25 and %2F, and returns false for any other '%'. `out` may be at or before the text. */
static bool unescape(struct bytes text, char *out, size_t *ret_len)
{
    size_t len = 0;
    for (size_t i = 0; i < text.len; i++) {
        char c = text.data[i];
        if (c == '%') {
            if (text.len - i < 3)
                return false;
            c = text.data[i + 2] == '0' ? '\0' : text.data[i + 2] == '5' ? '%' : '/';
            if (memcmp(text.data + i, escape_of(c), 3) != 0)
                return false;
            i += 2;
        }
        out[len++] = c;
    }
    *ret_len = len;
    return true;
}

static bool is_continued(struct bytes name) { return name.len == NAME_BYTES_MAX && memcmp(name.data, "%+", 2) == 0; }

static bool is_reserved(struct bytes part, bool is_root)
{
    if (part.len == 0 || memchr(part.data, '\0', part.len) || memchr(part.data, '/', part.len))
        return true;
    if (part.data[0] == '.')
        return part.len == 1 || bytes_equal(part, bytes_of("..")) ||
               (is_root && bytes_equal(part, bytes_of(CONTROL_DIR_NAME)));
    if (part.data[0] == '@')
        return bytes_equal(part, bytes_of(RESP_VALUE_NAME)) || (is_root && resp_db_of_name(part));
    return is_continued(part);
}

/* A part of at most NAME_BYTES_MAX needs escaping if it is reserved, or is the escaped form of a part that needs it. */
static bool needs_escape(struct bytes part, struct bytes separator, bool is_root)
{
    char inner[NAME_BYTES_MAX];
    while (!is_reserved(part, is_root)) {
        if (part.data[0] != '%' || !unescape(bytes_make(part.data + 1, part.len - 1), inner, &part.len))
            return false;
        part.data = inner;
        if (find_separator(inner, part.len, separator))
            return false;
    }
    return true;
}

static void put(struct output *out, const char *data, size_t len)
{
    if (out->len + len <= RESP_PATH_BYTES_MAX)
        memcpy(out->data + out->len, data, len);
    out->len += len;
}

static void put_part(struct output *out, struct bytes part, struct bytes separator, bool is_root)
{
    if (part.len <= NAME_BYTES_MAX && !needs_escape(part, separator, is_root)) {
        put(out, part.data, part.len);
        return;
    }
    size_t total = 0, written = 0;
    for (size_t i = 0; i < part.len; i++)
        total += escape_of(part.data[i]) ? 3 : 1;
    bool is_long = 1 + total > NAME_BYTES_MAX;
    if (!is_long)
        put(out, "%", 1);
    for (size_t i = 0; i < part.len; i++) {
        const char *escape = escape_of(part.data[i]);
        for (size_t j = 0; j < (escape ? 3 : 1); j++, written++) {
            if (is_long && written % PIECE_BYTES == 0) {
                put(out, "/", written > 0);
                put(out, total - written > PIECE_BYTES ? "%+" : "%-", 2);
            }
            put(out, escape ? escape + j : part.data + i, 1);
        }
    }
}

typedef char byte_vector __attribute__((vector_size(8)));

/* Returns whether one of the 8 bytes after text[0] is NUL, or starts a part that may need escaping. */
static inline bool has_special_byte(const char *text)
{
    byte_vector previous, bytes;
    memcpy(&previous, text, sizeof previous);
    memcpy(&bytes, text + 1, sizeof bytes);
    return (uint64_t)((bytes == 0) |
                      ((previous == '/') & ((bytes == '/') | (bytes == '.') | (bytes == '@') | (bytes == '%'))));
}

/* The fast path: returns true for most keys that are their own paths, and for no other key. */
static inline bool is_plain(struct bytes key)
{
    enum { STEP = sizeof(byte_vector) };
    if (key.len == 0 || key.len > NAME_BYTES_MAX)
        return false;
    char first = key.data[0];
    if (first == '\0' || first == '/' || first == '.' || first == '@' || first == '%' || key.data[key.len - 1] == '/')
        return false;
    if (key.len <= STEP) {
        char padded[] = "xxxxxxxxx";
        memcpy(padded, key.data, key.len);
        return !has_special_byte(padded);
    }
    size_t last = key.len - 1 - STEP;
    for (size_t at = 0; at < last; at += STEP)
        if (has_special_byte(key.data + at))
            return false;
    return !has_special_byte(key.data + last);
}

static int encode(struct bytes key, unsigned db, struct bytes separator, char *space, struct bytes *ret_path)
{
    if (key.len > RESP_PATH_BYTES_MAX)
        return -ENAMETOOLONG;
    struct bytes prefix = resp_db_name(db);
    struct output out = {space, 0};
    put(&out, prefix.data, prefix.len);
    for (size_t offset = 0; offset <= key.len;) {
        bool is_root = out.len == 0;
        put(&out, "/", !is_root);
        put_part(&out, next_part(key, separator, &offset), separator, is_root);
    }
    if (out.len > RESP_PATH_BYTES_MAX)
        return -ENAMETOOLONG;
    struct bytes path = bytes_make(space, out.len);
    *ret_path = bytes_equal(path, key) ? key : path;
    return 0;
}

int resp_key_to_path(struct bytes key, unsigned db, char space[KEY_BYTES_MAX], struct bytes *ret_path)
{
    if (db > 0 || !is_plain(key))
        return encode(key, db, slash, space, ret_path);
    *ret_path = key;
    return 0;
}

bool resp_separator_is_valid(struct bytes separator)
{
    return !separator.len ||
           !(memchr(separator.data, '\0', separator.len) || memchr(separator.data, '%', separator.len));
}

int resp_key_to_path_split(struct bytes key, struct bytes separator, char space[KEY_BYTES_MAX], struct bytes *ret_path)
{
    CHECK(resp_separator_is_valid(separator));
    return encode(key, 0, separator, space, ret_path);
}

/* Decodes the part that starts at *offset into `out`, and advances *offset past its names. */
static bool decode_part(struct bytes path, size_t *offset, struct bytes separator, char *out, size_t *ret_len)
{
    bool is_root = *offset == 0;
    struct bytes name = next_part(path, slash, offset);
    if (name.len == 0 || name.len > NAME_BYTES_MAX)
        return false;
    if (is_continued(name)) {
        for (size_t len = 0; name.len >= 2; name = next_part(path, slash, offset)) {
            memcpy(out + len, name.data + 2, name.len - 2);
            len += name.len - 2;
            if (!is_continued(name) || *offset > path.len)
                return unescape(bytes_make(out, len), out, ret_len);
        }
        return false;
    }
    if (name.data[0] == '%' && needs_escape(name, separator, is_root))
        return unescape(bytes_make(name.data + 1, name.len - 1), out, ret_len);
    memcpy(out, name.data, name.len);
    *ret_len = name.len;
    return true;
}

static bool decode(struct bytes path, unsigned db, struct bytes separator, char *space, struct bytes *ret_key)
{
    const size_t suffix = sizeof RESP_VALUE_NAME;
    if (path.len > suffix && memcmp(path.data + path.len - suffix, "/" RESP_VALUE_NAME, suffix) == 0)
        path.len -= suffix;
    size_t offset = db ? resp_db_name(db).len + 1 : 0, len = 0;
    if (path.len > RESP_PATH_BYTES_MAX || offset >= path.len)
        return false;
    char part[KEY_BYTES_MAX];
    for (;;) {
        size_t part_len;
        if (!decode_part(path, &offset, separator, part, &part_len) || len + part_len > RESP_PATH_BYTES_MAX)
            return false;
        memcpy(space + len, part, part_len);
        len += part_len;
        if (offset > path.len)
            break;
        if (!separator.len || len + separator.len > RESP_PATH_BYTES_MAX)
            return false;
        memcpy(space + len, separator.data, separator.len);
        len += separator.len;
    }
    char check_space[KEY_BYTES_MAX];
    struct bytes key = bytes_make(space, len), check;
    if (encode(key, db, separator, check_space, &check) < 0 || !bytes_equal(check, path))
        return false;
    *ret_key = key;
    return true;
}

bool resp_path_to_key(struct bytes path, char space[KEY_BYTES_MAX], unsigned *ret_db, struct bytes *ret_key)
{
    unsigned db = 0;
    if (is_plain(path)) {
        *ret_key = path;
    } else {
        db = resp_db_of_name(next_part(path, slash, &(size_t){0}));
        if (!decode(path, db, slash, space, ret_key))
            return false;
    }
    *ret_db = db;
    return true;
}

bool resp_path_to_key_split(struct bytes path, struct bytes separator, char space[KEY_BYTES_MAX], struct bytes *ret_key)
{
    CHECK(resp_separator_is_valid(separator));
    return decode(path, 0, separator, space, ret_key);
}
