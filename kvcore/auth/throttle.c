/* The table has a fixed size. An address has its place among WAYS neighbours, and a new one replaces the neighbour that
 * has been quiet for longest. */
#include "kvcore/auth/throttle.h"

#include <stdlib.h>

enum { WAYS = 8 };

struct count {
    uint64_t name;
    uint64_t failed_ms, due_ms;
    uint32_t failures, guesses; /* no failures: the count is free */
    uint64_t wrong[THROTTLE_WRONG_ONES];
};

struct throttle_address {
    uint64_t address;
    uint64_t failed_ms;
    bool is_used;
    struct count counts[THROTTLE_NAMES + 1]; /* the last is for all further names */
};

void throttle_close(struct throttle *throttle)
{
    free(throttle->addresses);
    throttle->addresses = NULL;
}

static struct throttle_address *neighbours_of(const struct throttle *throttle, uint64_t address)
{
    return &throttle->addresses[address % (THROTTLE_ADDRESSES / WAYS) * WAYS];
}

static struct throttle_address *find_address(const struct throttle *throttle, uint64_t address)
{
    for (int i = 0; throttle->addresses && i < WAYS; i++) {
        struct throttle_address *found = neighbours_of(throttle, address) + i;
        if (found->is_used && found->address == address)
            return found;
    }
    return NULL;
}

/* The name's own count, or else the shared one. */
static struct count *find_count(struct throttle_address *address, uint64_t name)
{
    struct count *count = address->counts;
    while (count < address->counts + THROTTLE_NAMES && !(count->failures && count->name == name))
        count++;
    return count;
}

uint64_t throttle_due_ms(const struct throttle *throttle, struct throttle_key key)
{
    struct throttle_address *address = find_address(throttle, key.address);
    return address ? find_count(address, key.name)->due_ms : 0;
}

bool throttle_has_failed(const struct throttle *throttle, uint64_t address, uint64_t now_ms)
{
    const struct throttle_address *found = find_address(throttle, address);
    return found && now_ms - found->failed_ms < THROTTLE_KEPT_MS;
}

static bool has_wrong(const struct count *count, uint64_t digest)
{
    for (uint32_t i = 0; digest && i < THROTTLE_WRONG_ONES && i < count->guesses; i++)
        if (count->wrong[i] == digest)
            return true;
    return false;
}

bool throttle_knows_wrong(const struct throttle *throttle, struct throttle_key key, uint64_t digest)
{
    struct throttle_address *address = find_address(throttle, key.address);
    return address && has_wrong(find_count(address, key.name), digest);
}

/* NULL: out of memory. */
static struct throttle_address *add_address(struct throttle *throttle, uint64_t address)
{
    if (!throttle->addresses && !(throttle->addresses = calloc(THROTTLE_ADDRESSES, sizeof *throttle->addresses)))
        return NULL;
    struct throttle_address *first = neighbours_of(throttle, address), *quietest = first;
    for (struct throttle_address *other = first; other < first + WAYS && quietest->is_used; other++)
        if (!other->is_used || other->failed_ms < quietest->failed_ms)
            quietest = other;
    *quietest = (struct throttle_address){.address = address, .is_used = true};
    return quietest;
}

static struct count *take_count(struct throttle_address *address, uint64_t name, uint64_t now_ms)
{
    struct count *shared = &address->counts[THROTTLE_NAMES];
    for (struct count *count = address->counts; count <= shared; count++)
        if (now_ms - count->failed_ms >= THROTTLE_KEPT_MS)
            *count = (struct count){0};
    struct count *found = find_count(address, name);
    for (struct count *count = address->counts; found == shared && count < shared; count++)
        if (!count->failures)
            found = count;
    found->name = name;
    return found;
}

static uint32_t wait_ms(uint32_t failures)
{
    uint32_t ms = failures > THROTTLE_FREE ? THROTTLE_FIRST_MS : 0;
    for (uint32_t i = THROTTLE_FREE + 1; i < failures && ms < THROTTLE_LAST_MS; i++)
        ms *= 2;
    return ms < THROTTLE_LAST_MS ? ms : THROTTLE_LAST_MS;
}

uint32_t throttle_fail(struct throttle *throttle, struct throttle_key key, uint64_t digest, uint64_t now_ms)
{
    struct throttle_address *address = find_address(throttle, key.address);
    if (!address && !(address = add_address(throttle, key.address)))
        return THROTTLE_LAST_MS;
    struct count *count = take_count(address, key.name, now_ms);
    address->failed_ms = count->failed_ms = now_ms;
    count->failures += count->failures < UINT32_MAX;
    if (!has_wrong(count, digest)) {
        count->wrong[count->guesses++ % THROTTLE_WRONG_ONES] = digest;
        count->due_ms = now_ms + wait_ms(count->guesses);
    }
    return wait_ms(count->failures);
}
