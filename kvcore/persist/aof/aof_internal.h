/* What aof.c, aof_open.c and aof_sync.c share. */
#ifndef KV_PERSIST_AOF_AOF_INTERNAL_H
#define KV_PERSIST_AOF_AOF_INTERNAL_H

#include "kvcore/persist/aof/aof.h"

#include <pthread.h>
#include <stdatomic.h>

#define AOF_NEXT_NAME "log-next.tmp" /* made ahead by aof_prepare */
#define AOF_NOW_NAME  "log-now.tmp"  /* where there was none */

enum { AOF_ROOM_STEP_BYTES = 4 << 20 };

/* An open file of the log: the current segment, or an older one. */
struct part {
    struct part *next; /* the part that was retired before this one */
    struct disk_file *file;
    uint64_t first_index;
    uint64_t salt;  /* 0: a segment of version 1 */
    uint64_t end;   /* once retired: offset behind the last written byte */
    bool abandoned; /* belongs to a broken log: do not sync it */
};

struct known {
    uint64_t first_index;
    uint64_t bytes; /* not up to date for the last segment */
};

struct aof {
    struct disk *disk;
    struct aof_options options;
    uint64_t salt; /* of new segments */

    /* used by the store's thread */
    struct buf pending;
    uint64_t marked;    /* the synced index that the last mark says */
    uint64_t rotate_at; /* offset at which to begin the next segment, or to try again */
    int stuck;          /* error of the last write if that can be repeated; else 0 */
    struct log_hints hints;

    /* shared without the lock */
    atomic_uint_least64_t appended, written, synced;
    /* Offsets in the current segment: behind the last written byte, behind the allocated room. */
    atomic_uint_least64_t end, room_end;
    atomic_uint_least64_t closed_bytes; /* size of all older segments */
    atomic_uint_least64_t kept_free;    /* bytes on the disk that are not to be reserved ahead */
    atomic_int error;

    pthread_mutex_t sync_lock; /* held during aof_sync */
    pthread_mutex_t lock;      /* guards everything below */
    struct part *current, *retired;
    struct disk_file *next;
    uint64_t next_room;
    struct known *known; /* all segments, oldest first; the last is the current one */
    size_t known_count, known_capacity;
    uint64_t kept_from;  /* segments with this record and later ones stay */
    bool lets_go;        /* not in the next aof_remove_until */
    unsigned generation; /* how often the log was mended */
    bool names_changed;
};

/* Makes `rc` the log's error unless it already has one. Returns the log's error. */
int aof_set_broken(struct aof *aof, int rc);

/* aof_reserve_known makes room in the list of segments. aof_know then adds one; call it with the lock held. */
int aof_reserve_known(struct aof *aof);
void aof_know(struct aof *aof, uint64_t first_index, uint64_t bytes);

/* Begins a segment behind the last appended record. After an error nothing has changed. */
int aof_begin_segment(struct aof *aof, uint64_t synced_index, bool abandon);

/* Writes all pending records, behind a mark if more is synced than the last mark says. Never begins a new segment. */
int aof_write_pending(struct aof *aof);

/* May so many bytes be taken that nobody has asked for yet? */
bool aof_may_take_ahead(const struct aof *aof, uint64_t bytes);

int aof_remove_segment(struct disk *disk, uint64_t first_index);
void aof_free_parts(struct part *part);

#endif
