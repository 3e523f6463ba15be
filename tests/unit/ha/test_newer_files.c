/* After a downgrade, a member or a sentinel must not start from an older copy of its state, which lacks promises. */
#include "kvcore/base/crc32c.h"
#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "replica/sync/shard_file.h"
#include "tests/sim/models/paxos_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

/* The offsets are those of docs/dev/formats.md. */
enum { AT_VERSION = 8, SHARD_AT_LENGTH = 12, PAXOS_AT_CRC = 12, PAXOS_HEADER_BYTES = 16, CRC_BYTES = 4 };

static void shard_conf_is_rejected_if_either_half_is_newer(void **state)
{
    (void)state;
    for (size_t newer = 0; newer < 2; newer++) {
        struct disk *disk = disk_sim_new(1);
        struct shard_file file = {
            .node = 1, .incarnation = 1, .membership = {.shard = 7, .group = {31, 1, "cache", {1, {"s:1"}}}}};
        size_t len;
        for (int i = 0; i < 2; i++)
            assert_int_equal(shard_file_save(disk, &file), 0);
        char *half = disk_sim_bytes(disk, SHARD_FILE_NAME, &len);
        half += newer * len / 2;
        len = get_u32(half + SHARD_AT_LENGTH) - CRC_BYTES;
        put_u32(half + AT_VERSION, get_u32(half + AT_VERSION) + 1);
        put_u32(half + len, crc32c(0, half, len));
        assert_int_equal(shard_file_load(disk, &file), KV_VERSION);
        disk_free(disk);
    }
}

static void a_sentinel_does_not_start_from_a_newer_file(void **state)
{
    (void)state;
    static const char name[] = "acceptor";
    static struct paxos_sim sim;
    struct paxos_machine *machine = &sim.machines[0];
    size_t len;
    paxos_sim_init(&sim, 1, 1);
    assert_int_equal(paxos_machine_start(machine), 0);
    paxos_sim_run(&sim, 2 * PAXOS_PING_MS);
    paxos_machine_stop(machine);
    char *bytes = disk_sim_bytes(machine->disk, name, &len);
    put_u32(bytes + AT_VERSION, get_u32(bytes + AT_VERSION) + 1);
    uint32_t crc = crc32c(crc32c(0, name, strlen(name)), bytes, PAXOS_AT_CRC);
    put_u32(bytes + PAXOS_AT_CRC, crc32c(crc, bytes + PAXOS_HEADER_BYTES, len - PAXOS_HEADER_BYTES));
    assert_int_equal(paxos_machine_start(machine), -ENOTSUP);
    assert_non_null(strstr(machine->errmsg.text, "written by a newer kvfs"));
    paxos_sim_close(&sim);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(shard_conf_is_rejected_if_either_half_is_newer),
        cmocka_unit_test(a_sentinel_does_not_start_from_a_newer_file),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
