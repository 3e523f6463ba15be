#include "tests/sim/node/send_full_sync.h"

#include "kvcore/persist/recovery/full_sync.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

int send_full_sync(struct disk *from, struct disk *to, size_t piece_bytes)
{
    static char piece[3 << 20];
    struct full_sync_source source;
    struct full_sync_target *target = NULL;
    int rc = full_sync_source_open(from, &source);
    assert_int_equal(rc, 0);
    rc = full_sync_begin(to, source.end.index, source.bytes, &target);
    for (uint64_t at = 0; rc == 0 && at < source.bytes;) {
        int64_t got = full_sync_source_read(&source, at, piece, piece_bytes);
        assert_true(got > 0);
        rc = full_sync_write(target, bytes_make(piece, (size_t)got));
        at += (uint64_t)got;
    }
    if (rc == 0)
        rc = full_sync_end(target);
    else
        full_sync_abort(target);
    full_sync_source_close(&source);
    return rc;
}
