/* Collects the tree mutations (effects) of each request into one log record, and passes it to the AOF writer
 * (aof_writer.h). This module does no I/O.
 *
 *   store ──on_effect*, on_end──> record_begin, record_add*, record_end ──> on_record
 *
 * Modifications that the store makes on its own, such as expiring a key or ending a session, are recorded in the same
 * way.
 */
#ifndef KV_ENGINE_WRITER_RECORD_BUILDER_H
#define KV_ENGINE_WRITER_RECORD_BUILDER_H

#include "kvcore/persist/aof/record.h"
#include "kvcore/store/exec/store.h"

struct record_builder {
    struct store *store;
    uint64_t epoch;    /* epoch of the store's last write, and of the next record */
    bool is_replaying; /* the effects come from existing records, and are not recorded again */
    /* Receives each complete record, which is valid only during the call. The record is empty if there was no memory
     * for it. */
    void (*on_record)(struct record_builder *builder, uint64_t index, struct bytes record);
    /* Optional. Receives a record whose large value was not copied. If the callback returns false, the gap is filled
     * and the record is passed to on_record. */
    bool (*on_gap_record)(struct record_builder *builder, uint64_t index, struct bytes record,
                          const struct record_gap *gap);
    /* The fields below are private. */
    struct store_sink sink;
    struct buf record; /* the record being built */
    struct buf event;  /* the encoded session event for that record */
    struct record_gap gap;
    bool recording;
    bool out_of_memory; /* part of that record could not be allocated */
};

/* Registers as a sink of the store, and records all writes from now on. Allocates nothing. */
void record_builder_open(struct record_builder *builder, struct store *store, uint64_t epoch,
                         void (*on_record)(struct record_builder *builder, uint64_t index, struct bytes record));
/* Announces that the next record may take `bytes`. A large buffer is allocated in advance, so that it is not copied as
 * it grows. */
void record_builder_reserve(struct record_builder *builder, uint64_t bytes);
/* Stops recording, and frees the buffers. */
void record_builder_close(struct record_builder *builder);

#endif
