#include "kvcore/base/slot.h"

enum { CRC_STEP_BYTES = 8 };

/* CRC-16/XMODEM: polynomial 0x1021, initial value 0, not reflected. crc_tables[n][byte] is the CRC of the byte followed
 * by n zeros, so that the lookups for CRC_STEP_BYTES bytes are independent of each other. */
static uint16_t crc_tables[CRC_STEP_BYTES][256];

static uint16_t crc_add(uint16_t crc, unsigned char byte)
{
    return (uint16_t)(crc << 8 ^ crc_tables[0][crc >> 8 ^ byte]);
}

__attribute__((constructor)) static void init_crc_tables(void)
{
    for (unsigned byte = 0; byte < 256; byte++) {
        unsigned carry = byte ^ byte >> 4; /* the shifts apply the polynomial to a whole byte */
        crc_tables[0][byte] = (uint16_t)(carry << 12 ^ carry << 5 ^ carry);
    }
    for (unsigned zeros = 1; zeros < CRC_STEP_BYTES; zeros++)
        for (unsigned byte = 0; byte < 256; byte++)
            crc_tables[zeros][byte] = crc_add(crc_tables[zeros - 1][byte], 0);
}

static uint16_t crc_of(struct bytes text)
{
    const unsigned char *at = (const unsigned char *)text.data;
    uint16_t crc = 0;
    for (; text.len >= CRC_STEP_BYTES; text.len -= CRC_STEP_BYTES, at += CRC_STEP_BYTES)
        crc = crc_tables[0][at[7]] ^ crc_tables[1][at[6]] ^ crc_tables[2][at[5]] ^ crc_tables[3][at[4]] ^
              crc_tables[4][at[3]] ^ crc_tables[5][at[2]] ^ crc_tables[6][at[1] ^ (crc & 0xff)] ^
              crc_tables[7][at[0] ^ crc >> 8];
    for (size_t i = 0; i < text.len; i++)
        crc = crc_add(crc, at[i]);
    return crc;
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

unsigned redis_key_slot(struct bytes key) { return key.len ? crc_of(hash_tag(key)) % SLOTS : 0; }

unsigned key_slot(struct bytes key)
{
    const char *slash = key.len ? memchr(key.data, '/', key.len) : NULL;
    return redis_key_slot(bytes_make(key.data, slash ? (size_t)(slash - key.data) : key.len));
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
