#include "kvcore/locks/wal_index.h"

#include "kvcore/base/check.h"

#include <string.h>
#include <sys/param.h>

enum {
    VERSION = 3007000, /* WALINDEX_MAX_VERSION, in the host's byte order at offset 0 */
    FLAG_OFFSET = 4,   /* padding, which SQLite sets to 0 */
    IS_INIT_OFFSET = 12,
    MAX_FRAME_OFFSET = 16,
    HEADER_COPY_BYTES = 48,
    HEADER_BYTES = 2 * HEADER_COPY_BYTES,
    BACKFILL_OFFSET = 96,
    MARK_0_OFFSET = 100,
    MARK_1_OFFSET = 104,
    MARK_BYTES = 4,
    FIRST_LOCK_BYTE = 120,
    IN_USE_BYTE = 128,
    ATTEMPTED_OFFSET = 128, /* nBackfillAttempted */
    RESET_BYTES = 3,
    PENDING_BYTE = 0x40000000,
    DATABASE_FIRST_BYTE = PENDING_BYTE + 2, /* SHARED_FIRST and SHARED_SIZE */
    DATABASE_LAST_BYTE = DATABASE_FIRST_BYTE + 509,
};

static const char MAGIC[] = "kvfswal1";

/* --- the layout --- */

unsigned wal_index_locks_in(uint64_t start, uint64_t last)
{
    unsigned locks = 0;
    for (uint64_t byte = MAX(start, FIRST_LOCK_BYTE); byte <= MIN(last, IN_USE_BYTE); byte++)
        locks |= 1u << (byte - FIRST_LOCK_BYTE);
    return (locks & WAL_MARKS) == WAL_MARKS ? locks | WAL_RESTART : locks;
}

unsigned wal_index_database_locks_in(uint64_t start, uint64_t last)
{
    return start <= DATABASE_LAST_BYTE && last >= DATABASE_FIRST_BYTE ? WAL_DATABASE : 0;
}

bool wal_index_is_lock_range(uint64_t start, uint64_t last) { return start >= FIRST_LOCK_BYTE && last <= IN_USE_BYTE; }

bool wal_index_is_within_database_bytes(uint64_t start, uint64_t last)
{
    return start >= PENDING_BYTE && last <= DATABASE_LAST_BYTE;
}

/* A writer's lock merges with those on the two bytes before the range. */
bool wal_index_is_database_range(uint64_t start, uint64_t last)
{
    return start >= PENDING_BYTE && start <= DATABASE_FIRST_BYTE && last == DATABASE_LAST_BYTE;
}

/* SQLite 3.40 locks the pending byte for an exclusive connection, but later versions do not. */
uint64_t wal_index_encode_mode(uint64_t start, uint64_t last, bool is_shared)
{
    return !is_shared && wal_index_is_database_range(start, last) ? PENDING_BYTE : start;
}

bool wal_index_shows_exclusive_mode(uint64_t start, uint64_t last)
{
    return start == PENDING_BYTE && last <= DATABASE_LAST_BYTE;
}

bool wal_index_lock_allows_changes(uint64_t start, uint64_t last, bool is_shared)
{
    if (!wal_index_is_lock_range(start, last))
        return false;
    return is_shared ? last == IN_USE_BYTE : start < IN_USE_BYTE;
}

/* Libraries leave different sizes: SQLite before 3.26 leaves 0 bytes. So does an ordinary lock file, at which hosts
 * must not take turns. Only SQLite's present size is therefore a sign by itself. */
bool wal_index_is_reset(unsigned locks, bool has_index_name, uint64_t file_bytes)
{
    return locks == WAL_IN_USE && (has_index_name || file_bytes == RESET_BYTES);
}

struct bytes wal_index_database_name(struct bytes name, const char *suffix)
{
    size_t suffix_bytes = strlen(suffix);
    if (name.len <= suffix_bytes)
        return (struct bytes){0};
    size_t len = name.len - suffix_bytes;
    return bytes_make(name.data, memcmp(name.data + len, suffix, suffix_bytes) == 0 ? len : 0);
}

bool wal_index_has_magic(struct bytes head)
{
    return head.len >= WAL_HEAD_BYTES && memcmp(head.data + FIRST_LOCK_BYTE, MAGIC, strlen(MAGIC)) == 0;
}

bool wal_index_has_known_version(struct bytes head)
{
    const uint32_t version_and_padding[] = {VERSION, 0};
    if (head.len < WAL_HEAD_BYTES || memcmp(head.data, version_and_padding, sizeof version_and_padding) != 0)
        return false;

    /* A reset keeps three bytes of the previous version, so only a complete header proves anything. */
    return head.data[IS_INIT_OFFSET] && memcmp(head.data, head.data + HEADER_COPY_BYTES, HEADER_COPY_BYTES) == 0;
}

struct wal_write wal_index_make_magic(void) { return (struct wal_write){FIRST_LOCK_BYTE, bytes_of(MAGIC)}; }

struct wal_write wal_index_make_invalidation(void) { return (struct wal_write){IS_INIT_OFFSET, bytes_make("", 1)}; }

/* Returns the locks under which a byte of the head can change. */
static unsigned guards_of(size_t byte)
{
    if (byte < HEADER_BYTES)
        return WAL_DATABASE | WAL_RESTART | WAL_WRITE;
    if (byte >= FIRST_LOCK_BYTE && byte < IN_USE_BYTE)
        return 0;
    if (byte >= MARK_1_OFFSET && byte < FIRST_LOCK_BYTE)
        return WAL_DATABASE | WAL_RESTART | (unsigned)WAL_READER_0 << (byte - MARK_0_OFFSET) / MARK_BYTES;

    bool is_mark_0 = byte >= MARK_0_OFFSET && byte < MARK_1_OFFSET;
    return WAL_DATABASE | WAL_RESTART | WAL_RECOVER | (is_mark_0 ? 0 : WAL_READER_0);
}

static void copy_guarded(char *to, const char *from, unsigned locks)
{
    for (size_t byte = 0; byte < WAL_HEAD_BYTES; byte++)
        if (guards_of(byte) & locks)
            to[byte] = from[byte];
}

/* --- the node --- */

bool wal_index_is_whole_page(struct wal_write write)
{
    return write.offset < FIRST_LOCK_BYTE && write.offset + write.data.len > IN_USE_BYTE;
}

bool wal_index_rejects_write(struct bytes head, struct wal_users users, struct wal_write write)
{
    if (!wal_index_is_whole_page(write) || !wal_index_has_magic(head))
        return false;

    /* A program may restore a copy of an unused index, which the next user resets. */
    if (!users.own && !users.others)
        return false;

    /* A reset may overwrite the file instead of truncating it. */
    if (users.own_exclusive & WAL_IN_USE)
        return false;

    /* A writer's page has the newest header. SQLite would ignore the failure, and report a commit that no host sees. */
    if (users.own_exclusive & WAL_WRITE)
        return false;

    if (users.others)
        return true;

    /* The session is alone now, but another host may have committed and left since the page was read. */
    return write.offset || memcmp(head.data, write.data.data, HEADER_BYTES) != 0;
}

/* --- grants --- */

/* Returns the locks that guard bytes at present. Those of a writer do so only once the flag is stored. */
static unsigned find_guards(const struct wal_index *index, unsigned held)
{
    unsigned writers = held & index->captured & WAL_WRITERS;
    if (writers & WAL_DATABASE)
        return WAL_DATABASE;
    bool is_restart = writers && (held & WAL_MARKS) == WAL_MARKS;
    return writers | (held & (WAL_RECOVER | WAL_READERS)) | (is_restart ? WAL_RESTART : 0);
}

/* Forgets the bytes whose locks have ended without a publication, for example with their process. */
static void discard_ended(struct wal_index *index, unsigned held)
{
    unsigned ended = index->captured & ~find_guards(index, held);
    index->captured &= ~ended;
    index->has_wrong_page |= ended != 0;
    wal_index_skip_release(index, ended);
    if (ended & WAL_WRITERS)
        index->has_new_header = false;
}

bool wal_index_on_grant(struct wal_index *index, unsigned held, unsigned granted)
{
    discard_ended(index, held & ~granted);
    if (index->captured & WAL_DATABASE)
        return false;

    index->stale |= granted;
    if (granted & WAL_CHECKPOINT)
        index->is_checkpoint_unsafe = index->has_new_header;
    return granted & WAL_WRITERS;
}

struct wal_write wal_index_make_flag(unsigned granted, const char *stored)
{
    if (stored[FLAG_OFFSET] || granted & WAL_DATABASE)
        return wal_index_make_invalidation();
    return (struct wal_write){FLAG_OFFSET, bytes_make("\1", 1)};
}

void wal_index_begin_write(struct wal_index *index, unsigned granted, const char *stored)
{
    copy_guarded(index->head, stored, granted & WAL_WRITERS);
    index->head[FLAG_OFFSET] = 0;
    index->captured |= granted & WAL_WRITERS;
    index->has_new_header = index->is_damaged = false;
    if (!stored[FLAG_OFFSET])
        return;

    index->head[IS_INIT_OFFSET] = 0;
    index->has_wrong_page = true;
}

struct wal_write wal_index_make_attempt(const char *stored)
{
    return (struct wal_write){ATTEMPTED_OFFSET, bytes_make(stored + MAX_FRAME_OFFSET, sizeof(uint32_t))};
}

bool wal_index_end_grant(struct wal_index *index, unsigned granted, bool has_pages, bool are_pages_current)
{
    bool must_drop = index->has_wrong_page || (has_pages && !are_pages_current);

    /* The write-back of a dropped page may still be on its way. It precedes the kernel's next request for the page. */
    index->stale &= ~granted;
    if (must_drop || !has_pages)
        index->stale |= granted;
    index->has_wrong_page = false;
    return must_drop;
}

/* A passive checkpoint ends at the refusal. Only the other kinds try again, and they have read the header under the
 * write lock, which the previous writer has released after its publication. */
bool wal_index_take_refusal(struct wal_index *index, unsigned requested)
{
    if (requested != WAL_READER_0 || !index->is_checkpoint_unsafe)
        return false;
    index->is_checkpoint_unsafe = false;
    return true;
}

/* --- pages --- */

size_t wal_index_capture(struct wal_index *index, unsigned held, uint64_t offset, struct bytes data)
{
    discard_ended(index, held);
    unsigned guards = find_guards(index, held);
    if (offset >= WAL_HEAD_BYTES)
        return guards & WAL_WRITERS ? 0 : data.len;
    if (offset || data.len < WAL_HEAD_BYTES)
        return data.len; /* the kernel writes whole pages, so another program has truncated the file */

    guards &= ~index->stale;
    if (guards & WAL_WRITERS && memcmp(index->head, data.data, HEADER_BYTES) != 0)
        index->has_new_header = index->is_checkpoint_unsafe = true;
    copy_guarded(index->head, data.data, guards);
    index->captured |= guards;
    return guards & WAL_WRITERS ? WAL_HEAD_BYTES : data.len;
}

void wal_index_on_page_request(struct wal_index *index) { index->stale = 0; }

void wal_index_overlay(const struct wal_index *index, unsigned held, char *head)
{
    unsigned guards = find_guards(index, held);
    copy_guarded(head, index->head, index->captured & guards);
    head[FLAG_OFFSET] = 0;

    /* The stored progress is that of the previous WAL. It would hide the writer's own frames. */
    if (index->is_damaged && guards & WAL_WRITERS)
        memset(head + BACKFILL_OFFSET, 0, MARK_0_OFFSET - BACKFILL_OFFSET);
}

/* --- releases --- */

unsigned wal_index_begin_release(struct wal_index *index, unsigned held, unsigned ended)
{
    discard_ended(index, held);

    /* Every writer reads the header. If the mount has not seen that, it may have ignored the writer's changes. */
    index->is_damaged |= (index->stale & index->captured & ended & WAL_WRITERS) != 0;
    return index->captured & ended;
}

struct wal_write wal_index_next_write(const struct wal_index *index, unsigned due, uint64_t offset,
                                      char scratch[WAL_HEAD_BYTES])
{
    CHECK(offset <= WAL_HEAD_BYTES);
    size_t start = offset;
    while (start < WAL_HEAD_BYTES && !(guards_of(start) & due))
        start++;
    size_t end = start;
    while (end < WAL_HEAD_BYTES && guards_of(end) & due)
        end++;

    /* A restart publishes a header too, but its writer keeps the write lock. */
    memcpy(scratch, index->head, WAL_HEAD_BYTES);
    scratch[FLAG_OFFSET] = !(due & WAL_WRITERS);
    if (index->is_damaged)
        scratch[IS_INIT_OFFSET] = 0;
    return (struct wal_write){start, bytes_make(scratch + start, end - start)};
}

void wal_index_end_release(struct wal_index *index, unsigned due)
{
    index->captured &= ~due;
    if (!(due & (WAL_WRITERS | WAL_RESTART)))
        return;
    index->has_new_header = false;
    index->has_wrong_page |= index->is_damaged;
}

/* After a restart or a recovery, the writer's header does not fit the stored progress of the checkpoint. */
void wal_index_skip_release(struct wal_index *index, unsigned ended)
{
    index->is_damaged |= (ended & (WAL_RESTART | WAL_RECOVER)) != 0;
}
