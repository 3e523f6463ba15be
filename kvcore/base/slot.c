#include "kvcore/base/slot.h"

/* CRC-16/XMODEM: polynomial 0x1021, initial value 0, not reflected. The shifts apply the polynomial to a whole byte at
 * once, without a table. */
static uint16_t crc16(struct bytes bytes)
{
    uint16_t crc = 0;
    for (size_t i = 0; i < bytes.len; i++) {
        unsigned carry = (unsigned)(crc >> 8) ^ (unsigned char)bytes.data[i];
        carry ^= carry >> 4;
        crc = (uint16_t)(crc << 8 ^ carry << 12 ^ carry << 5 ^ carry);
    }
    return crc;
}

/* The part between the first '{' and the next '}', or the whole component. */
static struct bytes hash_tag(struct bytes component)
{
    const char *open = memchr(component.data, '{', component.len);
    if (!open)
        return component;
    const char *tag = open + 1, *end = component.data + component.len;
    const char *close = memchr(tag, '}', (size_t)(end - tag));
    return close && close > tag ? bytes_make(tag, (size_t)(close - tag)) : component;
}

unsigned key_slot(struct bytes key)
{
    if (key.len == 0)
        return 0;
    const char *slash = memchr(key.data, '/', key.len);
    return crc16(hash_tag(bytes_make(key.data, slash ? (size_t)(slash - key.data) : key.len))) % SLOTS;
}

unsigned slot_set_count(const struct slot_set *set)
{
    unsigned count = 0;
    for (size_t i = 0; i < sizeof set->words / sizeof set->words[0]; i++)
        count += (unsigned)__builtin_popcountll(set->words[i]);
    return count;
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
