/* THE FILE
 *
 *   0    8   "KVFSNODE"
 *   8    4   format version of the data directory
 *   12   4   flags: 1 the last run ended in order; 2 the next epoch has to begin behind the marks;
 *             4 the store is a copy of another node's, which has not been started yet
 *   16   8   node id
 *   24   8   promised epoch
 *   32   8   the newest segment of the log begins with this record or a later one; 0: no log is kept
 *   40   8   hash seed
 *   48   8   sequence of the first ids of all
 *   56   8   time of the first start, ns since 1970: the root's
 *   64   4   the root's owner
 *   68   4   its group
 *   72   4   its permissions
 *   76   4   0
 *   80   8   sequences of ids are below this one
 *   88   8   indexes are below this one
 *   96   8   the index of the last change, when this was written
 *   104  8   when this file was made, ns since 1970, by the file system; 0: it does not know
 *   112  8   ids are given from this sequence on
 *   120  8   the run of the machine in which the log has all that anybody was told of; 0: it may lack some
 *   128  4   0
 *   132  4   CRC-32C of the 132 bytes before
 *
 * Format 1 ends behind the first 40 bytes, with 4 of 0 and the CRC.
 *
 * It is replaced as a whole: written beside, synced, renamed, and the directory synced. So there is always a whole one.
 * Where the disk is full it is overwritten instead, which takes no room; a sector is written whole or not at all.
 *
 * COPIES. The file records when it was made. A copy was made at another time, by which a backup that is put back is
 * recognized. Images of whole disks are not.
 */
#include "kvcore/persist/aof/nodeconf.h"

#include "kvcore/base/code.h"
#include "kvcore/base/crc32c.h"
#include "kvcore/base/error.h"

#include <stdio.h>

#define TMP_NAME NODECONF_NAME ".tmp"

static const char magic[8] = {'K', 'V', 'F', 'S', 'N', 'O', 'D', 'E'};

enum {
    AT_VERSION = 8,
    AT_FLAGS = 12,
    AT_NODE = 16,
    AT_EPOCH = 24,
    AT_LOG = 32,
    AT_SEED = 40,
    AT_SEQUENCE = 48,
    AT_TIME = 56,
    AT_UID = 64,
    AT_GID = 68,
    AT_MODE = 72,
    AT_SEQUENCE_MARK = 80,
    AT_INDEX_MARK = 88,
    AT_LAST_INDEX = 96,
    AT_BORN = 104,
    AT_FIRST_SEQUENCE = 112,
    AT_RUN = 120,
    CRC_BYTES = 4,
    OLD_BYTES = 48,
    FLAG_ENDED = 1,
    FLAG_LACKS = 2,
    FLAG_INSTALLED = 4,
    NEVER_BORN_NS = 1, /* no file was made then: the next load finds a copy again */
};

static struct nodeconf decode_all(const char *bytes, int64_t born_ns)
{
    struct nodeconf conf = {.node_id = get_u64(bytes + AT_NODE),
                            .promised_epoch = get_u64(bytes + AT_EPOCH),
                            .log_index = get_u64(bytes + AT_LOG)};
    if (get_u32(bytes + AT_VERSION) == 1)
        return conf;
    conf.origin = (struct origin){.hash_seed = get_u64(bytes + AT_SEED),
                                  .sequence = get_u64(bytes + AT_SEQUENCE),
                                  .time_ns = (int64_t)get_u64(bytes + AT_TIME),
                                  .uid = get_u32(bytes + AT_UID),
                                  .gid = get_u32(bytes + AT_GID),
                                  .mode = get_u32(bytes + AT_MODE)};
    conf.first_sequence = get_u64(bytes + AT_FIRST_SEQUENCE);
    conf.sequence_mark = get_u64(bytes + AT_SEQUENCE_MARK);
    conf.index_mark = get_u64(bytes + AT_INDEX_MARK);
    conf.ended = get_u32(bytes + AT_FLAGS) & FLAG_ENDED;
    conf.lacks = get_u32(bytes + AT_FLAGS) & FLAG_LACKS;
    conf.installed = get_u32(bytes + AT_FLAGS) & FLAG_INSTALLED;
    conf.last_index = get_u64(bytes + AT_LAST_INDEX);
    conf.run = get_u64(bytes + AT_RUN);
    int64_t written_ns = (int64_t)get_u64(bytes + AT_BORN);
    conf.is_copy = written_ns && born_ns && written_ns != born_ns;
    return conf;
}

/* A higher version with a correct checksum comes from a newer kvfs, not from a flipped bit. */
static int decode(const char *bytes, int64_t len, int64_t born_ns, struct nodeconf *ret_conf)
{
    if (len < OLD_BYTES || memcmp(bytes, magic, sizeof magic) != 0 ||
        crc32c(0, bytes, (size_t)len - CRC_BYTES) != get_u32(bytes + len - CRC_BYTES))
        return -EBADMSG;
    uint32_t version = get_u32(bytes + AT_VERSION);
    if (version > NODECONF_VERSION)
        return KV_VERSION;
    if (version == 0 || len != (version == 1 ? OLD_BYTES : NODECONF_BYTES))
        return -EBADMSG;
    *ret_conf = decode_all(bytes, born_ns);
    return 0;
}

int nodeconf_load(struct disk *disk, struct nodeconf *ret_conf, struct errmsg *errmsg)
{
    char bytes[4096];
    struct disk_file *file;
    int rc = disk_open(disk, NODECONF_NAME, 0, &file);
    if (rc == 0) {
        int64_t born_ns = 0, len = disk_read(file, 0, bytes, sizeof bytes);
        rc = len < 0 ? (int)len : disk_born(file, &born_ns);
        disk_close(file);
        rc = rc < 0 ? rc : decode(bytes, len, born_ns, ret_conf);
    }
    if (rc == KV_VERSION)
        errmsg_set(errmsg, rc,
                   "the data directory is of format %u, and this kvfs knows no more than %d: start a newer one",
                   get_u32(bytes + AT_VERSION), NODECONF_VERSION);
    else if (rc == -EBADMSG)
        errmsg_set(errmsg, rc,
                   NODECONF_NAME
                   " is damaged. Nothing was changed. `kv check --repair OUT DIR` writes a copy of the data "
                   "with a new one");
    else if (rc < 0)
        errmsg_set(errmsg, rc, "cannot read " NODECONF_NAME ": %s", error_text(rc));
    return rc;
}

static void encode(const struct nodeconf *conf, int64_t born_ns, char out[NODECONF_BYTES])
{
    const struct origin *origin = &conf->origin;
    memset(out, 0, NODECONF_BYTES);
    memcpy(out, magic, sizeof magic);
    put_u32(out + AT_VERSION, NODECONF_VERSION);
    put_u32(out + AT_FLAGS,
            (conf->ended ? FLAG_ENDED : 0) | (conf->lacks ? FLAG_LACKS : 0) | (conf->installed ? FLAG_INSTALLED : 0));
    put_u64(out + AT_NODE, conf->node_id);
    put_u64(out + AT_EPOCH, conf->promised_epoch);
    put_u64(out + AT_LOG, conf->log_index);
    put_u64(out + AT_SEED, origin->hash_seed);
    put_u64(out + AT_SEQUENCE, origin->sequence);
    put_u64(out + AT_TIME, (uint64_t)origin->time_ns);
    put_u32(out + AT_UID, origin->uid);
    put_u32(out + AT_GID, origin->gid);
    put_u32(out + AT_MODE, origin->mode);
    put_u64(out + AT_FIRST_SEQUENCE, conf->first_sequence);
    put_u64(out + AT_SEQUENCE_MARK, conf->sequence_mark);
    put_u64(out + AT_INDEX_MARK, conf->index_mark);
    put_u64(out + AT_LAST_INDEX, conf->last_index);
    put_u64(out + AT_RUN, conf->run);
    put_u64(out + AT_BORN, (uint64_t)born_ns);
    put_u32(out + NODECONF_BYTES - CRC_BYTES, crc32c(0, out, NODECONF_BYTES - CRC_BYTES));
}

static int write_file(struct disk *disk, const char *name, unsigned flags, const struct nodeconf *conf)
{
    char bytes[NODECONF_BYTES];
    int64_t born_ns = 0;
    struct disk_file *file;
    int rc = disk_open(disk, name, flags, &file);
    if (rc < 0)
        return rc;
    rc = disk_born(file, &born_ns);
    if (rc == 0) {
        encode(conf, conf->is_copy && born_ns ? NEVER_BORN_NS : born_ns, bytes);
        rc = disk_write(file, 0, bytes, sizeof bytes);
    }
    if (rc == 0)
        rc = disk_sync(file);
    disk_close(file);
    return rc;
}

int nodeconf_save(struct disk *disk, const struct nodeconf *conf)
{
    int rc = write_file(disk, TMP_NAME, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, conf);
    if (rc == -ENOSPC || rc == -EDQUOT) {
        (void)disk_remove(disk, TMP_NAME);
        return write_file(disk, NODECONF_NAME, DISK_WRITE, conf) < 0 ? rc : 0;
    }
    if (rc == 0)
        rc = disk_rename(disk, TMP_NAME, NODECONF_NAME);
    return rc < 0 ? rc : disk_sync_names(disk);
}
