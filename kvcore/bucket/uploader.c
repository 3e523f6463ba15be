/* Keeps the backlog, which is the files whose bytes could move to the bucket, and uploads them when the memory fills.
 *
 * The least recently written file goes first, whether or not it is in use. The object cache keeps what is read, so no
 * second clock hand is needed. An object holds a range of one file, and usually ends at a multiple of OBJECT_BYTES.
 *
 * An upload works on a copy, and the file may change meanwhile. Its extent is logged only if the bytes still compare
 * equal, which needs no rule about what may have happened to the file.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/tree/dir_policy.h"

#include <sys/param.h>

enum {
    TAIL_BYTES_MAX = OBJECT_BYTES / 4, /* a shorter end of a file joins the previous object */
    UPLOAD_BYTES_MIN = 4 << 20,        /* that may be in flight */
};

struct backlog_file {
    uint64_t id;
    uint64_t bytes;       /* its share of the backlog */
    uint64_t next_offset; /* all bytes before it are cold, or in flight */
    TAILQ_ENTRY(backlog_file) link;
};

/* --- the backlog --- */

/* Returns the memory that uploading the inode would free, or 0 if it must stay in memory. `inode` may be NULL. */
static uint64_t uploadable_bytes(const struct tier *tier, const struct inode *inode)
{
    const struct store *store = tier->store;
    const struct inode *unit;
    uint64_t bytes = inode ? store_tier_hot_bytes(&tier->base, inode) : 0;
    if (bytes == 0 || store_tier_is_emptying(store))
        return 0;

    /* The bucket may lose a file, which is acceptable only for one that could have been evicted. */
    if (tier_tree(tier)->has_settings && dir_policy_scope(tier_tree(tier), inode, &unit) == SCOPE_NEVER)
        return 0;

    /* The lock table reads the header of SQLite's index, and cannot wait for it. */
    enum lock_index index = store->locks.find_index(&store->locks, inode->id);
    return index == LOCK_INDEX_NONE ? bytes : 0;
}

static void remove_file(struct tier *tier, struct backlog_file *file)
{
    tier->base.backlog_bytes -= file->bytes;
    TAILQ_REMOVE(&tier->uploader.files, file, link);
    radix_remove(&tier->uploader.by_id, &tier->mem, file->id);
    mem_free(&tier->mem, file);
}

/* If memory runs out, a later pass of the scanner adds the file. */
static struct backlog_file *add_file(struct tier *tier, uint64_t id)
{
    struct backlog_file *file = mem_calloc(&tier->mem, sizeof *file);
    if (!file || radix_set(&tier->uploader.by_id, &tier->mem, id, file) < 0) {
        mem_free(&tier->mem, file);
        tier->scanner.is_needed = true;
        return NULL;
    }
    file->id = id;
    TAILQ_INSERT_TAIL(&tier->uploader.files, file, link);
    return file;
}

/* Brings the file's share of the backlog up to date. Returns its place there, or NULL if it has none. */
static struct backlog_file *update_file(struct tier *tier, uint64_t id, const struct inode *inode)
{
    struct backlog_file *file = radix_find(&tier->uploader.by_id, id);
    uint64_t bytes = uploadable_bytes(tier, inode);
    if (bytes == 0 && file)
        remove_file(tier, file);
    if (bytes == 0 || (!file && !(file = add_file(tier, id))))
        return NULL;

    tier->base.backlog_bytes += bytes - file->bytes;
    file->bytes = bytes;
    return file;
}

void uploader_visit(struct tier *tier, const struct inode *file) { update_file(tier, file->id, file); }

void uploader_record_write(struct tier *tier, uint64_t file_id, uint64_t offset)
{
    struct backlog_file *file = update_file(tier, file_id, tree_find(tier_tree(tier), file_id));
    if (!file)
        return;

    file->next_offset = MIN(file->next_offset, offset);
    TAILQ_REMOVE(&tier->uploader.files, file, link);
    TAILQ_INSERT_TAIL(&tier->uploader.files, file, link);
    tier_schedule(tier);
}

/* --- choosing a range --- */

/* Returns the first offset from `offset` on whose byte is in a chunk and not hidden, or UINT64_MAX if there is none. */
static uint64_t find_hot_byte(const struct inode *inode, uint64_t offset)
{
    const struct chunk *chunk;
    for (uint64_t number = offset / CHUNK_BYTES; (chunk = rope_next_chunk(&inode_ext(inode)->rope, number, &number));
         number++) {
        uint64_t start = number * CHUNK_BYTES, end = start + chunk->length;
        uint64_t found = cold_skip(inode_cold(inode), MAX(offset, start), end);
        if (found < end)
            return found;
    }
    return UINT64_MAX;
}

/* Returns the end of the object that starts with the hot byte at `offset`. It ends before a hole or an extent. */
static uint64_t find_object_end(const struct inode *inode, uint64_t offset)
{
    const struct rope *rope = &inode_ext(inode)->rope;
    const struct cold *cold = inode_cold(inode);
    uint64_t most = roundup(offset + 1, OBJECT_BYTES);
    if (rope->size < most + TAIL_BYTES_MAX)
        most = rope->size;
    size_t next_extent = cold_find(cold, offset);
    if (cold && next_extent < cold->count)
        most = MIN(most, cold->extents[next_extent].offset);

    uint64_t end = offset - offset % CHUNK_BYTES, number;
    for (const struct chunk *chunk; end < most && end % CHUNK_BYTES == 0; end += chunk->length)
        if (!(chunk = rope_next_chunk(rope, end / CHUNK_BYTES, &number)) || number != end / CHUNK_BYTES)
            break;
    return MIN(end, most);
}

static bool overlaps_upload(const struct uploader *uploader, uint64_t file_id, uint64_t offset, uint64_t end)
{
    for (const struct upload *upload = uploader->uploads; upload < uploader->uploads + uploader->upload_count; upload++)
        if (upload->file_id == file_id && upload->offset < end && offset < upload->offset + upload->length)
            return true;
    return false;
}

/* --- starting uploads --- */

static void fail(struct tier *tier, struct bucket_error error)
{
    tier->uploader.error = error;
    tier->uploader.retry_ms = tier_now_ms(tier) + TIER_RETRY_MS;
}

static void start_upload(struct tier *tier, const struct inode *inode, uint64_t offset, uint64_t length)
{
    struct uploader *uploader = &tier->uploader;
    struct bucket_job *job = bucket_job_new(BUCKET_PUT, uploader->next_id++, length);
    if (!job) {
        fail(tier, (struct bucket_error){.code = -ENOMEM});
        return;
    }

    struct bytes piece;
    for (uint64_t at = 0, bytes; at < length; at += bytes) {
        rope_pieces(&inode_ext(inode)->rope, offset + at, length - at, &piece, 1, &bytes);
        memcpy(job->data.data + at, piece.data, piece.len);
    }

    uploader->uploads[uploader->upload_count++] = (struct upload){job->id, inode->id, offset, length};
    uploader->upload_bytes += length;
    tier_submit(tier, job);
}

/* Starts the file's next upload. Returns false if it has none now, and then may have freed `file`. */
static bool upload_next(struct tier *tier, struct backlog_file *file)
{
    const struct inode *inode = tree_find(tier_tree(tier), file->id);
    if (!update_file(tier, file->id, inode))
        return false;

    uint64_t offset = find_hot_byte(inode, file->next_offset);
    if (offset == UINT64_MAX) {
        if (!overlaps_upload(&tier->uploader, file->id, 0, UINT64_MAX))
            remove_file(tier, file);
        return false;
    }

    uint64_t end = find_object_end(inode, offset);
    if (overlaps_upload(&tier->uploader, file->id, offset, end))
        return false;

    size_t count = tier->uploader.upload_count;
    start_upload(tier, inode, offset, end - offset);
    if (tier->uploader.upload_count > count)
        file->next_offset = end;
    return true;
}

/* Half of the memory is left to the object cache. The newest bytes stay even if small files take more than that,
 * because their files are probably still being written, or are temporary. */
static bool is_upload_due(const struct tier *tier, uint64_t in_flight_bytes)
{
    const struct store *store = tier->store;
    uint64_t used = store_memory_used(store) + tier->base.awaited_bytes;
    return used > store->options.memory_bytes_max / 2 + in_flight_bytes &&
           tier->base.backlog_bytes > store_tier_reserve_bytes(store) / 4 + in_flight_bytes;
}

static bool may_start_upload(const struct tier *tier, int64_t now_ms)
{
    const struct uploader *uploader = &tier->uploader;
    if (!is_upload_due(tier, uploader->upload_bytes) || now_ms < uploader->retry_ms)
        return false;
    if (!tier->checker.is_confirmed || !tier_may_log(tier))
        return false;

    /* After a failure, one upload at a time finds out whether the bucket has recovered. */
    if (uploader->error.code)
        return uploader->upload_count == 0;

    /* The copies are outside the tree, so a small store allows fewer. */
    uint64_t bytes_max =
        MIN(tier->limits.upload_bytes_max, MAX(store_tier_reserve_bytes(tier->store), UPLOAD_BYTES_MIN));
    return uploader->upload_count < UPLOADS_MAX && uploader->upload_bytes < bytes_max;
}

static void update_stall(struct tier *tier, int64_t now_ms)
{
    const struct uploader *uploader = &tier->uploader;
    bool is_stalled = uploader->error.code || now_ms - uploader->progress_ms >= TIER_STALL_MS;
    tier->must_wake |= is_stalled != tier->base.is_stalled;
    tier->base.is_stalled = is_stalled;
}

void uploader_run(struct tier *tier)
{
    struct uploader *uploader = &tier->uploader;
    int64_t now_ms = tier_now_ms(tier);

    /* A primary without a lease takes no writes either, so that time does not count against the bucket. */
    if (uploader->upload_count == 0 && (!is_upload_due(tier, 0) || !tier_may_log(tier))) {
        uploader->progress_ms = now_ms;
        uploader->error.code = 0;
    }

    /* The host gives its reason for a delay only once that is a stall. Without one, a stall looks like a timeout. */
    update_stall(tier, now_ms);
    struct backlog_file *file = TAILQ_FIRST(&uploader->files);
    while (file && may_start_upload(tier, now_ms) && tier->host->allow_extents(tier->host, &uploader->error)) {
        struct backlog_file *next = TAILQ_NEXT(file, link);
        if (!upload_next(tier, file))
            file = next;
    }
    update_stall(tier, now_ms);
}

/* --- completing uploads --- */

static size_t index_of(const struct uploader *uploader, uint64_t object_id)
{
    size_t i = 0;
    while (i < uploader->upload_count && uploader->uploads[i].object_id != object_id)
        i++;
    return i;
}

bool uploader_is_uploading(const struct uploader *uploader, uint64_t object_id)
{
    return index_of(uploader, object_id) < uploader->upload_count;
}

uint64_t uploader_first_unfinished_id(const struct uploader *uploader)
{
    return uploader->upload_count ? uploader->uploads[0].object_id : uploader->next_id;
}

/* Keeps the order of the others. */
static struct upload take_upload(struct uploader *uploader, uint64_t object_id)
{
    size_t i = index_of(uploader, object_id);
    CHECK(i < uploader->upload_count);
    struct upload upload = uploader->uploads[i];
    memmove(&uploader->uploads[i], &uploader->uploads[i + 1], (--uploader->upload_count - i) * sizeof upload);
    uploader->upload_bytes -= upload.length;
    return upload;
}

/* Returns whether the file may still move to the bucket, and has the uploaded bytes in memory. */
static bool is_current(const struct tier *tier, const struct upload *upload, const char *uploaded)
{
    const struct inode *inode = tree_find(tier_tree(tier), upload->file_id);
    if (!uploadable_bytes(tier, inode) || cold_count(inode_cold(inode), upload->offset, upload->length))
        return false;

    /* A hole equals a range of zeros, but an extent would turn it into data. */
    uint64_t hole;
    if (rope_seek(&inode_ext(inode)->rope, upload->offset, true, &hole) < 0 || hole < upload->offset + upload->length)
        return false;

    struct bytes piece;
    for (uint64_t at = 0, bytes; at < upload->length; at += bytes) {
        rope_pieces(&inode_ext(inode)->rope, upload->offset + at, upload->length - at, &piece, 1, &bytes);
        if (memcmp(piece.data, uploaded + at, piece.len) != 0)
            return false;
    }
    return true;
}

static int log_extent(struct tier *tier, const struct upload *upload, uint64_t checksum)
{
    struct cold_object object = {.id = upload->object_id, .checksum = checksum, .length = (uint32_t)upload->length};
    const struct cold_extent extent = {.offset = upload->offset, .object = &object, .length = object.length};
    char encoded[EXTENT_ENCODED_BYTES_MAX];
    size_t length = (size_t)(cold_extent_encode(encoded, &extent) - encoded);
    return tier_log_effect(tier, EFFECT_UPLOADED, upload->file_id, 0, bytes_make(encoded, length));
}

void uploader_complete(struct tier *tier, const struct bucket_job *job)
{
    const struct upload upload = take_upload(&tier->uploader, job->id);
    bool is_useful = job->rc == 0 && tier_may_log(tier) && is_current(tier, &upload, job->data.data);
    int rc = is_useful ? log_extent(tier, &upload, job->checksum) : job->rc;
    tier->must_wake = true;

    if (rc < 0) {
        fail(tier, job->rc < 0 ? bucket_job_error(job) : (struct bucket_error){.code = rc});
    } else {
        tier->uploader.error.code = 0;
        tier->uploader.progress_ms = tier_now_ms(tier);
    }

    struct backlog_file *file = update_file(tier, upload.file_id, tree_find(tier_tree(tier), upload.file_id));
    if (is_useful && rc == 0)
        return;

    /* Even a failed upload may have left an object. */
    collector_add(tier, job->id);
    tier->stats.wasted_uploads += rc == 0;
    if (file)
        file->next_offset = MIN(file->next_offset, upload.offset);
}

/* --- lifecycle --- */

void uploader_init(struct uploader *uploader, uint64_t first_id, int64_t now_ms)
{
    *uploader = (struct uploader){.next_id = first_id, .progress_ms = now_ms};
    TAILQ_INIT(&uploader->files);
}

void uploader_set_series(struct uploader *uploader, unsigned series)
{
    /* The ids continue in the lower half of the series, so that they never reach the next one. */
    uint64_t position = uploader->next_id % (UINT64_C(1) << (BUCKET_SERIES_SHIFT - 1));
    uploader->next_id = (uint64_t)series << BUCKET_SERIES_SHIFT | position;
}

void uploader_close(struct tier *tier)
{
    while (!TAILQ_EMPTY(&tier->uploader.files))
        remove_file(tier, TAILQ_FIRST(&tier->uploader.files));
    radix_close(&tier->uploader.by_id, &tier->mem);
}
