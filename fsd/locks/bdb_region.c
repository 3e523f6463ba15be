#include "fsd/locks/bdb_region.h"

enum { MAGIC = 0x120897, NEW_S = 24 * 3600 };

/* The locks are far beyond the end of the file. Their owners only have to differ from the kernel's random numbers. */
static constexpr uint64_t TURN_BYTE = INT64_MAX - 2;
static constexpr uint64_t USER_BYTE = TURN_BYTE + 1;
static constexpr uint64_t TURN_OWNER = 0xbdb0ull << 48;
static constexpr uint64_t USER_OWNER = 0xbdb1ull << 48;

struct head {
    uint32_t magic, panic, major, minor, patch, id, signature;
    uint32_t time_32; /* of a 32-bit program; otherwise padding */
    int64_t time_64;
};

static_assert(sizeof(struct head) == BDB_REGION_HEAD_BYTES);

static bool is_recent(int64_t time_s, int64_t now_s) { return time_s > now_s - NEW_S && time_s < now_s + NEW_S; }

enum bdb_region_kind bdb_region_classify(struct bytes bytes, int64_t now_s)
{
    struct head head;
    if (bytes.len < sizeof head)
        return BDB_REGION_NONE;
    memcpy(&head, bytes.data, sizeof head);

    bool has_version = head.major >= 4 && head.major <= 18 && head.minor < 10 && head.patch < 100;
    if (head.panic > 1 || !has_version)
        return BDB_REGION_NONE;
    if (head.magic == MAGIC)
        return BDB_REGION_READY;

    /* An array of small numbers could pass for a version. */
    if (head.magic || head.signature <= UINT16_MAX)
        return BDB_REGION_NONE;
    return is_recent(head.time_64, now_s) || is_recent(head.time_32, now_s) ? BDB_REGION_NEW : BDB_REGION_NONE;
}

static struct kv_request make_lock(uint64_t id, uint64_t owner, uint64_t offset, enum kv_option options)
{
    return (struct kv_request){.op = KV_OP_LOCK,
                               .options = KV_OPT_KIND | KV_OPT_OWNER | KV_OPT_OFFSET | KV_OPT_LENGTH | options,
                               .inode = kv_ref_id(id),
                               .name = bytes_of("posix"),
                               .owner = owner,
                               .offset = offset,
                               .length = 1};
}

/* With one owner for all files, the store would see deadlocks between unrelated programs. */
struct kv_request bdb_region_make_turn(uint64_t id) { return make_lock(id, TURN_OWNER ^ id, TURN_BYTE, 0); }

struct kv_request bdb_region_make_user(uint64_t id, uint64_t fh, uint32_t pid)
{
    struct kv_request lock = make_lock(id, USER_OWNER ^ fh, USER_BYTE, KV_OPT_SHARED | KV_OPT_PID);
    lock.pid = pid;
    return lock;
}

struct kv_request bdb_region_make_mark(uint64_t id, bool is_in_use, enum kv_option condition)
{
    return (struct kv_request){.op = KV_OP_SETXATTR,
                               .options = condition,
                               .inode = kv_ref_id(id),
                               .name = bytes_of(BDB_REGION_XATTR),
                               .value = bytes_of(is_in_use ? "1" : "0")};
}

struct kv_request bdb_region_make_panic(uint64_t id)
{
    static const uint32_t panic = 1;
    return (struct kv_request){.op = KV_OP_WRITE,
                               .inode = kv_ref_id(id),
                               .offset = offsetof(struct head, panic),
                               .value = bytes_make(&panic, sizeof panic)};
}
