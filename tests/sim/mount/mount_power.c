#include "tests/sim/mount/mount_power.h"

#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

enum { ROUNDS = 6, WRITERS = 4, WRITES = 8, PAUSE_US_MAX = 1000, ROUND_US_MAX = 60000000, SETTLE_US = 3000000 };

struct writer {
    struct host *host;
    char path[16];
    bool has_failed;
    unsigned promised; /* the number of cells that the file must have */
};

static struct {
    struct host *host;
    struct disk *disk;
    struct writer writers[WRITERS];
    bool cuts_power; /* in this round; otherwise the server is killed */
    bool has_restarted;
    unsigned running;
} sim;

/* --- the programs --- */

/* Returns whether this call and all earlier ones have succeeded. */
static bool check_call(struct writer *writer, const char *call, int rc)
{
    TRACE("%s of %s returns %d", call, writer->path, rc);
    mount_run.result->calls++;
    if (rc < 0 && !sim.cuts_power)
        run_fail(VIOLATION_ERROR, "%s of %s fails with %d, although nothing was lost", call, writer->path, rc);
    writer->has_failed |= rc < 0;
    fiber_sleep(run_below(PAUSE_US_MAX));
    return !writer->has_failed;
}

static void write_key(struct writer *writer)
{
    char cell[CELL_BYTES];
    memset(cell, 'k', sizeof cell);
    const struct kv_request append = {KV_OP_APPEND, .inode = kv_ref_key(bytes_of(writer->path)),
                                      .value = bytes_make(cell, sizeof cell)};
    for (unsigned i = 0; i < WRITES; i++)
        check_call(writer, "append", host_call(writer->host, &append));
    if (check_call(writer, "sync", host_call(writer->host, &(struct kv_request){.op = KV_OP_SYNC})))
        writer->promised = WRITES;
}

/* A rename is not durable, so it promises something only after the restart. */
static void publish(struct writer *writer)
{
    char path[sizeof writer->path];
    struct vfs_file *file;
    if (sim.has_restarted && run_one_in(2)) {
        strcpy(path, writer->path);
        path[strlen(path) - 1] = 'r';
        if (check_call(writer, "rename", vfs_rename(&writer->host->vfs, writer->path, path)))
            strcpy(writer->path, path);
    } else if (check_call(writer, "open", vfs_open(&writer->host->vfs, writer->path, O_RDONLY, &file))) {
        check_call(writer, "fsync", vfs_fsync(file));
        vfs_close(file);
    }
    if (!writer->has_failed)
        writer->promised = WRITES;
}

static void write_file(struct writer *writer)
{
    struct vfs_file *file;
    if (!check_call(writer, "open", vfs_open(&writer->host->vfs, writer->path, O_WRONLY | O_CREAT | O_EXCL, &file)))
        return;
    for (unsigned i = 0; i < WRITES; i++) {
        check_call(writer, "write", vfs_write(file, i, 1, 'w'));
        if (run_one_in(WRITES) && check_call(writer, "fsync", vfs_fsync(file)))
            writer->promised = i + 1;
    }
    if (check_call(writer, "close", vfs_close(file)))
        publish(writer);
}

static void run_writer(void *user)
{
    struct writer *writer = user;
    for (;;) {
        fiber_wait(writer, "the next round", FIBER_FOREVER);
        (writer->host->client ? write_key : write_file)(writer);
        if (--sim.running == 0)
            fiber_wake(&sim.running);
    }
}

/* --- the run --- */

static void check_file(struct host *reader, const struct writer *writer)
{
    struct vfs_file *file = NULL;
    struct cells cells = {.wanted = WRITES};
    if (vfs_open(&reader->vfs, writer->path, O_RDONLY, &file) == 0)
        CHECK(vfs_read(file, &cells) == 0);
    vfs_close(file);
    if (cells.count < writer->promised)
        run_fail(VIOLATION_LOST, "%s has %u of %u cells, without an error", writer->path, cells.count,
                 writer->promised);
    if (memchr(cells.data, 0, cells.count))
        run_fail(VIOLATION_NULLS, "%s has a hole", writer->path);
}

static void run_round(unsigned round)
{
    sim.cuts_power = !run_one_in(3);
    sim.has_restarted = false;
    sim.running = WRITERS;
    for (unsigned i = 0; i < WRITERS; i++) {
        struct writer *writer = &sim.writers[i];
        *writer = (struct writer){.host = writer->host};
        snprintf(writer->path, sizeof writer->path, "d/%c%cw", 'a' + round, '0' + i);
        fiber_wake(writer);
    }
    fiber_sleep(run_below(WRITES * PAUSE_US_MAX));
    host_crash_server(sim.host, sim.disk, sim.cuts_power);
    sim.has_restarted = true;
    if (sim.running)
        fiber_wait(&sim.running, "the programs", ROUND_US_MAX);
    if (sim.running)
        run_fail(VIOLATION_DEADLOCK, "the programs do not continue after the restart");
    fiber_sleep(SETTLE_US);
    for (unsigned i = 0; i < WRITERS; i++)
        check_file(sim.writers[1].host, &sim.writers[i]);
}

static void on_step(void) {}

void power_run(void)
{
    const struct kv_request mkdir = {KV_OP_MKDIR, KV_OPT_UID | KV_OPT_DURABILITY, kv_ref_key(bytes_of("d")),
                                     .uid = PROGRAM_UID, .durability = bytes_of("synced")};
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    sim.disk = disk_sim_new(mount_run.options.seed);
    sim.host = host_start_server(sim.disk);
    sim.writers[0].host = host_start_client('K', sim.host);
    sim.writers[1].host = sim.writers[2].host = host_start_mount('A', sim.host, is_privileged, false);
    sim.writers[3].host = host_start_mount('B', sim.host, is_privileged, true);
    for (unsigned i = 0; i < WRITERS; i++) {
        struct host *host = sim.writers[i].host;
        struct fiber *fiber = fiber_start(host, run_format("%c%u", host->name, i), run_writer, &sim.writers[i]);
        fiber->uid = PROGRAM_UID;
        fiber->is_program = !host->client;
    }
    CHECK(host_call(sim.writers[0].host, &mkdir) == 0);
    fiber_sleep(SETTLE_US);
    for (unsigned round = 0; round < ROUNDS; round++)
        run_round(round);
}
