#include "kvcore/persist/recovery/recovery_base.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/persist/snapshot/snapshot_format.h"

#include <stdlib.h>

/* After an upgrade or a repair, node.conf may be younger than the first record. */
static struct recovery_base describe_empty_store(struct disk *disk, int64_t created_ns)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    int64_t first_ns = 0;
    segment_name(1, name);
    if (segment_reader_open(&reader, disk, name) == 0 && segment_reader_header(&reader, &header) == 0)
        while (!first_ns && segment_reader_next(&reader, &frame) > 0)
            first_ns = frame.kind == FRAME_RECORD ? frame.record.header.time_ns : 0;
    segment_reader_close(&reader);
    return (struct recovery_base){.time_ns =
                                      !created_ns || (first_ns && first_ns < created_ns) ? first_ns : created_ns};
}

static struct recovery_base describe_snapshot(struct disk *disk, uint64_t index)
{
    char name[LOG_NAME_BYTES], bytes[SNAPSHOT_HEADER_BYTES];
    struct recovery_base base = {.is_snapshot = true, .index = index};
    struct snapshot_header header;
    struct disk_file *file;
    uint32_t seed;
    snapshot_name(index, name);
    if (disk_open(disk, name, 0, &file) < 0)
        return base;
    if (disk_size(file, &base.bytes) == 0 && disk_read(file, 0, bytes, sizeof bytes) == SNAPSHOT_HEADER_BYTES &&
        snapshot_header_decode(bytes_make(bytes, sizeof bytes), &header, &seed) == 0)
        base.time_ns = header.time_ns;
    disk_close(file);
    return base;
}

int recovery_base_list(struct disk *disk, const struct recovery_files *files, int64_t created_ns,
                       struct recovery_base **ret_bases, size_t *ret_count)
{
    struct recovery_base *bases = calloc(files->snapshot_count + 1, sizeof *bases);
    size_t count = 0;
    if (!bases)
        return -ENOMEM;

    /* A snapshot at index 0 precedes the first record too, and takes the place of the empty store. */
    bool has_first_record = files->segment_count && files->segments[0] == 1;
    bool has_initial_snapshot = files->snapshot_count && files->snapshots[0] == 0;
    if (has_first_record && !has_initial_snapshot)
        bases[count++] = describe_empty_store(disk, created_ns);
    for (size_t i = 0; i < files->snapshot_count; i++)
        bases[count++] = describe_snapshot(disk, files->snapshots[i]);

    /* A whole segment counts toward the last base before its first record. */
    for (size_t i = 0, after = 0; i < files->segment_count; i++) {
        while (after < count && bases[after].index < files->segments[i])
            after++;
        if (after)
            bases[after - 1].log_bytes += files->sizes[i];
    }

    *ret_bases = bases;
    *ret_count = count;
    return 0;
}
