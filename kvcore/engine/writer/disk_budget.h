/* How the log and the snapshots share the disk of a data directory. Pure.
 *
 *   | older snapshots | log behind them | newest snapshot | log behind it |                 free                     |
 *     a way back, should the newest                          new_log        for the log | kept for the next snapshot
 *     be damaged
 *
 * THE INVARIANT. There is always room for the next snapshot, however long it may become (snapshot_bytes_max): the free
 * space, and the space of old files that can be removed at any time, come to at least `kept`. So a log that has filled
 * the disk can always be replaced by a snapshot. The invariant may be broken because other programs have taken the
 * room, or because the disk was already full when the store came to it. Then changes that need room are refused, with a
 * message that says so. Deletes may use the room that is kept back: each makes the next snapshot shorter by more than
 * its record takes.
 *
 * A SNAPSHOT IS DUE as soon as the log behind the last one has taken half of the log's room. The other half is for the
 * records that are written until the snapshot is done, and until the files that it makes unneeded are removed. Older
 * snapshots, with the log behind them, stay as long as they leave the log enough room.
 *
 * DATA FIT if two snapshots do, the newest and the next, with an eighth of one for the log. With less, snapshots would
 * be written without end for a few changes each.
 */
#ifndef KV_ENGINE_WRITER_DISK_BUDGET_H
#define KV_ENGINE_WRITER_DISK_BUDGET_H

#include <stdbool.h>
#include <stdint.h>

enum { DISK_BUDGET_LOG_BYTES_MIN = 2 << 20 };

/* All in bytes. */
struct disk_budget {
    uint64_t free;    /* for anybody to write; UINT64_MAX: unknown, so there is no bound */
    uint64_t log;     /* taken by the log, with the room that it has reserved ahead */
    uint64_t ahead;   /* the part of `log` that is reserved, but not written yet */
    uint64_t new_log; /* records behind the newest snapshot */
    uint64_t old;     /* taken by files that the newest snapshot makes unneeded, and that can be removed at any time */
    uint64_t snapshots; /* taken by all snapshots, with the one that is being written */
    uint64_t data;      /* the most that a snapshot of the present state may take */
    uint64_t kept;      /* to be kept free: `data`, or what the snapshot being written may still take */
};

/* May a change be written whose record takes record_bytes, and which makes the next snapshot longer by data_bytes?
 * reserve_bytes stay free for deletes. */
bool disk_budget_admits(const struct disk_budget *budget, uint64_t record_bytes, uint64_t data_bytes,
                        uint64_t reserve_bytes);
/* Do the data fit on the disk if they grow by `more` bytes? */
bool disk_budget_fits(const struct disk_budget *budget, uint64_t more);
/* The room that is neither taken nor kept back. */
uint64_t disk_budget_spare(const struct disk_budget *budget);
/* The room for new records: the same, and what the log has reserved already. */
uint64_t disk_budget_for_log(const struct disk_budget *budget);
/* Is a snapshot due? There is still room for it then, and for the records that are written meanwhile. */
bool disk_budget_is_short(const struct disk_budget *budget);
/* Do old files take room that the log needs? */
bool disk_budget_wants_older(const struct disk_budget *budget);
/* By how many bytes the data may grow. */
uint64_t disk_budget_for_data(const struct disk_budget *budget);

#endif
