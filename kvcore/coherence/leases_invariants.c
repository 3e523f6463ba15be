#include "kvcore/coherence/leases_invariants.h"

#include "kvcore/base/check.h"
#include "kvcore/coherence/leases_internal.h"

/* Returns whether the record is in its inode's chain. A linker counts only if no other kind of record precedes it. */
static bool is_in_inode_chain(const struct leases *leases, uint32_t index)
{
    const struct lease_record *record = at(leases, index);
    uint32_t other = *inode_chain(leases, record->inode);
    while (other && other != index && (at(leases, other)->is_linker || !record->is_linker))
        other = at(leases, other)->next;
    return other == index;
}

static bool is_in_abandoned_list(const struct leases *leases, const struct lease_holder *holder)
{
    const struct lease_holder *other = leases->abandoned;
    while (other && other != holder)
        other = other->next_abandoned;
    return other;
}

/* Returns the number of records in an LRU list or a list of ended records. */
static uint32_t list_length(const struct leases *leases, uint32_t oldest)
{
    uint32_t length = 0;
    for (uint32_t index = oldest; index; index = at(leases, index)->newer)
        length++;
    return length;
}

void leases_check_invariants(const struct leases *leases)
{
    size_t lease_count = 0, record_count = 0, pending_count = 0, name_bytes = 0;

    for (uint32_t i = 0; i < leases->holder_count; i++) {
        const struct lease_holder *holder = leases->holders[i];
        if (!holder)
            continue;

        /* Records name their holder by index. With a wrong one, a recall would go to another session. */
        CHECK(holder->index == i);

        /* No write waits for an abandoned holder, which cannot acknowledge. Any other holder has not acknowledged the
         * message that will carry its next recall, or a write would not wait for that recall. */
        CHECK(holder->is_abandoned ? holder->acknowledged == UINT64_MAX : holder->acknowledged < holder->recall_seq);

        /* leases_purge frees exactly the holders in this list. */
        CHECK(holder->is_abandoned == is_in_abandoned_list(leases, holder));

        size_t held = 0, inodes = 0, dirs = 0, ended = 0;
        for (uint32_t index = holder->first; index; index = at(leases, index)->holder_next) {
            const struct lease_record *record = at(leases, index);

            /* A holder has one record for an inode. With two, a recall could end a lease and leave its duplicate. */
            CHECK(record_find(leases, holder, record->inode) == index);

            /* A recall searches only the inode's chain, so a cache would stay stale if its record were missing there.
             * leases_take_linker stops at the first record that is not a linker. */
            CHECK(is_in_inode_chain(leases, index));

            /* An acknowledgement frees ended records, so they must have no lease. It frees no others, so a record that
             * has lost its last lease must be ended. */
            CHECK(record->ended == (count_leases(record) == 0));

            /* A write may wait for this sequence number, so its message has been sent or is the next one. */
            CHECK(record->recall_seq <= holder->recall_seq);

            /* The key of a pending entry is a hash, which a recall would send to the holder as an inode's id. */
            CHECK(!record->is_pending_entry || record->ended);

            /* A full table recalls names last (leases.h), and finds them by this flag. */
            CHECK(!record->names || record->is_dir);

            held += (size_t)count_leases(record);
            ended += record->ended;
            dirs += !record->ended && record->is_dir;
            inodes += !record->ended && !record->is_dir;
            pending_count += record->is_pending_entry;
            name_bytes += record->names ? hash_set_bytes(record->names) : 0;
        }

        /* A full table chooses a holder and one of its LRU lists by these counts, and expects a record there. */
        CHECK(holder->count == held);
        CHECK(holder->inodes.count == inodes && list_length(leases, holder->inodes.oldest) == inodes);
        CHECK(holder->dirs.count == dirs && list_length(leases, holder->dirs.oldest) == dirs);

        /* An ended record that is missing from this list would stay until the session ends. */
        CHECK(list_length(leases, holder->oldest_ended) == ended);

        lease_count += held;
        record_count += inodes + dirs + ended;
    }

    /* A write skips all recalls if record_count is 0, and waits for no pending entry if pending_entries is 0. */
    CHECK(leases->record_count == record_count);
    CHECK(leases->pending_entries == pending_count);

    /* max-leases limits this count, and `kv info` reports the memory. An error in either would accumulate. */
    size_t slab_bytes = leases->slab_count * (SLAB_RECORDS * sizeof(struct lease_record));
    CHECK(leases->count == lease_count);
    CHECK(leases->memory_bytes == slab_bytes + leases->bucket_count * sizeof *leases->buckets + name_bytes);
}
