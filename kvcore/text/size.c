#include "kvcore/text/size.h"

#include <ctype.h>
#include <errno.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

/* Reads the digits after a decimal point as a fraction. */
static double read_fraction(const char **text)
{
    double fraction = 0, weight = 1;
    for (++*text; isdigit((unsigned char)**text); ++*text)
        fraction += (**text - '0') * (weight /= 10);
    return fraction;
}

bool size_parse(const char *text, uint64_t *ret_bytes)
{
    static const char letters[] = "kmgt";
    char *end;
    errno = 0;
    uint64_t number = strtoull(text, &end, 10), bytes;
    if (!isdigit((unsigned char)text[0]) || errno)
        return false;
    text = end;
    double fraction = text[0] == '.' && isdigit((unsigned char)text[1]) ? read_fraction(&text) : 0;
    text += strspn(text, " ");
    const char *letter = text[0] ? strchr(letters, tolower((unsigned char)text[0])) : NULL;
    uint64_t factor = letter ? 1ull << 10 * (letter - letters + 1) : 1;
    text += letter != NULL;
    text += letter && tolower((unsigned char)text[0]) == 'i';
    if (text[0] && strcasecmp(text, "b") != 0)
        return false;
    if (ckd_mul(&bytes, number, factor) || ckd_add(&bytes, bytes, (uint64_t)(fraction * (double)factor)))
        return false;
    *ret_bytes = bytes;
    return true;
}
