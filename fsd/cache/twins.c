#include "fsd/cache/twins.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/keeper/records.h"
#include "kvcore/base/check.h"
#include "kvcore/rpc/range_hash.h"

#include <search.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

enum {
    BLOCK_BYTES = HASH_BLOCK_BYTES,
    GROUP_BLOCKS = RECORD_PAGE_HASHES_MAX,
    GROUP_BYTES = GROUP_BLOCKS * BLOCK_BYTES
};

struct twin_group {
    uint64_t offset;               /* must be first */
    uint64_t hashes[GROUP_BLOCKS]; /* 0 for a block of which nothing is known */
    char *copies;                  /* GROUP_BYTES, or NULL */
    unsigned copied_blocks;        /* a bit for each valid block in `copies` */
    TAILQ_ENTRY(twin_group) link;
};

struct twin_file {
    uint64_t id; /* must be first */
    void *groups;
    uint64_t streamed_bytes; /* in records of at least a group */
    bool defers_copies, has_foreign_writes;
};

static const char ZEROS[BLOCK_BYTES];

/* --- the tables --- */

static int compare_keys(const void *one, const void *other)
{
    uint64_t first = *(const uint64_t *)one, second = *(const uint64_t *)other;
    return (first > second) - (first < second);
}

static void *find(void *const *tree, uint64_t key)
{
    void **node = tfind(&key, tree, compare_keys);
    return node ? *node : nullptr;
}

/* Returns a zeroed entry that starts with the key, or NULL if memory runs out. */
static void *add(void **tree, uint64_t key, size_t entry_bytes)
{
    uint64_t *entry = calloc(1, entry_bytes);
    if (!entry)
        return nullptr;

    *entry = key;
    if (tsearch(entry, tree, compare_keys))
        return entry;
    free(entry);
    return nullptr;
}

static struct twin_group *find_group(const struct twin_file *file, uint64_t offset)
{
    return file ? find(&file->groups, offset - offset % GROUP_BYTES) : nullptr;
}

static struct twin_group *find_or_add_group(struct twins *twins, struct twin_file *file, uint64_t offset)
{
    struct twin_group *group = find_group(file, offset);
    if (group || twins->group_count >= twins->group_count_max)
        return group;

    group = add(&file->groups, offset - offset % GROUP_BYTES, sizeof *group);
    twins->group_count += group != nullptr;
    return group;
}

/* Returns the group's memory for copies, which may be NULL. */
static char *take_copies(struct twins *twins, struct twin_group *group)
{
    char *copies = group->copies;
    if (copies) {
        TAILQ_REMOVE(&twins->copied, group, link);
        twins->copy_bytes -= GROUP_BYTES;
    }
    group->copies = nullptr;
    group->copied_blocks = 0;
    return copies;
}

/* Makes the group the most recent one with memory for copies. Returns false if there is none. */
static bool reserve_copies(struct twins *twins, struct twin_group *group)
{
    if (group->copies) {
        TAILQ_REMOVE(&twins->copied, group, link);
        TAILQ_INSERT_TAIL(&twins->copied, group, link);
        return true;
    }

    if (twins->copy_bytes + GROUP_BYTES <= twins->copy_bytes_max)
        group->copies = malloc(GROUP_BYTES);
    else if (!TAILQ_EMPTY(&twins->copied))
        group->copies = take_copies(twins, TAILQ_FIRST(&twins->copied));
    if (!group->copies)
        return false;

    TAILQ_INSERT_TAIL(&twins->copied, group, link);
    twins->copy_bytes += GROUP_BYTES;
    return true;
}

static void free_file(struct twins *twins, struct twin_file *file)
{
    while (file->groups) {
        struct twin_group *group = *(struct twin_group **)file->groups;
        tdelete(group, &file->groups, compare_keys);
        free(take_copies(twins, group));
        free(group);
        twins->group_count--;
    }
    tdelete(file, &twins->files, compare_keys);
    free(file);
}

void twins_init(struct twins *twins)
{
    *twins = (struct twins){.copy_bytes_max = TWINS_BYTES_MAX,
                            .group_count_max = TWINS_GROUPS_MAX,
                            .zero_hash = range_hash_of_block(ZEROS)};
    TAILQ_INIT(&twins->copied);
}

void twins_close(struct twins *twins)
{
    while (twins->files)
        free_file(twins, *(struct twin_file **)twins->files);
    CHECK(!twins->copy_bytes && !twins->group_count);
}

bool twins_has_file(const struct twins *twins, uint64_t id) { return find(&twins->files, id); }

void twins_add_file(struct twins *twins, uint64_t id)
{
    if (!twins_has_file(twins, id))
        add(&twins->files, id, sizeof(struct twin_file));
}

void twins_remove_file(struct twins *twins, uint64_t id)
{
    struct twin_file *file = find(&twins->files, id);
    if (!file)
        return;
    if (file->groups || file->has_foreign_writes)
        records_append(twins->journal, RECORD_PAGE_HASHES, ino_of_id(id), 0);
    free_file(twins, file);
}

/* --- blocks --- */

static unsigned index_of(uint64_t offset) { return offset % GROUP_BYTES / BLOCK_BYTES; }

static uint64_t hash_of(const struct twin_group *group, uint64_t offset)
{
    return group ? group->hashes[index_of(offset)] : 0;
}

/* Returns the twin of the block that contains `offset`, or NULL. */
static const char *twin_of(const struct twins *twins, const struct twin_group *group, uint64_t offset)
{
    if (hash_of(group, offset) == twins->zero_hash)
        return ZEROS;
    bool has_copy = group && group->copied_blocks & 1u << index_of(offset);
    return has_copy ? group->copies + index_of(offset) * BLOCK_BYTES : nullptr;
}

/* Takes NULL for a block whose contents are unknown. */
static void set_hash(struct twin_group *group, uint64_t offset, const char *block)
{
    group->hashes[index_of(offset)] = block ? range_hash_of_block(block) : 0;
    group->copied_blocks &= ~(1u << index_of(offset));
}

/* The block must have the recorded hash. */
static void set_copy(struct twins *twins, struct twin_group *group, uint64_t offset, const char *block)
{
    if (hash_of(group, offset) == twins->zero_hash || !reserve_copies(twins, group))
        return;
    memcpy(group->copies + index_of(offset) * BLOCK_BYTES, block, BLOCK_BYTES);
    group->copied_blocks |= 1u << index_of(offset);
}

/* --- deferred copies --- */

void twins_defer_copies(struct twins *twins, uint64_t id)
{
    struct twin_file *file = find(&twins->files, id);
    if (file && !file->groups)
        file->defers_copies = true;
}

void twins_recover_range(struct twins *twins, uint64_t id, uint64_t start, uint64_t end, struct twins_source source)
{
    const struct twin_file *file = find(&twins->files, id);
    if (!file || !file->defers_copies || file->streamed_bytes <= TWINS_EAGER_BYTES)
        return;

    char block[BLOCK_BYTES];
    for (uint64_t offset = start - start % BLOCK_BYTES; offset < end; offset += BLOCK_BYTES) {
        struct twin_group *group = find_group(file, offset);
        if (!hash_of(group, offset) || twin_of(twins, group, offset))
            continue;
        if (source.read(source.user, id, offset, block) && range_hash_of_block(block) == hash_of(group, offset))
            set_copy(twins, group, offset, block);
    }
}

void twins_recover_file(struct twins *twins, uint64_t id, uint64_t file_bytes, struct twins_source source)
{
    struct twin_file *file = find(&twins->files, id);
    twins_recover_range(twins, id, 0, file_bytes, source);
    if (file)
        file->defers_copies = false;
}

/* --- recording --- */

static void save_group(const struct twins *twins, uint64_t id, const struct twin_group *group)
{
    struct record_page_hashes payload = {.offset = group->offset};
    memcpy(payload.hashes, group->hashes, sizeof payload.hashes);
    journal_append(twins->journal, (struct journal_record){RECORD_PAGE_HASHES, .ino = ino_of_id(id)},
                   bytes_make(&payload, sizeof payload));
}

/* Reads pieces of data, and null bytes after them. */
struct piece_reader {
    const struct bytes *pieces;
    size_t count, used; /* `used` bytes of the first piece have been read */
};

/* Returns the next `length` bytes, from `scratch` unless one piece has them all. */
static const char *read_pieces(struct piece_reader *reader, size_t length, char *scratch)
{
    for (size_t done = 0; done < length;) {
        if (!reader->count) {
            memset(scratch + done, 0, length - done);
            break;
        }
        size_t used = reader->used, bytes = MIN(length - done, reader->pieces->len - used);
        reader->used += bytes;
        if (bytes == length)
            return reader->pieces->data + used;

        if (bytes)
            memcpy(scratch + done, reader->pieces->data + used, bytes);
        done += bytes;
        if (reader->used == reader->pieces->len)
            *reader = (struct piece_reader){reader->pieces + 1, reader->count - 1, 0};
    }
    return scratch;
}

/* `data` is within one block. */
static void record_part(struct twins *twins, struct twin_group *group, uint64_t offset, struct bytes data,
                        bool defers_copy)
{
    if (data.len == BLOCK_BYTES) {
        set_hash(group, offset, data.data);
        if (!defers_copy || group->copies)
            set_copy(twins, group, offset, data.data);
        return;
    }

    /* Without the twin, the hash of the new block cannot be computed. */
    char block[BLOCK_BYTES];
    const char *twin = twin_of(twins, group, offset);
    if (!twin) {
        set_hash(group, offset, nullptr);
        return;
    }
    memcpy(block, twin, sizeof block);
    memcpy(block + offset % BLOCK_BYTES, data.data, data.len);
    set_hash(group, offset, block);
    set_copy(twins, group, offset, block);
}

void twins_record(struct twins *twins, uint64_t id, uint64_t offset, size_t size, const struct bytes *pieces,
                  size_t count)
{
    struct twin_file *file = find(&twins->files, id);
    if (!file)
        return;

    bool is_streamed = size >= GROUP_BYTES;
    file->streamed_bytes += is_streamed ? size : 0;
    bool defers_copies = file->defers_copies && is_streamed && file->streamed_bytes > TWINS_EAGER_BYTES;

    struct piece_reader reader = {pieces, count, 0};
    char scratch[BLOCK_BYTES];
    for (uint64_t end = offset + size; offset < end;) {
        struct twin_group *group = find_or_add_group(twins, file, offset);
        uint64_t group_end = MIN(end, roundup(offset + 1, GROUP_BYTES));
        for (size_t length; offset < group_end; offset += length) {
            length = MIN(group_end - offset, BLOCK_BYTES - offset % BLOCK_BYTES);
            const struct bytes data = bytes_make(read_pieces(&reader, length, scratch), length);
            if (group)
                record_part(twins, group, offset, data, defers_copies);
        }
        if (group)
            save_group(twins, id, group);
    }
}

static void save_foreign_writes(const struct twins *twins, uint64_t id)
{
    const struct journal_record record = {RECORD_PAGE_HASHES, .flags = RECORD_HAS_FOREIGN_WRITES, .ino = ino_of_id(id)};
    journal_append(twins->journal, record, (struct bytes){0});
}

void twins_record_foreign_write(struct twins *twins, uint64_t id)
{
    struct twin_file *file = find(&twins->files, id);
    if (!file || file->has_foreign_writes)
        return;
    file->has_foreign_writes = true;
    save_foreign_writes(twins, id);
}

void twins_record_hole(struct twins *twins, uint64_t id, uint64_t start, uint64_t end)
{
    uint64_t page_bytes = (uint64_t)getpagesize();
    uint64_t head_end = MIN(end, roundup(start, page_bytes)), tail_start = MAX(head_end, end - end % page_bytes);
    twins_record(twins, id, start, head_end - start, nullptr, 0);
    twins_record(twins, id, tail_start, end - tail_start, nullptr, 0);
}

void twins_record_end(struct twins *twins, uint64_t id, uint64_t file_bytes)
{
    twins_record_hole(twins, id, file_bytes, roundup(file_bytes, (uint64_t)getpagesize()));
}

/* --- write-backs --- */

static struct bytes block_of(struct bytes data, size_t start)
{
    return start < data.len ? bytes_make(data.data + start, MIN(BLOCK_BYTES, data.len - start)) : bytes_of("");
}

void twins_record_write_back(struct twins *twins, const struct dirty_pages *pages)
{
    twins_record(twins, pages->id, pages->offset, pages->data.len, &pages->data, 1);

    /* If the file ends within a block that had no copy, that block is unknown now. The rest of its page is almost
     * always null bytes. A wrong guess is harmless in a hash, but would hide stores in a twin. */
    size_t start = pages->data.len - pages->data.len % BLOCK_BYTES;
    struct twin_group *group = find_group(find(&twins->files, pages->id), pages->offset + start);
    if (start == pages->data.len || !group || hash_of(group, pages->offset + start))
        return;

    char block[BLOCK_BYTES] = {0};
    memcpy(block, pages->data.data + start, pages->data.len - start);
    uint64_t hash = range_hash_of_block(block);
    group->hashes[index_of(pages->offset + start)] = hash == twins->zero_hash ? 0 : hash;
    save_group(twins, pages->id, group);
}

/* Returns the changed part of the block that starts at `start` of the write-back. Without a twin, that is all of it. */
static struct changed_span find_block_changes(const char *twin, struct bytes block, size_t start)
{
    struct changed_span span = {0};
    for (size_t at = 0; at < block.len; at += TWINS_SECTOR_BYTES) {
        size_t length = MIN(TWINS_SECTOR_BYTES, block.len - at);
        if (!twin || memcmp(twin + at, block.data + at, length) != 0)
            span = (struct changed_span){span.end ? span.start : start + at, .end = start + at + length};
    }
    return span;
}

bool twins_find_changes(const struct twins *twins, const struct dirty_pages *pages, struct changed_span *ret_span)
{
    const struct twin_file *file = find(&twins->files, pages->id);
    struct changed_span span = {0};
    uint64_t hash = 0;
    CHECK(pages->offset % BLOCK_BYTES == 0);
    for (size_t start = 0; start < pages->data.len; start += BLOCK_BYTES) {
        uint64_t offset = pages->offset + start;
        const struct twin_group *group = find_group(file, offset);
        if (!hash_of(group, offset))
            return false;

        /* The hash covers unchanged blocks only between two changed ones. */
        const struct changed_span changes =
            find_block_changes(twin_of(twins, group, offset), block_of(pages->data, start), start);
        if (span.end || changes.end)
            hash = range_hash_add(hash, hash_of(group, offset));
        if (changes.end)
            span = (struct changed_span){span.end ? span.start : changes.start, changes.end, hash};
    }
    *ret_span = span;
    return true;
}

/* Returns whether the stored block is the one that the kernel has got. `hash` is 0 if that is unknown. */
static bool is_unchanged(const char *stored_block, uint64_t hash, const struct stored_pages *stored)
{
    return hash ? range_hash_of_block(stored_block) == hash : stored->has_only_own_writes;
}

static bool merge_block(const struct twins *twins, const struct twin_group *group, const struct dirty_pages *pages,
                        const struct stored_pages *stored, size_t start, char *merged)
{
    const struct bytes page = block_of(pages->data, start), present = block_of(stored->data, start);
    char current[BLOCK_BYTES] = {0};
    memcpy(current, present.data, MIN(present.len, page.len)); /* bytes that were appended since are no conflict */
    memcpy(merged, current, page.len);

    /* Otherwise equal bytes are a conflict, because two hosts may have incremented one counter. */
    if (stored->may_have_write_back && present.len >= page.len && memcmp(current, page.data, page.len) == 0)
        return true;

    const char *twin = twin_of(twins, group, pages->offset + start);
    if (!twin && !is_unchanged(current, hash_of(group, pages->offset + start), stored))
        return false;
    if (!twin)
        twin = current;

    for (size_t i = 0; i < page.len; i++) {
        if (page.data[i] == twin[i])
            continue;
        bool is_truncated = i >= present.len;
        if (is_truncated || (current[i] != twin[i] && !stored->has_only_own_writes))
            return false;
        merged[i] = page.data[i];
    }
    return true;
}

bool twins_merge(const struct twins *twins, const struct dirty_pages *pages, const struct stored_pages *stored,
                 char *merged)
{
    const struct twin_file *file = find(&twins->files, pages->id);
    struct stored_pages known = *stored;
    known.has_only_own_writes &= !file || !file->has_foreign_writes;
    for (size_t start = 0; start < pages->data.len; start += BLOCK_BYTES)
        if (!merge_block(twins, find_group(file, pages->offset + start), pages, &known, start, merged + start))
            return false;
    return true;
}

/* --- the journal --- */

struct record_copy {
    uint64_t offset;
    char block[BLOCK_BYTES];
};

typedef void group_saver(const struct twins *twins, uint64_t id, const struct twin_group *group);

struct saved_file {
    const struct twins *twins;
    group_saver *save;
    uint64_t id;
};

static void visit_group(const void *node, VISIT order, void *user)
{
    const struct saved_file *file = user;
    if (order == postorder || order == leaf)
        file->save(file->twins, file->id, *(struct twin_group *const *)node);
}

static void visit_file(const void *node, VISIT order, void *user)
{
    const struct twin_file *file = *(struct twin_file *const *)node;
    struct saved_file *saved = user;
    if (order != postorder && order != leaf)
        return;

    saved->id = file->id;
    twalk_r(file->groups, visit_group, saved);
    if (file->has_foreign_writes)
        save_foreign_writes(saved->twins, file->id);
}

void twins_save(const struct twins *twins)
{
    twalk_r(twins->files, visit_file, &(struct saved_file){twins, .save = save_group});
}

static void save_copies(const struct twins *twins, uint64_t id, const struct twin_group *group)
{
    const struct journal_record record = {RECORD_PAGE_HASHES, .flags = RECORD_IS_COPY, .ino = ino_of_id(id)};
    for (unsigned index = 0; index < GROUP_BLOCKS; index++) {
        if (!(group->copied_blocks & 1u << index))
            continue;
        struct record_copy payload;
        payload.offset = group->offset + index * BLOCK_BYTES;
        memcpy(payload.block, group->copies + index * BLOCK_BYTES, BLOCK_BYTES);
        journal_append(twins->journal, record, bytes_make(&payload, sizeof payload));
    }
}

void twins_save_copies(const struct twins *twins)
{
    twalk_r(twins->files, visit_file, &(struct saved_file){twins, .save = save_copies});
}

/* A copy from an earlier upgrade is valid only while its block has the same hash. */
static void restore_hashes(struct twin_group *group, const struct record_page_hashes *payload)
{
    for (unsigned index = 0; index < GROUP_BLOCKS; index++) {
        if (group->hashes[index] != payload->hashes[index])
            group->copied_blocks &= ~(1u << index);
        group->hashes[index] = payload->hashes[index];
    }
}

void twins_restore(struct twins *twins, const struct journal_record *record)
{
    uint64_t id = id_of_ino(record->ino);
    if (record->flags & RECORD_HAS_FOREIGN_WRITES) {
        twins_add_file(twins, id);
        twins_record_foreign_write(twins, id);
        return;
    }

    if (!record->payload_bytes) {
        twins_remove_file(twins, id);
        return;
    }

    if (record->flags & RECORD_IS_COPY) {
        struct record_copy copy;
        records_copy_payload(record, &copy, sizeof copy);
        twins_record(twins, id, copy.offset, BLOCK_BYTES, &(struct bytes){copy.block, BLOCK_BYTES}, 1);
        return;
    }

    struct record_page_hashes payload;
    records_copy_payload(record, &payload, sizeof payload);
    twins_add_file(twins, id);
    struct twin_file *file = find(&twins->files, id);
    struct twin_group *group = file ? find_or_add_group(twins, file, payload.offset) : nullptr;
    if (group)
        restore_hashes(group, &payload);
}
