/* Fuzzes the blocks of a snapshot, bypassing the checksums. The input must be rejected, or produce a valid tree. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/persist/snapshot/snapshot_load.h"
#include "tests/support/tree_verify.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* The first byte sets the next sequence number of every slot, and the second the length of the first block. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2)
        return 0;
    struct tree_loader loader = {0};
    struct snapshot_loader load = {.build = &loader}, check = {0};
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    CHECK(tree && tree_loader_begin(&loader, tree) == 0);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        tree->slots[slot].next_sequence = 2 + data[0];
    size_t cut = data[1] < size - 2 ? data[1] : size - 2;
    const char *bytes = (const char *)data + 2;
    int check_rc = snapshot_load_inodes(&check, bytes_make(bytes, cut)),
        rc = snapshot_load_inodes(&load, bytes_make(bytes, cut));
    CHECK(check_rc == 0 || rc < 0); /* a load detects every error that a check detects */
    if (rc == 0)
        rc = snapshot_load_inodes(&load, bytes_make(bytes + cut, size - 2 - cut));
    if (rc == 0) {
        char counts[COUNTS_BYTES];
        counts_encode(&load.counts, counts);
        rc = snapshot_load_counts(&load, bytes_make(counts, sizeof counts));
    }
    CHECK(rc == 0 || (rc == -EBADMSG && load.reason));
    tree_loader_close(&loader);
    if (rc == 0)
        tree_verify(tree);
    tree_free(tree);
    return 0;
}
