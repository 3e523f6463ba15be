/* The table is a fixed-size set-associative cache. Each address maps to a bucket of WAYS entries, and a new address
 * replaces the entry whose last failure is oldest.
 */
#include "kvcore/auth/throttle.h"

#include <stdlib.h>

enum { WAYS = 8 };

struct throttle_counter {
    uint64_t name;
    uint64_t failed_ms, due_ms;
    uint32_t failures, guesses; /* the counter is unused if failures is 0 */
    uint64_t wrong[THROTTLE_DIGESTS];
};

struct throttle_address {
    uint64_t address;
    uint64_t failed_ms;
    bool is_used;
    struct throttle_counter counts[THROTTLE_NAMES + 1]; /* the last counter is shared by all further names */
};

void throttle_close(struct throttle *throttle)
{
    free(throttle->addresses);
    throttle->addresses = NULL;
}

static struct throttle_address *bucket_of(const struct throttle *throttle, uint64_t address)
{
    return &throttle->addresses[address % (THROTTLE_ADDRESSES / WAYS) * WAYS];
}

static struct throttle_address *find_address(const struct throttle *throttle, uint64_t address)
{
    for (int i = 0; throttle->addresses && i < WAYS; i++) {
        struct throttle_address *found = bucket_of(throttle, address) + i;
        if (found->is_used && found->address == address)
            return found;
    }
    return NULL;
}

/* Returns the name's own counter, or else the shared one. */
static struct throttle_counter *find_count(struct throttle_address *address, uint64_t name)
{
    struct throttle_counter *count = address->counts;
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
    return found && now_ms - found->failed_ms < THROTTLE_EXPIRY_MS;
}

static bool has_wrong(const struct throttle_counter *count, uint64_t digest)
{
    for (uint32_t i = 0; digest && i < THROTTLE_DIGESTS && i < count->guesses; i++)
        if (count->wrong[i] == digest)
            return true;
    return false;
}

bool throttle_is_known_wrong(const struct throttle *throttle, struct throttle_key key, uint64_t digest)
{
    struct throttle_address *address = find_address(throttle, key.address);
    return address && has_wrong(find_count(address, key.name), digest);
}

/* Returns NULL if out of memory. */
static struct throttle_address *add_address(struct throttle *throttle, uint64_t address)
{
    if (!throttle->addresses && !(throttle->addresses = calloc(THROTTLE_ADDRESSES, sizeof *throttle->addresses)))
        return NULL;
    struct throttle_address *first = bucket_of(throttle, address), *oldest = first;
    for (struct throttle_address *other = first; other < first + WAYS && oldest->is_used; other++)
        if (!other->is_used || other->failed_ms < oldest->failed_ms)
            oldest = other;
    *oldest = (struct throttle_address){.address = address, .is_used = true};
    return oldest;
}

static struct throttle_counter *find_or_add_count(struct throttle_address *address, uint64_t name, uint64_t now_ms)
{
    struct throttle_counter *shared = &address->counts[THROTTLE_NAMES];
    for (struct throttle_counter *count = address->counts; count <= shared; count++)
        if (now_ms - count->failed_ms >= THROTTLE_EXPIRY_MS)
            *count = (struct throttle_counter){0};
    struct throttle_counter *found = find_count(address, name);
    for (struct throttle_counter *count = address->counts; found == shared && count < shared; count++)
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
    struct throttle_counter *count = find_or_add_count(address, key.name, now_ms);
    address->failed_ms = count->failed_ms = now_ms;
    count->failures += count->failures < UINT32_MAX;
    if (!has_wrong(count, digest)) {
        count->wrong[count->guesses++ % THROTTLE_DIGESTS] = digest;
        count->due_ms = now_ms + wait_ms(count->guesses);
    }
    return wait_ms(count->failures);
}
