#include "kvcore/text/nearest.h"

#include <ctype.h>
#include <string.h>

enum { WORD_MAX = 63, PREFIX_MIN = 3 };

static bool is_same(char a, char b)
{
    return tolower((unsigned char)a) == tolower((unsigned char)b) || (strchr("-_", a) && strchr("-_", b));
}

static size_t smaller(size_t a, size_t b) { return a < b ? a : b; }

/* Counts the insertions, deletions, substitutions and swaps of adjacent letters that turn `a` into `b`. */
static size_t edit_distance(const char *a, size_t a_len, const char *b, size_t b_len)
{
    size_t cost[WORD_MAX + 1][WORD_MAX + 1]; /* for the first i letters of `a` and the first j of `b` */
    for (size_t i = 0; i <= a_len; i++)
        for (size_t j = 0; j <= b_len; j++) {
            size_t best = i + j;
            if (i && j)
                best = smaller(smaller(cost[i - 1][j], cost[i][j - 1]) + 1,
                               cost[i - 1][j - 1] + !is_same(a[i - 1], b[j - 1]));
            if (i > 1 && j > 1 && is_same(a[i - 1], b[j - 2]) && is_same(a[i - 2], b[j - 1]))
                best = smaller(best, cost[i - 2][j - 2] + 1);
            cost[i][j] = best;
        }
    return cost[a_len][b_len];
}

void nearest_consider(struct nearest *nearest, const char *name)
{
    size_t len = strcspn(nearest->word, "="), name_len = strlen(name);
    if (len > WORD_MAX || name_len > WORD_MAX)
        return;
    size_t distance = edit_distance(nearest->word, len, name, name_len);
    bool is_prefix = len >= PREFIX_MIN && len < name_len && edit_distance(nearest->word, len, name, len) == 0;
    bool is_close = is_prefix || 3 * distance <= (len > name_len ? len : name_len);
    if (is_close && (!nearest->name || distance < nearest->distance)) {
        nearest->name = name;
        nearest->distance = distance;
    }
}
