/* The recorder turns all changes of a request into one record. Pure; the log (aof_writer.h) takes the records.
 *
 *   store ──on_effect*, on_end──> record_begin, record_add*, record_end ──> on_record
 *
 * The store's own changes (expiry, the end of a session) are recorded in the same way.
 */
#ifndef KV_ENGINE_WRITER_RECORD_BUILDER_H
#define KV_ENGINE_WRITER_RECORD_BUILDER_H

#include "kvcore/persist/aof/record.h"
#include "kvcore/store/exec/store.h"

struct recorder {
    struct store *store;
    uint64_t epoch; /* of the store's last change, and of the next record */
    bool quiet;     /* the changes come from records, and are not recorded again */
    /* Receives the whole record of this index, borrowed for the call. Empty: there was no memory for the record. */
    void (*on_record)(struct recorder *recorder, uint64_t index, struct bytes record);
    /* Optional. Is offered a record whose large value was not copied. If it returns false, the gap is filled and the
     * record goes to on_record. */
    bool (*on_gap_record)(struct recorder *recorder, uint64_t index, struct bytes record, const struct record_gap *gap);
    /* The fields below are private. */
    struct store_sink sink;
    struct buf record; /* the present record */
    struct buf event;  /* a session's event, for the present record */
    struct record_gap gap;
    bool recording;
    bool lost; /* there was no memory for a part of the present record */
};

/* Becomes a sink of the store and records all changes from now on. Allocates nothing. */
void recorder_open(struct recorder *recorder, struct store *store, uint64_t epoch,
                   void (*on_record)(struct recorder *recorder, uint64_t index, struct bytes record));
/* The next record may be this long. A large buffer is allocated at once, so that it is not copied as it grows. */
void recorder_expect(struct recorder *recorder, uint64_t bytes);
/* Stops recording. */
void recorder_close(struct recorder *recorder);

#endif
