#include "kvcore/base/slot.h"

/* CRC-16/XMODEM: polynomial 0x1021, initial value 0, not reflected. The shifts apply the polynomial to a whole byte. */
#define CRC_SHIFTS(carry) (uint16_t)((carry) << 12 ^ (carry) << 5 ^ (carry))
#define CRC_1(byte)       CRC_SHIFTS((byte) ^ (byte) >> 4)
#define CRC_4(byte)       CRC_1(byte), CRC_1(byte + 1), CRC_1(byte + 2), CRC_1(byte + 3)
#define CRC_16(byte)      CRC_4(byte), CRC_4(byte + 4), CRC_4(byte + 8), CRC_4(byte + 12)
#define CRC_64(byte)      CRC_16(byte), CRC_16(byte + 16), CRC_16(byte + 32), CRC_16(byte + 48)

static uint16_t crc_add(uint16_t crc, char byte)
{
    static const uint16_t table[256] = {CRC_64(0), CRC_64(64), CRC_64(128), CRC_64(192)};
    return (uint16_t)(crc << 8 ^ table[crc >> 8 ^ (unsigned char)byte]);
}

/* Returns the text between the first '{' and the next '}', or the whole component if it has no tag. */
static struct bytes hash_tag(struct bytes component)
{
    const char *open = memchr(component.data, '{', component.len);
    if (!open)
        return component;
    const char *tag = open + 1, *end = component.data + component.len;
    const char *close = memchr(tag, '}', (size_t)(end - tag));
    return close && close > tag ? bytes_make(tag, (size_t)(close - tag)) : component;
}

unsigned redis_key_slot(struct bytes key)
{
    struct bytes tag = hash_tag(key);
    uint16_t crc = 0;
    for (size_t i = 0; i < tag.len; i++)
        crc = crc_add(crc, tag.data[i]);
    return crc % SLOTS;
}

static unsigned tagged_slot(struct bytes key)
{
    const char *slash = memchr(key.data, '/', key.len);
    return redis_key_slot(bytes_make(key.data, slash ? (size_t)(slash - key.data) : key.len));
}

/* In a cluster this runs for every request on both client and server, so a name without a brace takes a single pass. */
unsigned key_slot(struct bytes key)
{
    uint16_t crc = 0;
    for (size_t i = 0; i < key.len && key.data[i] != '/'; i++) {
        if (key.data[i] == '{')
            return tagged_slot(key);
        crc = crc_add(crc, key.data[i]);
    }
    return crc % SLOTS;
}

unsigned slot_set_count(const struct slot_set *set)
{
    unsigned count = 0;
    for (size_t i = 0; i < sizeof set->words / sizeof set->words[0]; i++)
        count += (unsigned)__builtin_popcountll(set->words[i]);
    return count;
}

bool slot_set_has_any(const struct slot_set *set, const struct slot_set *other)
{
    for (size_t i = 0; i < sizeof set->words / sizeof set->words[0]; i++)
        if (set->words[i] & other->words[i])
            return true;
    return false;
}

bool slot_set_has_all(const struct slot_set *set, const struct slot_set *other)
{
    for (size_t i = 0; i < sizeof set->words / sizeof set->words[0]; i++)
        if (~set->words[i] & other->words[i])
            return false;
    return true;
}

bool slot_set_next_range(const struct slot_set *set, unsigned from, unsigned *ret_first, unsigned *ret_last)
{
    while (from < SLOTS && !slot_set_has(set, from))
        from++;
    if (from >= SLOTS)
        return false;
    *ret_first = from;
    while (from + 1 < SLOTS && slot_set_has(set, from + 1))
        from++;
    *ret_last = from;
    return true;
}
